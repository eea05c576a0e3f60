//! A writer that is faster than its links. The seeded runs excuse delays on a busy link, so these
//! scenarios check that replication does not keep it busy with data that is already on its way.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use dd_store::Store;
use tokio::time::{Instant, sleep};

use crate::numbered;

const BYTES_PER_SEC: u64 = 100_000;
const SECONDS: u64 = 20;
/// Number of writes in a pipeline.
const BATCH_SIZE: u64 = 50;
const VALUE_SIZE: u64 = 200;

/// Returns the size of the frames that all nodes have sent.
async fn bytes_sent(cluster: &Script) -> u64 {
    let mut bytes = 0;
    for node in 0..3 {
        let status = cluster
            .with_store(node, async |store: &Store| store.status())
            .await;
        bytes += status.expect("the store runs").replica.counts.bytes_sent;
    }
    bytes
}

/// Lets node 0 write as fast as backpressure allows, over slow links to `slow_peers`. The
/// `other_writers` each write ten times per second. Checks that at most `max_ratio` bytes are sent
/// per peer and byte of value, of which the pushes with their keys take 1.14.
fn saturate(old_names: u64, slow_peers: &[usize], other_writers: &[usize], max_ratio: f64) {
    Scenario::new(3).run_unstarted(async |cluster| {
        cluster.add_old_names(old_names);
        (0..3).for_each(|node| cluster.start(node));
        cluster.settle().await;
        for peer in slow_peers {
            cluster.throttle(0, *peer, BYTES_PER_SEC);
        }
        let before = bytes_sent(cluster).await;
        let end = Instant::now() + Duration::from_secs(SECONDS);
        let value = "x".repeat(VALUE_SIZE as usize);
        let mut batches = 0;
        let load = async {
            while Instant::now() < end {
                cluster
                    .call(
                        0,
                        &numbered(BATCH_SIZE, &format!("SET {batches}:{{}} {value}")),
                    )
                    .await;
                batches += 1;
                sleep(Duration::from_millis(20)).await;
            }
        };
        let trickle = async {
            while Instant::now() < end {
                for node in other_writers {
                    cluster.call(*node, "INCR hits").await;
                }
                sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::join!(load, trickle);
        cluster.settle().await;

        let written = batches * BATCH_SIZE * VALUE_SIZE;
        let sent_per_peer = (bytes_sent(cluster).await - before) / 2;
        let ratio = sent_per_peer as f64 / written as f64;
        println!("{written} bytes written, and {ratio:.2} times as many sent per peer");
        assert!(ratio < max_ratio, "{ratio}");
        assert!(written > BYTES_PER_SEC * SECONDS * 3 / 4, "{written}");
    });
}

#[test]
fn a_single_writer_sends_each_write_once() {
    saturate(0, &[1, 2], &[], 1.18);
}

/// Node 1 fetches from node 2 what its pushes depend on, so the slow link carries duplicates.
#[test]
fn a_detour_around_one_slow_link_wastes_little() {
    saturate(0, &[1], &[1, 2], 1.35);
}

#[test]
fn old_names_take_no_bandwidth() {
    saturate(3000, &[1, 2], &[2], 1.25);
}
