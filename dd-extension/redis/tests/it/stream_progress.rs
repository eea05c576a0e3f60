//! A consumer group keeps its progress during a sync and in a cluster with nodes of an older
//! version.

use std::time::Duration;

use dd_extension::by_bytes::{Writing, wall};
use dd_extension::redis::{RedisConfig, RedisStream};
use dd_extension::{Cluster, NodeId, StoreConfig, UpdateError};
use dd_testkit::MemoryNetwork;
use tokio::time::{advance, sleep};

use crate::client::Client;
use crate::interrupted_sync::Connection;
use crate::pair::Pair;
use crate::served::Served;
use crate::streams::ids;

const READ_GROUP: &str = "XREADGROUP GROUP g c NOACK STREAMS s >";
/// Number of writes during the partition, enough for the sync afterwards to take many frames.
const BACKLOG: usize = 5000;

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

async fn start(network: &MemoryNetwork, name: &str) -> Served {
    let peers = ["a", "b", "c"]
        .map(|peer| (id(peer), peer.to_owned()))
        .into();
    let transport = Box::new(network.transport(id(name)));
    let cluster = Cluster::with_transport("shop".parse().unwrap(), id(name), peers, transport);
    Served::of(
        cluster.unwrap(),
        RedisConfig::default(),
        StoreConfig::default(),
    )
    .await
}

/// Reads from a consumer group on `c` in the middle of a sync, when `c` knows how far the group has
/// read but lacks the producer's entries. Returns false if the sync sent the entries first.
async fn read_during_sync(producer_name: &str, consumer_name: &str) -> bool {
    let network = MemoryNetwork::with_queue(4, 16 * 1024);
    let nodes = [
        start(&network, producer_name).await,
        start(&network, consumer_name).await,
        start(&network, "c").await,
    ];
    for node in &nodes {
        node.store.ready().await.unwrap();
    }
    let [mut producer, mut consumer, mut moved] = nodes.each_ref().map(Connection::to);
    sleep(Duration::from_secs(1)).await;
    for name in ["a", "b"] {
        network.cut(&id(name), &id("c"));
    }
    for (connection, entry) in [(&mut producer, 1), (&mut consumer, 2)] {
        let write = move |client: &mut Client| {
            for n in 0..BACKLOG {
                assert_eq!(client.ask(&format!("SET {entry}/{n} {n:0200}")), "+OK");
            }
            assert_eq!(
                ids(&client.ask(&format!("XADD s {entry} n 1"))),
                [(entry, 0)]
            );
        };
        connection.run(write).await;
        sleep(Duration::from_secs(1)).await;
    }
    // Create the group at `$` instead of reading from it. A read would overwrite earlier events of
    // this node, and leave a gap in the events that the sync sends.
    assert_eq!(consumer.ask("XGROUP CREATE s g $").await, "+OK");
    assert_eq!(ids(&consumer.ask("XADD s 3 n 1").await), [(3, 0)]);
    sleep(Duration::from_secs(1)).await;

    network.heal(&id(consumer_name), &id("c"));
    let store = nodes[2].store.by_bytes();
    let entries = || {
        let view = store.view();
        view.values(wall())
            .view::<RedisStream>(b"s")
            .entries()
            .len()
    };
    while entries() < 2 {
        advance(Duration::from_millis(1)).await;
    }
    network.cut(&id(consumer_name), &id("c"));
    if ids(&moved.ask("XRANGE s - +").await) != [(2, 0), (3, 0)] {
        return false;
    }
    assert!(store.syncing().0);
    assert!(store.context().iter().all(|(_, seen)| seen.gaps() == 0));
    assert_eq!(ids(&moved.ask(READ_GROUP).await), [(3, 0)]);
    network.heal(&id(consumer_name), &id("c"));
    while entries() < 3 || store.syncing().0 {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(moved.ask(READ_GROUP).await, "*nothing");
    true
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn progress_in_a_log_that_has_yet_to_arrive_is_kept() {
        // A sync sends the events of one node after another, so one of the two role assignments
        // delivers the group's progress before the producer's log of stream entries.
        assert!(read_during_sync("a", "b").await || read_during_sync("b", "a").await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn progress_after_an_earlier_version_rewinds_a_group_is_kept() {
        for (consumed, rest) in [(2, &[(3, 0), (4, 0)][..]), (3, &[(4, 0)])] {
            let mut pair = Pair::start().await;
            pair.a.ask("XGROUP CREATE s g 0 MKSTREAM");
            for id in 1..=3 {
                pair.a.ask(&format!("XADD s {id} n 1"));
            }
            assert_eq!(ids(&pair.a.ask(READ_GROUP)).len(), 3);
            pair.partition();
            // Simulate `XGROUP SETID s g 0` followed by `XREADGROUP` on an older version, by writing
            // only the fields that it knows.
            let rewind_and_read = |w: Writing<'_, '_>| {
                let mut stream = w.transaction.edit::<RedisStream>(b"s");
                let mut groups = stream.groups();
                let mut group = groups.entry(&b"g"[..]);
                let log = group.view().passed().keys().next().unwrap();
                group.passed().clear();
                group.begin().set(&0);
                group.passed().entry(&log).ensure(&(consumed << 64));
                Ok::<_, UpdateError>(())
            };
            let store = pair.nodes[1].store.by_bytes();
            store
                .write(Default::default(), rewind_and_read, |_| {})
                .unwrap();
            pair.heal();
            pair.a.ask("XADD s 4 n 1");
            assert_eq!(ids(&pair.a.ask(READ_GROUP)), rest);
            assert_eq!(pair.a.ask(READ_GROUP), "*nothing");
        }
    }
}
