//! A full cache after a restart with a lower limit, a partition, or the pause of a member.

use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use dd_gossip::Counts;
use dd_store::MaxMemory;
use tokio::time::sleep;

use crate::numbered;

const MB: u64 = 1_000_000;
/// The limit that replaces one of 2 MB. At exactly half, the evictions would cause a compaction.
const LOWER: u64 = 12 * MB / 10;

fn cache(limit: u64) -> Scenario {
    let scenario = Scenario::new(3).memory_limit(limit);
    scenario.configure(|config| config.cache = &[(0, "page:")])
}

/// Returns the settings that `dd-node` has for `limit` on a machine with `available` bytes.
fn max_memory(limit: u64, available: u64) -> MaxMemory {
    let max = MaxMemory::new(limit).with_ceiling(2 * limit);
    max.with_max_ceiling(available)
}

/// Writes `count` pages of `size` bytes, in steps of 100.
async fn write_pages(cluster: &Script, node: usize, name: &str, count: u64, size: usize) {
    let value = "x".repeat(size);
    for step in 0..count / 100 {
        let pages = numbered(100, &format!("SET page:{name}:{step}:{{}} {value}"));
        cluster.call(node, &pages).await;
    }
}

async fn info(cluster: &Script, node: usize, field: &str) -> u64 {
    let info = cluster.call(node, "INFO memory").await;
    let mut lines = info.text().lines();
    let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok());
    value.expect("the field exists")
}

async fn counts(cluster: &Script, node: usize) -> Counts {
    let status = cluster.with_store(node, async |store| store.status());
    status.await.expect("the store is running").replica.counts
}

/// Starts `node` with the lower limit. Loading the cache leaves it at its regular ceiling, however
/// much it evicts.
async fn start_with_lower_limit(cluster: &Script, node: usize, available: u64) {
    cluster.set_max_memory(node, max_memory(LOWER, available));
    cluster.start(node);
    cluster.set_resident_bytes(node, 2 * LOWER);
    cluster.until_ready(node).await;
}

#[test]
fn a_cache_whose_limit_is_lowered_node_by_node_keeps_accepting_writes() {
    for has_directories in [true, false] {
        let scenario = match has_directories {
            true => cache(2 * MB),
            false => cache(2 * MB).without_directories(),
        };
        scenario.run(async |cluster| {
            write_pages(cluster, 0, "old", 1000, 2000).await;
            cluster.settle().await;
            cluster.stop(0).await;
            start_with_lower_limit(cluster, 0, 100 * MB).await;
            cluster.call(0, "SET session 1 EX 9000").await;
            if has_directories {
                // Its file still has the evicted keys, so it loads them too.
                cluster.wait(1).await;
                assert!(info(cluster, 1, "used_memory").await < LOWER);
                cluster.stop(1).await;
                start_with_lower_limit(cluster, 1, 100 * MB).await;
                cluster.call(1, "SET session 2 EX 9000").await;
            }
            cluster.wait(10).await;
            cluster.call(0, "SET session 3 EX 9000").await;
            let used = info(cluster, 0, "used_memory").await;
            assert!((LOWER / 10 * 8..LOWER).contains(&used), "{used} bytes");

            // The regular ceiling returns once new values have filled the gaps.
            for (percent, is_regular) in [(70, false), (69, true), (90, true)] {
                cluster.set_resident_bytes(0, 2 * LOWER / 100 * percent);
                cluster.call(1, "INCR tick").await;
                cluster.wait(1).await;
                let ceiling = info(cluster, 0, "maxmemory_rss").await;
                assert_eq!(ceiling == 2 * LOWER, is_regular, "{ceiling} at {percent} %");
            }
            cluster.set_resident_bytes(0, 0);
        });
    }
}

#[test]
fn a_lower_limit_never_raises_the_ceiling_above_the_available_memory() {
    const AVAILABLE: u64 = 25 * MB / 10;
    cache(2 * MB).run(async |cluster| {
        write_pages(cluster, 0, "old", 1000, 2000).await;
        cluster.settle().await;
        cluster.stop(0).await;
        start_with_lower_limit(cluster, 0, AVAILABLE).await;
        assert_eq!(info(cluster, 0, "maxmemory_rss").await, AVAILABLE);
        let reply = cluster.try_call(0, "SET session 1").await;
        assert!(matches!(reply, Value::Error(error) if error.contains("memory ceiling")));
        cluster.set_resident_bytes(0, 0);
    });
}

/// Seed 22904357.
#[test]
fn a_cache_refills_after_both_sides_of_a_partition_have_shrunk_it() {
    const LIMIT: u64 = 2 * MB;
    cache(LIMIT).run(async |cluster| {
        let used_percent = async || info(cluster, 0, "used_memory").await * 100 / LIMIT;
        write_pages(cluster, 0, "old", 1000, 2000).await;
        cluster.wait(1).await;
        cluster.isolate(&[2]);
        // Each side keeps the pages that its clients read.
        for (node, first) in [(0, 0), (1, 0), (2, 1)] {
            for step in (first..10).step_by(2) {
                let reads = numbered(100, &format!("GET page:old:{step}:{{}}"));
                cluster.call(node, &reads).await;
            }
        }
        (0..3).for_each(|node| cluster.set_resident_percent(node, 82));
        cluster.wait(10).await;
        let apart = used_percent().await;
        assert!((45..=50).contains(&apart), "{apart} %");

        (0..3).for_each(|node| cluster.set_resident_percent(node, 0));
        cluster.heal();
        cluster.wait(10).await;
        let healed = used_percent().await;
        // The upper bound only shows that the sides have evicted different pages.
        assert!((10..33).contains(&healed), "{healed} %");

        write_pages(cluster, 0, "new", 1000, 2000).await;
        let refilled = used_percent().await;
        assert!((85..100).contains(&refilled), "{refilled} %");
    });
}

mod slow {
    use super::*;

    #[test]
    fn a_paused_member_applies_one_copy_of_what_it_missed() {
        // More than fit in a push, so that both writers start a transfer unasked.
        const PAGES: u64 = 5000;
        cache(4 * MB).run(async |cluster| {
            write_pages(cluster, 0, "old", 1000, 4000).await;
            cluster.settle().await;
            cluster.pause(2);
            // Neither writer's first pushes may wait for the other's transfer, or its own transfer
            // only begins after that.
            for step in 0..PAGES / 100 {
                for writer in [0, 1] {
                    write_pages(cluster, writer, &format!("{writer}:{step}"), 100, 400).await;
                }
            }
            cluster.wait(5).await;
            cluster.resume(2);
            cluster.settle().await;
            let counts = counts(cluster, 2).await;
            assert!(counts.received.comparison.bytes > 4 * MB, "{counts:?}");
            assert!(counts.events_known < PAGES / 5, "{counts:?}");
        });
    }

    #[test]
    fn a_cache_keeps_its_size_while_a_member_stages_what_it_missed() {
        const LIMIT: u64 = 2 * MB;
        const RESIDENT: u64 = 2 * LIMIT / 100 * 65;
        cache(LIMIT).run(async |cluster| {
            cluster.stop(2).await;
            cluster.set_max_memory(2, max_memory(LIMIT, 2 * LIMIT));
            cluster.start(2);
            write_pages(cluster, 0, "old", 1000, 2000).await;
            cluster.settle().await;
            cluster.pause(2);
            cluster.wait(12).await;
            write_pages(cluster, 0, "new", 400, 2000).await;
            cluster.wait(5).await;
            let before = cluster.call(0, "DBSIZE").await.item();
            cluster.cut(1, 2);
            cluster.throttle(0, 2, 100_000);
            cluster.resume(2);
            let start = counts(cluster, 2).await;
            let mut staged = 0;
            for _ in 0..1000 {
                let now = counts(cluster, 2).await;
                if now.comparisons_received > start.comparisons_received {
                    break;
                }
                staged = now.received.comparison.bytes - start.received.comparison.bytes;
                cluster.set_resident_bytes(2, RESIDENT + staged);
                sleep(Duration::from_millis(50)).await;
            }
            assert!(RESIDENT + staged > 2 * LIMIT / 100 * 80, "{staged} bytes");
            cluster.set_resident_bytes(2, RESIDENT);
            cluster.heal();
            cluster.settle().await;
            let after = cluster.call(0, "DBSIZE").await.item();
            assert!(after > before / 100 * 95, "{after} of {before} keys");
        });
    }
}
