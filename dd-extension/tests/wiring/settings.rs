//! The settings of `StoreConfig` and `ClusterConfig`.

use std::net::UdpSocket;
use std::sync::atomic::{AtomicUsize, Ordering};

use dd_extension::{
    BarrierError, Budgets, Cluster, ClusterConfig, Consistency, Durability, Identity, JoinError,
    MaxMemory, StopError, StoreConfig,
};
use dd_testkit::{TestCluster, free_address};
use tokio::time::sleep;

use crate::machine::{MILLISECOND, SECOND, simulate, timed};
use crate::node::{Node, cluster_id, id};
use crate::values::{KB, MB, write};

#[test]
fn the_presets_differ_in_how_often_they_push_and_compare() {
    simulate(async |_| {
        let mut comparisons = Vec::new();
        for (config, pushes) in [
            (StoreConfig::local(), 50..=100),
            (StoreConfig::lan(), 50..=100),
            // A burst of eight, and then one every 20 ms.
            (StoreConfig::wan(), 17..=19),
        ] {
            let cluster = TestCluster::with_nodes(config, &["a", "b"]).await;
            let a = cluster.store("a");
            for n in 0..100 {
                write(&a, n, 1);
                sleep(2 * MILLISECOND).await;
            }
            sleep(300 * SECOND).await;
            let counts = a.status().unwrap().replica.counts;
            assert!(pushes.contains(&counts.flushes_sent), "{counts:?}");
            comparisons.push(counts.sent.digest.frames);
        }
        assert!(
            comparisons.is_sorted_by(|more, fewer| *more > fewer * 3 / 2),
            "{comparisons:?}"
        );
    });
}

#[test]
fn barriers_give_up_at_the_deadline() {
    simulate(async |_| {
        let mut config = StoreConfig::default();
        config.deadline = 7 * SECOND;
        let mut cluster = TestCluster::start(config).await;
        let a = cluster.store("a");
        cluster.isolate("a");
        write(&a, 0, 1);
        write(&cluster.store("b"), 1, 1);
        let token = cluster.store("b").token().unwrap();
        for (result, took) in [
            timed(a.confirmed(Consistency::majority())).await,
            timed(a.refreshed(Consistency::majority())).await,
            timed(a.caught_up_to(&token)).await,
            timed(a.handed_over()).await,
        ] {
            assert!(matches!(result, Err(BarrierError::TimedOut { .. })));
            assert_eq!(took.as_secs(), 7);
        }
    });
}

#[test]
fn leaving_and_stopping_give_up_at_the_stop_timeout() {
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        config.stop_timeout = 2 * SECOND;
        let [a, b] = machine.seeded(["a", "b"], config).await;
        let seats = a.store.budgets(&Budgets::stock("seats/")).unwrap();
        seats.create("hall", 10).await.unwrap();
        let permit = seats.reserve("hall", 1).await.unwrap();
        let (result, took) = timed(a.cluster.try_leave(&a.store)).await;
        assert_eq!(result, Err(BarrierError::Permits { open: 1 }));
        assert_eq!(took.as_secs(), 2);
        permit.commit();

        let _stalled = b.store.by_bytes().exclusive_permit().await;
        write(&a.store, 0, 500 * KB);
        assert_eq!(
            timed(a.dd.stop()).await,
            (Err(StopError::TimedOut), 2 * SECOND)
        );
    });
}

#[test]
fn changes_reach_the_disk_at_the_configured_interval() {
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        config.durability = Durability::Behind {
            interval: 20 * SECOND,
        };
        let a = machine.start_on_disk("a", &["a"], config).await;
        a.store.persisted().await.unwrap();
        write(&a.store, 0, 1);
        for (seconds, behind) in [(19, 1), (2, 0)] {
            sleep(seconds * SECOND).await;
            assert_eq!(a.store.status().unwrap().disk.unwrap().behind, behind);
        }
    });
}

#[test]
fn acknowledged_writes_wait_for_the_disk_and_for_no_interval() {
    simulate(async |machine| {
        let mut config = StoreConfig::default();
        config.durability = Durability::Acknowledged;
        let _b = machine.start_on_disk("b", &["a", "b"], config).await;
        let a = machine.start_on_disk("a", &["a", "b"], config).await;
        a.store.ready().await.unwrap();
        for n in 0..3 {
            write(&a.store, n, 1);
            let (result, took) = timed(a.store.confirmed(Consistency::All)).await;
            result.unwrap();
            assert!(took < 50 * MILLISECOND, "{took:?}");
        }
        machine.hang_disks();
        write(&a.store, 3, 1);
        assert!(a.store.confirmed(Consistency::All).await.is_err());
    });
}

#[test]
fn the_disk_writer_releases_memory_once_a_second() {
    simulate(async |machine| {
        static RELEASES: AtomicUsize = AtomicUsize::new(0);
        let mut config = StoreConfig::default();
        config.max_memory = Some(MaxMemory::new(MB).released_by(|| {
            RELEASES.fetch_add(1, Ordering::Relaxed);
        }));
        let a = machine.start_on_disk("a", &["a"], config).await;
        for n in 0..10 {
            write(&a.store, n, 1);
            a.store.persisted().await.unwrap();
            sleep(SECOND / 2).await;
        }
        assert_eq!(RELEASES.load(Ordering::Relaxed), 5);
    });
}

fn cluster_config() -> ClusterConfig {
    let identity = Identity::dev(&cluster_id(), &id("a"), "secret").unwrap();
    ClusterConfig::new(([127, 0, 0, 1], 0).into()).identity(identity)
}

#[tokio::test(start_paused = true)]
async fn joining_gives_up_at_the_join_timeout() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let config = cluster_config()
        .seed(silent.local_addr().unwrap().to_string())
        .join_timeout(30 * SECOND);
    let (result, took) = timed(Cluster::join(config)).await;
    assert!(matches!(result, Err(JoinError::NoAnswer { .. })));
    assert!(took >= 30 * SECOND, "{took:?}");
}

#[tokio::test]
async fn transport_settings_reach_the_endpoint() {
    let address = free_address().unwrap();
    let config = cluster_config().transport(|quic| quic.listen = address);
    let cluster = Cluster::bootstrap(config).await.unwrap();
    assert_eq!(cluster.local_addr(), Some(address));
}

#[tokio::test]
async fn a_cluster_resumes_from_its_data_directory() {
    let data = tempfile::tempdir().unwrap();
    for resumes in [false, true] {
        let cluster = Cluster::bootstrap(cluster_config().data(data.path()))
            .await
            .unwrap();
        assert_eq!(cluster.resumes(), resumes);
        let node = Node::start(cluster, StoreConfig::default()).await;
        node.dd.stop().await.unwrap();
    }
}
