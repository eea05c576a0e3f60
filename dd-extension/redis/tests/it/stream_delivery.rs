//! Stream readers get every entry, even if entries arrive out of order.

use dd_extension::redis::{MAX_GROUPS, RedisConfig};
use dd_extension::{Cluster, NodeId, StoreConfig};
use dd_testkit::MemoryNetwork;

use crate::pair::Pair;
use crate::served::Served;
use crate::streams::ids;

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

async fn start(network: &MemoryNetwork, name: &str) -> Served {
    let peers = ["a", "b"].map(|peer| (id(peer), peer.to_owned()));
    let transport = Box::new(network.transport(id(name)));
    let cluster = Cluster::with_transport(
        "shop".parse().unwrap(),
        id(name),
        peers.into_iter().collect(),
        transport,
    );
    Served::of(
        cluster.unwrap(),
        RedisConfig::default(),
        StoreConfig::default(),
    )
    .await
}

#[test]
fn two_incarnations_of_a_node_do_not_overwrite_each_other() {
    use dd_extension::redis::RedisStream;
    use dd_extension::types::{Causal, ReplicaId, Timestamp};

    let [mut old, mut new] =
        [1, 2].map(|incarnation| Causal::<RedisStream>::new(ReplicaId::new(7, incarnation)));
    for process in [&mut old, &mut new] {
        process
            .update_at(Timestamp::from_millis(1), |stream| {
                stream.add(Default::default(), Vec::new()).unwrap()
            })
            .unwrap();
    }
    new.merge(&old).unwrap();
    assert_eq!(new.view().entries().len(), 2);
}

/// Runs `commands` on `b` while a partitioned consumer on `a` reads the entries 1 and 2.
async fn concurrently_with_a_read(commands: &[&str]) -> Pair {
    let mut pair = Pair::start().await;
    pair.a.ask("XGROUP CREATE s g 0 MKSTREAM");
    for id in 1..=3 {
        pair.a.ask(&format!("XADD s {id} n 1"));
    }
    pair.partition();
    assert_eq!(
        ids(&pair.a.ask("XREADGROUP GROUP g c COUNT 2 STREAMS s >")).len(),
        2
    );
    for command in commands {
        assert!(!pair.b.ask(command).starts_with('-'));
    }
    pair.heal();
    pair
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrent_read_does_not_revive_a_destroyed_group() {
    let mut pair = concurrently_with_a_read(&["XGROUP DESTROY s g"]).await;
    assert_eq!(pair.a.ask("XINFO GROUPS s"), "*[]");
    assert!(
        pair.a
            .ask("XREADGROUP GROUP g c STREAMS s >")
            .starts_with("-NOGROUP")
    );
    assert_eq!(pair.a.ask("XGROUP CREATE s g 0"), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrent_read_does_not_override_a_new_start_position() {
    for commands in [
        &["XGROUP SETID s g 1"][..],
        &["XGROUP DESTROY s g", "XGROUP CREATE s g 1"],
    ] {
        let mut pair = concurrently_with_a_read(commands).await;
        let read = "XREADGROUP GROUP g c STREAMS s >";
        assert_eq!(ids(&pair.a.ask(read)), [(2, 0), (3, 0)]);
        assert_eq!(pair.a.ask(read), "*nothing");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trimming_to_the_last_delivered_id_spares_late_entries() {
    let mut pair = Pair::start().await;
    pair.a.ask("XGROUP CREATE s g 0 MKSTREAM");
    pair.partition();
    pair.b.ask("XADD s 5 n 1");
    pair.a.ask("XADD s 7 n 1");
    pair.a.ask("XADD s 9 n 1");
    let read = "XREADGROUP GROUP g c STREAMS s >";
    assert_eq!(ids(&pair.a.ask(read)), [(7, 0), (9, 0)]);
    pair.heal();
    assert_eq!(pair.a.ask("XTRIM s MINID 9"), ":1");
    assert_eq!(ids(&pair.a.ask(read)), [(5, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_created_at_the_end_gets_late_entries_with_lower_ids() {
    let mut pair = Pair::start().await;
    pair.a.ask("XADD s 1 n 1");
    pair.partition();
    pair.b.ask("XADD s 5 n 1");
    pair.a.ask("XADD s 9 n 1");
    pair.a.ask("XGROUP CREATE s g $");
    pair.a.ask("XGROUP CREATE s explicit 9");
    pair.heal();
    assert!(pair.a.ask("XINFO GROUPS s").contains("\"9-0\""));
    let read = "XREADGROUP GROUP g c STREAMS s >";
    assert_eq!(ids(&pair.a.ask(read)), [(5, 0)]);
    let explicit = "XREADGROUP GROUP explicit c STREAMS s >";
    assert_eq!(pair.a.ask(explicit), "*nothing");
    pair.a.ask("XGROUP SETID s g 9");
    assert_eq!(pair.a.ask(read), "*nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_changes_connections_gets_late_entries() {
    let mut pair = Pair::start().await;
    pair.partition();
    pair.b.ask("XADD s 5 n 1");
    pair.a.ask("XADD s 9 n 1");
    assert_eq!(ids(&pair.a.ask("XREAD STREAMS s 0")), [(9, 0)]);
    pair.heal();
    let read_after = |id: u64| {
        let mut connection = pair.nodes[0].connect();
        ids(&connection.ask(&format!("XREAD STREAMS s {id}")))
    };
    assert_eq!(read_after(9), [(5, 0)]);
    // The node cannot tell a client that has read 9 and then 5 from a new one that starts at 5, so
    // it returns entry 9 again.
    assert_eq!(read_after(5), [(9, 0)]);
    assert_eq!(read_after(9), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_faster_reader_does_not_hide_late_entries_from_a_pooled_one() {
    let mut pair = Pair::start().await;
    pair.partition();
    pair.b.ask("XADD s 5 n 1");
    pair.a.ask("XADD s 9 n 1");
    assert_eq!(ids(&pair.a.ask("XREAD STREAMS s 0")), [(9, 0)]);
    pair.heal();
    let [mut faster, mut pooled] = [(); 2].map(|()| pair.nodes[0].connect());
    assert_eq!(ids(&faster.ask("XREAD STREAMS s 0")), [(5, 0), (9, 0)]);
    assert_eq!(faster.ask("XREAD STREAMS s 9"), "*nothing");
    assert_eq!(ids(&pooled.ask("XREAD STREAMS s 9")), [(5, 0)]);
    // A client may also continue from the greatest ID that it has seen.
    assert_eq!(pooled.ask("XREAD STREAMS s 9"), "*nothing");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_group_gets_all_entries_in_order_during_a_sync() {
        const BACKLOG: usize = 5000;
        const NEW: usize = 300;
        let network = MemoryNetwork::with_queue(4, 16 * 1024);
        let (a, b) = (start(&network, "a").await, start(&network, "b").await);
        a.store.ready().await.unwrap();
        b.store.ready().await.unwrap();
        let (mut producer, mut consumer) = (a.connect(), b.connect());
        producer.ask("XGROUP CREATE s g 0 MKSTREAM");
        assert_eq!(producer.ask("WAIT 1 50000"), ":1");
        network.cut(&id("a"), &id("b"));
        let add = format!("XADD s * job {}", "x".repeat(200));
        let mut added: Vec<_> = (0..BACKLOG)
            .flat_map(|_| ids(&producer.ask(&add)))
            .collect();
        network.heal(&id("a"), &id("b"));
        let mut delivered = Vec::new();
        for _ in 0..NEW {
            added.extend(ids(&producer.ask(&add)));
            delivered.extend(ids(
                &consumer.ask("XREADGROUP GROUP g c BLOCK 2 NOACK STREAMS s >")
            ));
        }
        while delivered.len() < added.len() {
            let more = ids(&consumer.ask("XREADGROUP GROUP g c BLOCK 20000 NOACK STREAMS s >"));
            assert!(
                !more.is_empty(),
                "only {} entries were delivered",
                delivered.len()
            );
            delivered.extend(more);
        }
        assert!(delivered == added);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_remains_of_a_destroyed_group_do_not_count_towards_the_limit() {
        let mut pair = concurrently_with_a_read(&["XGROUP DESTROY s g"]).await;
        for group in 0..MAX_GROUPS {
            assert_eq!(pair.a.ask(&format!("XGROUP CREATE s {group} 0")), "+OK");
        }
        assert!(
            pair.a
                .ask("XGROUP CREATE s g 0")
                .starts_with("-ERR limit of")
        );
    }
}
