//! Streams across restarts.

use std::time::Duration;

use dd_extension::StoreConfig;
use dd_extension::by_bytes::wall;
use dd_extension::redis::RedisStream;
use dd_extension::types::{Causal, ReplicaId, Timestamp};
use dd_redis_types::stream::Id;
use dd_testkit::MemoryNetwork;
use tokio::time::sleep;

use crate::interrupted_sync::{Connection, start};
use crate::served::Served;
use crate::streams::ids;

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bookkeeping_stays_bounded_over_1000_restarts() {
        const RESTARTS: usize = 1000;
        /// Maximum number of bookkeeping records in the stream and its group. Allows for recently
        /// stopped processes, whose records are kept until they are known to write no more events.
        const MAX_RECORDS: usize = 20;
        let mut config = StoreConfig::default();
        config.timing.seal = Duration::from_secs(1);
        let network = MemoryNetwork::new();
        let a = start(&network, "a", config).await;
        let mut consumer = Connection::to(&a);
        for restart in 0..RESTARTS {
            let b = start(&network, "b", config).await;
            b.store.ready().await.unwrap();
            a.store.ready().await.unwrap();
            if restart == 0 {
                assert_eq!(consumer.ask("XGROUP CREATE s g 0 MKSTREAM").await, "+OK");
            }
            let added = ids(&Connection::to(&b).ask("XADD s MAXLEN 3 * n 1").await);
            sleep(Duration::from_secs(1)).await;
            let taken = consumer.ask("XREADGROUP GROUP g c NOACK STREAMS s >").await;
            assert_eq!(ids(&taken), added);

            let view = a.store.by_bytes().view();
            let stream = view.values(wall()).view::<RedisStream>(b"s");
            let group = stream.groups().get(&b"g"[..]).unwrap();
            let records = [
                stream.ends().len(),
                group.passed().len(),
                group.marks().len(),
            ];
            assert!(records.iter().all(|len| *len <= MAX_RECORDS), "{records:?}");
            assert_eq!(stream.end().unwrap().1, restart as u64 + 1);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_node_that_restarts_without_data_or_peers_starts_a_new_log() {
        let mut logs = Vec::new();
        for _ in 0..2 {
            let node = Served::alone().await;
            assert_eq!(node.connect().ask("XADD s 1 n 1"), "\"1-0\"");
            let view = node.store.by_bytes().view();
            let stream = view.values(wall()).view::<RedisStream>(b"s");
            logs.extend(stream.had_all().unwrap().of_nodes.into_keys());
        }
        assert_ne!(logs[0], logs[1]);
    }

    #[test]
    fn a_single_node_keeps_one_log_over_1000_restarts() {
        let mut stored = Causal::<RedisStream>::new(ReplicaId::new(7, 1));
        for restart in 1..=1000 {
            let mut process = Causal::<RedisStream>::new(ReplicaId::new(7, restart + 1));
            process.merge(&stored).unwrap();
            process
                .update_at(Timestamp::from_millis(1), |stream| {
                    let log = stream.claim_log().unwrap();
                    stream.add_to(log, Default::default(), Vec::new()).unwrap();
                })
                .unwrap();
            stored = process;
        }
        assert_eq!(stored.view().writers().len(), 1);
        assert_eq!(stored.view().had_all().unwrap().of_nodes.len(), 1);
    }
}

#[test]
fn the_ends_of_many_logs_are_found_whichever_are_empty() {
    let mut stored = Causal::<RedisStream>::new(ReplicaId::new(7, 1));
    let mut added = Vec::new();
    for restart in 1..=50 {
        let mut process = Causal::<RedisStream>::new(ReplicaId::new(7, restart + 1));
        process.merge(&stored).unwrap();
        for seq in 0..3 {
            let tails = process.view().tails().unwrap();
            assert_eq!(tails.last_id(), process.view().end().unwrap().0);
            let id = Id::new(restart, seq);
            let append = process.update_at(Timestamp::from_millis(1), |stream| {
                let log = stream.entries().incarnation_log();
                stream.append(&tails, Some(log), id, Vec::new()).unwrap();
                // Empty some logs, and remove only the last entry of others.
                if restart % 5 == 0 || restart % 7 == 0 && seq == 2 {
                    assert!(stream.remove(log, id).unwrap());
                } else {
                    added.push(id);
                }
            });
            append.unwrap();
        }
        stored = process;
    }
    assert_eq!(stored.view().end().unwrap(), (Id::new(50, 2), 150));
    let entries = || stored.view().entries().between(Id(0), Id::MAX);
    assert_eq!(Vec::from_iter(entries().map(|it| it.id)), added);
    assert!(
        entries()
            .rev()
            .map(|it| it.id)
            .eq(added.iter().rev().copied())
    );
    let mut both_ends = entries();
    let pairs = std::iter::from_fn(|| Some([both_ends.next()?.id, both_ends.next_back()?.id]));
    let expected = added.iter().zip(added.iter().rev()).map(|(a, b)| [*a, *b]);
    assert!(pairs.eq(expected.take(added.len() / 2)));
}
