//! Members and read replicas become current while the writes continue, or report that they can't.

use std::collections::VecDeque;
use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::types::{Context, LwwRegister};
use dd_store::{Key, ProblemKind, Store};
use dd_testkit::Rng;
use tokio::time::{Instant, sleep, sleep_until};

/// The bandwidth and the latency of the link to the node that has to catch up.
const BYTES_PER_SEC: u64 = 1_000_000;
const LATENCY: Duration = Duration::from_millis(40);
const KEYS: usize = 500;
const VALUE_SIZE: usize = 5000;
/// A node is current while it has all writes that are older than this.
const MAX_LAG: Duration = Duration::from_millis(250);

/// Overwrites and deletes keys on nodes 0 and 1 in turn. The Rust API ignores backpressure.
struct Load {
    writers: Vec<Store>,
    rng: Rng,
}

impl Load {
    /// Fills the store.
    async fn new(cluster: &Script) -> Self {
        let writers = vec![store(cluster, 0).await, store(cluster, 1).await];
        let load = Self {
            writers,
            rng: Rng::new(1),
        };
        (0..KEYS).for_each(|n| set(&load.writers[n % 2], n, VALUE_SIZE));
        cluster.wait(2).await;
        load
    }

    /// Fills `percent` of the link for `seconds`. Returns the largest lag of `node` in that time.
    async fn run(&mut self, percent: u64, seconds: u64, node: &Store) -> Duration {
        let interval =
            Duration::from_secs(100 * VALUE_SIZE as u64) / (BYTES_PER_SEC * percent) as u32;
        let start = Instant::now();
        let (mut lacking, mut max_lag) = (VecDeque::new(), Duration::ZERO);
        for count in 1..=Duration::from_secs(seconds).div_duration_f64(interval) as u32 {
            let writer = &self.writers[count as usize % 2];
            set(writer, self.rng.below(KEYS), VALUE_SIZE);
            if self.rng.chance(10) {
                writer
                    .delete(&key(self.rng.below(KEYS)))
                    .expect("the store runs");
            }
            lacking.push_back((Instant::now(), context(writer)));
            sleep_until(start + interval * count).await;
            let seen = context(node);
            while lacking
                .pop_front_if(|(_, it)| it.is_subset(&seen))
                .is_some()
            {}
            max_lag = max_lag.max(
                lacking
                    .front()
                    .map_or(Duration::ZERO, |(at, _)| at.elapsed()),
            );
        }
        max_lag
    }

    /// Checks that `node` becomes current at 55 % load, stays so, and is never reported.
    async fn assert_catches_up(&mut self, node: &Store) {
        for second in 0..16 {
            self.run(55, 1, node).await;
            assert!(!reports_endless_syncs(node), "after {second} s");
        }
        let before = node
            .status()
            .expect("the store runs")
            .replica
            .counts
            .comparisons_received;
        let lag = self.run(55, 8, node).await;
        assert!(lag <= MAX_LAG, "{lag:?}");
        assert_eq!(
            node.status()
                .expect("the store runs")
                .replica
                .counts
                .comparisons_received,
            before
        );
    }
}

async fn store(cluster: &Script, node: usize) -> Store {
    cluster
        .with_store(node, async |it: &Store| it.clone())
        .await
}

fn key(n: usize) -> Key<LwwRegister<String>> {
    Key::of(format!("key:{n}"))
}

fn set(store: &Store, n: usize, len: usize) {
    let value = "x".repeat(len);
    store
        .update(&key(n), |it| it.set(value.as_str()))
        .expect("the store runs");
}

fn context(store: &Store) -> Context {
    store.by_bytes().context().unsealed()
}

fn reports_endless_syncs(node: &Store) -> bool {
    let mut problems = node.problems().expect("the store runs").into_iter();
    problems.any(|it| it.kind == ProblemKind::Lagging && it.text.contains("keeps syncing"))
}

#[test]
fn member_catches_up_after_a_large_value() {
    Scenario::new(3).run(async |cluster| {
        let mut load = Load::new(cluster).await;
        cluster.limit_downlink(Some(2), BYTES_PER_SEC, LATENCY);
        set(&load.writers[0], KEYS, 2_000_000);
        load.assert_catches_up(&store(cluster, 2).await).await;
    });
}

#[test]
fn member_catches_up_after_a_partition() {
    Scenario::new(3).run(async |cluster| {
        let (mut load, member) = (Load::new(cluster).await, store(cluster, 2).await);
        cluster.isolate(&[2]);
        load.run(20, 15, &member).await;
        cluster.heal();
        cluster.limit_downlink(Some(2), BYTES_PER_SEC, LATENCY);
        load.assert_catches_up(&member).await;
    });
}

#[test]
fn new_member_catches_up() {
    Scenario::new(3).run(async |cluster| {
        let mut load = Load::new(cluster).await;
        cluster.wipe(2);
        cluster.limit_downlink(Some(2), BYTES_PER_SEC, LATENCY);
        cluster.start(2);
        // The script can only reach the store of a node that is ready.
        while !cluster.is_ready(2) {
            load.run(55, 1, &load.writers[0].clone()).await;
        }
        load.assert_catches_up(&store(cluster, 2).await).await;
    });
}

#[test]
fn read_replica_catches_up() {
    Scenario::new(3).run(async |cluster| {
        let mut load = Load::new(cluster).await;
        cluster.limit_downlink(None, BYTES_PER_SEC, LATENCY);
        cluster
            .with_reader(async |reader| load.assert_catches_up(reader).await)
            .await;
    });
}

/// Each batch is too large for a push, and its sync takes a third of the time until the next.
#[test]
fn member_that_has_each_periodic_batch_is_not_reported() {
    Scenario::new(2).run(async |cluster| {
        let (writer, member) = (store(cluster, 0).await, store(cluster, 1).await);
        cluster.limit_downlink(Some(1), BYTES_PER_SEC / 4, LATENCY);
        for batch in 0..12 {
            (0..8000).for_each(|n| set(&writer, n, 30 + batch % 2));
            cluster.wait(5).await;
            assert_eq!(context(&member), context(&writer));
            assert!(!reports_endless_syncs(&member), "after batch {batch}");
        }
    });
}

/// A source under memory pressure keeps no tombstones for its read replica.
#[test]
fn read_replica_that_keeps_reconciling_is_reported_until_it_catches_up() {
    let limit = (KEYS * VALUE_SIZE) as u64 * 6 / 5;
    Scenario::new(2).memory_limit(limit).run(async |cluster| {
        let mut load = Load::new(cluster).await;
        cluster.limit_downlink(None, BYTES_PER_SEC / 5, LATENCY);
        let script = async |reader: &Store| {
            load.run(15, 90, reader).await;
            assert!(reports_endless_syncs(reader) && reader.is_ready());
            cluster.wait(40).await;
            assert!(!reports_endless_syncs(reader));
        };
        cluster.with_reader(script).await;
    });
}

/// Writes `percent` of [`BYTES_PER_SEC`] to a cache that is near its ceiling, while a new read replica
/// loads over a link of `bytes_per_sec`. Returns whether it is ready, and the transfers given up.
fn load_from_full_cache(bytes_per_sec: u64, percent: u64) -> (bool, u64) {
    let mut outcome = None;
    Scenario::new(2)
        .configure(|config| config.cache = &[(0, "key:")])
        .run(async |cluster| {
            let mut load = Load::new(cluster).await;
            (0..2).for_each(|node| cluster.set_resident_percent(node, 82));
            cluster.limit_downlink(None, bytes_per_sec, LATENCY);
            let script = async |reader: &Store| {
                load.run(percent, 40, reader).await;
                let status = |it: &Store| it.status().expect("the store runs");
                let given_up = load.writers.iter().map(status);
                let given_up = given_up.map(|it| it.replica.counts.sessions_broken).sum();
                outcome = Some((reader.is_ready(), given_up));
                cluster.wait(90).await;
                assert_eq!(context(reader), context(&load.writers[0]));
            };
            cluster.with_reader(script).await;
            (0..2).for_each(|node| cluster.set_resident_percent(node, 0));
        });
    outcome.expect("the script has run")
}

#[test]
fn cache_gives_up_a_slow_read_replica_with_a_backoff() {
    let (is_ready, given_up) = load_from_full_cache(BYTES_PER_SEC / 10, 40);
    assert!(!is_ready && (2..=4).contains(&given_up), "{given_up}");
    assert_eq!(load_from_full_cache(BYTES_PER_SEC, 40), (true, 0));
}

/// Without a bound, the tombstones for the read replica would take more than the memory limit.
#[test]
fn stalled_read_replica_causes_no_eviction_or_refused_write() {
    Scenario::new(2)
        .with_cache()
        .memory_limit(2_000_000)
        .run(async |cluster| {
            let value = "x".repeat(1000);
            cluster
                .call(0, &crate::numbered(900, &format!("SET fill:{{}} {value}")))
                .await;
            let script = async |reader: &Store| {
                cluster.wait(5).await;
                assert!(reader.is_ready());
                cluster.limit_downlink(None, 100, LATENCY);
                // This fills the transport's queue, so that nothing after it counts as sent.
                set(&store(cluster, 0).await, 0, 150_000);
                cluster.wait(1).await;
                let tombstones =
                    async |node| store(cluster, node).await.status().unwrap().replica.records;
                for round in 0..100 {
                    let name = format!("{round:040}:{{}}");
                    cluster
                        .call(
                            0,
                            &crate::numbered(200, &format!("SET {name} 1\nDEL {name}")),
                        )
                        .await;
                    // The members would have collected these by now, but for the read replica.
                    if round == 0 {
                        cluster.wait(2).await;
                        let kept = tombstones(0).await + tombstones(1).await;
                        assert!((100..=200).contains(&kept), "{kept}");
                    }
                    sleep(Duration::from_millis(100)).await;
                }
                for node in 0..2 {
                    let status = store(cluster, node).await.status().unwrap().replica;
                    assert_eq!((status.keys, status.counts.keys_evicted), (901, 0));
                    assert_eq!(status.counts.comparisons_received, 0);
                }
            };
            cluster.with_reader(script).await;
        });
}
