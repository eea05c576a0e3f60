//! One large key with many writers. Work that is proportional to the key must be done once, and
//! must not hold a decoded copy of it.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use tokio::time::sleep;

use crate::{ALLOCATOR, exclusive, heap_with_disks};

const WRITERS: usize = 20;
/// Number of elements that one command of [`fill`] writes.
const BATCH: usize = 250;

/// Sends each of `pipelines` to `node` at the same moment, on a connection of its own.
async fn send_together(cluster: &Script, node: usize, pipelines: impl Iterator<Item = String>) {
    let mut clients = Vec::new();
    for commands in pipelines {
        let mut client = cluster.connect_client(node);
        client.send(&commands).await.expect("failed to send");
        clients.push((client, commands));
    }
    for (mut client, commands) in clients {
        for command in commands.lines() {
            let reply = client.read().await.expect("failed to read");
            assert!(!matches!(reply, Value::Error(_)), "{command}: {reply:?}");
        }
    }
}

/// Lets all writers send `command` to `node`, with a total of `len` numbered copies of `element`.
async fn fill(cluster: &Script, node: usize, command: &str, element: &str, len: usize) {
    let batch = |first: usize| {
        let numbers = (first..first + BATCH).map(|number| number.to_string());
        let elements: Vec<_> = numbers.map(|it| element.replace("{}", &it)).collect();
        format!("{command} {}\n", elements.join(" "))
    };
    let pipeline = |writer| {
        (writer * BATCH..len)
            .step_by(WRITERS * BATCH)
            .map(batch)
            .collect()
    };
    send_together(cluster, node, (0..WRITERS).map(pipeline)).await;
}

/// Lets a large key expire, and returns the bytes that are allocated while `writers` clients each
/// send `commands`.
async fn rollover(cluster: &mut Script, commands: &str, writers: usize) -> usize {
    // Removing a counter allocates, so clearing this key shows in the count.
    let scores = (0..2000).map(|user| format!("ZINCRBY board 1 user:{user}\n"));
    cluster.call(0, "DEL board").await;
    cluster.call(0, &scores.collect::<String>()).await;
    fill(cluster, 0, "RPUSH jobs", "{}", BATCH).await;
    // The horizon is no longer renewed after this time, so all writers have to wait for it.
    cluster.wait(8).await;
    cluster.call(0, "PEXPIRE board 100").await;
    sleep(Duration::from_millis(150)).await;
    let before = ALLOCATOR.stats();
    send_together(cluster, 0, (0..writers).map(|_| commands.to_owned())).await;
    (ALLOCATOR.stats() - before).bytes_allocated
}

/// Runs `work`, and returns by how many bytes the heap grew at most. The heap is sampled, so a
/// short peak can be missed.
async fn peak_during(work: impl Future<Output = ()>) -> u64 {
    let before = heap_with_disks();
    let (running, done) = channel::<()>();
    let sampler = thread::spawn(move || {
        let mut peak = before;
        while done.recv_timeout(Duration::from_micros(500)) == Err(RecvTimeoutError::Timeout) {
            peak = peak.max(heap_with_disks());
        }
        peak
    });
    work.await;
    drop(running);
    sampler.join().expect("the sampler does not panic") - before
}

mod slow {
    use super::*;

    #[test]
    fn many_writers_clear_an_expired_key_at_most_once() {
        let _turn = exclusive();
        Scenario::new(3).run(async |cluster| {
            let once = rollover(cluster, "DEL board", 1).await;
            let mut costly = Vec::new();
            for commands in [
                "ZINCRBY board 1 new",
                "INCR n\nINCR n\nHSET board new 1\nINCR n",
                "MULTI\nDEL board\nSADD board new\nEXEC",
                "EVAL redis.call('INCR','board') 0",
                "SET board new NX",
                "BLMOVE jobs board LEFT RIGHT 0",
                // These write nothing, so the expired value stays.
                "ZREM board a\nSREM board a\nHDEL board a\nZADD board XX 1 a",
                "ZREMRANGEBYRANK board 0 9\nZPOPMIN board\nSPOP board\nLPOP board\nXDEL board 1",
            ] {
                let percent = 100 * rollover(cluster, commands, WRITERS).await / once;
                println!("{commands:?}: {percent} % of {once} B");
                if percent > 400 {
                    costly.push((commands, percent));
                }
            }
            assert_eq!(costly, [], "allocated bytes, in percent of one deletion");
        });
    }

    #[test]
    fn a_hash_that_is_overwritten_during_an_outage_is_compacted_and_loaded_in_little_memory() {
        const FIELDS: usize = 40_000;
        /// A field takes about 40 bytes in the store, and in each of the simulated disk's two
        /// copies of the file. A decoded tombstone takes over 300.
        const MAX_BYTES_PER_FIELD: u64 = 250;

        let _turn = exclusive();
        let scenario = Scenario::new(2).memory_limit(1_000_000_000);
        scenario.run(async |cluster| {
            fill(cluster, 0, "HSET seen", "user:{} monday", FIELDS).await;
            cluster.settle().await;
            cluster.stop(1).await;
            fill(cluster, 0, "HSET seen", "user:{} friday", FIELDS).await;
            cluster.wait(5).await;

            let compaction = peak_during(async {
                cluster.call(0, "BGREWRITEAOF").await;
                cluster.wait(5).await;
            })
            .await;
            cluster.stop(0).await;
            let start = peak_during(async {
                cluster.start(0);
                cluster.until_ready(0).await;
            })
            .await;
            let peaks = [compaction, start].map(|peak| peak / FIELDS as u64);
            println!("bytes per field in the compaction and the start: {peaks:?}");
            assert!(peaks.iter().all(|peak| *peak < MAX_BYTES_PER_FIELD));

            cluster.start(1);
            cluster.settle().await;
            assert_eq!(cluster.call(1, "HGET seen user:7").await.text(), "friday");
        });
    }
}
