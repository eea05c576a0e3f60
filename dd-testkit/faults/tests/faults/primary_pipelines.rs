//! Connections to the primary port that send more commands while earlier ones wait for the disks.
//! Node 0 is the first primary.

use std::time::Duration;

use dd_fault_test::Script;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::numbered;
use crate::primary::{admitted, ask, next, with_primary};
use crate::primary_fences::{ROUND_TRIP, slow_down};
use crate::primary_outages::with_fsync;

const FSYNC: Duration = Duration::from_millis(40);

/// Returns `count` commands that each push about `size` bytes.
fn pushes(count: u64, size: usize) -> String {
    numbered(count, &format!("RPUSH jobs {{}}{}", "x".repeat(size)))
}

async fn length_on(cluster: &Script, node: usize) -> u64 {
    cluster.call(node, "LLEN jobs").await.item()
}

/// Gives all disks the [`FSYNC`], and all links the shortest delay.
fn use_slow_disks(cluster: &Script, size: usize) {
    for node in 0..size {
        cluster.set_commit_time(node, FSYNC);
        (0..node).for_each(|other| cluster.delay(node, other, Duration::ZERO));
    }
}

#[test]
fn the_batches_of_one_connection_share_their_fsyncs() {
    for size in [3, 5] {
        with_primary(with_fsync(size), async |cluster| {
            use_slow_disks(cluster, size);
            let mut client = admitted(cluster, 0).await;
            let began = Instant::now();
            let replies = client.pipeline(&pushes(60, 20_000)).await.unwrap();
            assert!(replies.iter().map(|it| it.item()).eq(1..=60));
            assert!(began.elapsed() < 20 * FSYNC, "{:?}", began.elapsed());
        });
    }
}

#[test]
fn replies_keep_their_order_behind_held_ones() {
    with_primary(with_fsync(3), async |cluster| {
        use_slow_disks(cluster, 3);
        ask(cluster, 0, &format!("SET large {}", "x".repeat(70_000))).await;
        let mut client = admitted(cluster, 0).await;
        for command in ["PING", "GET large", "BRPOP jobs 1", "WAIT 0 0", "QUIT"] {
            client.send("RPUSH jobs job\nECHO first").await.unwrap();
            sleep(FSYNC / 4).await;
            client.send(command).await.unwrap();
            assert!(
                timeout(FSYNC / 2, client.read()).await.is_err(),
                "{command}"
            );
            assert!(next(&mut client).await.unwrap().item() > 0);
            assert_eq!(next(&mut client).await.unwrap().text(), "first");
            next(&mut client).await.unwrap();
        }
    });
}

#[test]
fn a_pipeline_that_is_read_ahead_leaves_only_one_batch_of_late_writes() {
    for prefix in ["", "CLIENT REPLY OFF\n"] {
        let mut most = 0;
        for step in 1..8 {
            with_primary(with_fsync(3), async |cluster| {
                slow_down(cluster, 3).await;
                let mut client = admitted(cluster, 0).await;
                sleep(ROUND_TRIP).await;
                let pipeline = format!("{prefix}{}", pushes(200, 1000));
                client.send(&pipeline).await.unwrap();
                sleep(ROUND_TRIP * step * 6 / 10).await;
                cluster.isolate(&[0]);
                cluster.wait(1).await;
                let delivered = length_on(cluster, 1).await.max(length_on(cluster, 2).await);
                most = most.max(length_on(cluster, 0).await - delivered);
            });
        }
        assert_eq!(most, 16, "{prefix}");
    }
}

#[test]
fn a_connection_runs_a_mebibyte_of_writes_ahead_of_the_disks() {
    for prefix in ["", "CLIENT REPLY OFF\n"] {
        with_primary(with_fsync(3), async |cluster| {
            use_slow_disks(cluster, 3);
            let mut client = admitted(cluster, 0).await;
            (0..3).for_each(|node| cluster.hang_disk(node));
            let pipeline = format!("{prefix}{}", pushes(8, 260_000));
            client.send(&pipeline).await.unwrap();
            assert!(timeout(25 * FSYNC, client.read()).await.is_err());
            assert_eq!(length_on(cluster, 0).await, 4, "{prefix}");
            join_all((0..3).map(|node| cluster.repair_disk(node))).await;
            cluster.wait(2).await;
            assert_eq!(length_on(cluster, 0).await, 8);
        });
    }
}

#[test]
fn a_planned_stop_answers_every_pipelined_write_that_has_run() {
    for (stopped, client_at) in [(0, 0), (0, 1), (1, 1)] {
        with_primary(with_fsync(3), async |cluster| {
            use_slow_disks(cluster, 3);
            let mut client = admitted(cluster, client_at).await;
            let write = async {
                while client.send("INCR id").await.is_ok() {
                    sleep(FSYNC / 8).await;
                }
            };
            tokio::join!(biased; write, cluster.stop(stopped));
            let mut answered = 0;
            while client.read().await.is_ok() {
                answered += 1;
            }
            assert!(answered > 100, "{answered}");
            assert_eq!(ask(cluster, 2, "GET id").await.item(), answered);
        });
    }
}
