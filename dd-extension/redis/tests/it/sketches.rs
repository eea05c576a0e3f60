//! HyperLogLogs: their size, their stored forms, and their form as a Redis string.

use std::ops::RangeInclusive;
use std::time::Duration;

use dd_extension::by_bytes::Writing;
use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, StoreConfig, UpdateError, restore};
use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::pair::Pair;
use crate::served::{Served, dev};

/// Maximum size in bytes of a full HyperLogLog.
const MAX_SIZE: usize = 32_000;

/// Adds the numbers `items` to `key`, `batch` at a time.
fn add(client: &mut Client, key: &str, items: RangeInclusive<u32>, batch: usize) {
    let items: Vec<String> = items.map(|item| item.to_string()).collect();
    for items in items.chunks(batch) {
        let reply = client.ask(&format!("PFADD {key} {}", items.join(" ")));
        assert!(reply.starts_with(':'), "{reply}");
    }
}

fn stored_bytes(node: &Served) -> usize {
    let size = |w: Writing<'_, '_>| Ok::<_, UpdateError>(w.transaction.heap_bytes());
    let store = node.store.by_bytes();
    store.write(Default::default(), size, |_| {}).unwrap()
}

/// Waits until tombstone collection has brought the stored data down to `max` bytes.
async fn wait_for_size(node: &Served, max: usize) {
    let shrunk = tokio::time::timeout(Duration::from_secs(30), async {
        while stored_bytes(node) > max {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    let is_small = shrunk.await.is_ok();
    assert!(is_small, "{} bytes exceed {max}", stored_bytes(node));
}

#[tokio::test(flavor = "multi_thread")]
async fn re_adding_to_a_packed_hyperloglog_survives_a_concurrent_delete() {
    // After enough additions, a node rewrites whole chunks of registers. All registers in those
    // chunks then survive the delete, so the count may be higher.
    for (last, counts) in [(1, 1..=1), (400, 400..=3000)] {
        let mut pair = Pair::start().await;
        add(&mut pair.a, "k", 1..=10_000, 5000);
        pair.partition();
        add(&mut pair.a, "k", 1..=last, 10);
        assert_eq!(pair.b.ask("DEL k"), ":1");
        pair.heal();
        let count = pair.b.ask("PFCOUNT k");
        assert!(counts.contains(&count[1..].parse().unwrap()), "{count}");
        add(&mut pair.b, "k", 1..=last, 5000);
        assert_eq!(pair.b.ask("PFCOUNT k"), count);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn re_adding_to_a_packed_hyperloglog_does_not_abort_a_transaction() {
    let mut pair = Pair::start().await;
    add(&mut pair.a, "k", 1..=1000, 1000);
    let mut other = pair.nodes[0].connect();
    for (items, executed) in [(1..=1000, "*[]"), (1001..=1100, "*nothing")] {
        pair.a.ask("WATCH k");
        add(&mut other, "k", items, 100);
        pair.a.ask("MULTI");
        assert_eq!(pair.a.ask("EXEC"), executed);
    }
}

/// The fixture is a backup that commit `dc0046f7` made after `PFADD visitors 1 2 … 1000` and
/// `PFADD empty`.
#[tokio::test(flavor = "multi_thread")]
async fn hyperloglogs_of_an_earlier_version_count_and_can_be_packed() {
    let root = tempfile::tempdir().unwrap();
    let (backup, data) = (root.path().join("backup.dd"), root.path().join("data"));
    std::fs::write(&backup, include_bytes!("fixtures/sketches-dc0046f7.dd")).unwrap();
    restore(&backup, &data, &"a".parse().unwrap()).unwrap();
    let cluster = Cluster::bootstrap(dev("a").data(data)).await.unwrap();
    let node = Served::of(cluster, RedisConfig::default(), StoreConfig::default()).await;
    node.store.ready().await.unwrap();
    let mut client = node.connect();

    assert_eq!(client.ask("PFCOUNT empty"), ":0");
    assert_eq!(client.ask("PFCOUNT visitors"), ":1001");
    assert_eq!(client.ask("PFADD visitors 1 500 1000"), ":0");
    let before = stored_bytes(&node);
    assert_eq!(client.ask("PFMERGE visitors"), "+OK");
    wait_for_size(&node, before - 5000).await;
    add(&mut client, "visitors", 1001..=5000, 1000);
    assert_eq!(client.ask("PFCOUNT visitors"), ":4985");
}

#[tokio::test(flavor = "multi_thread")]
async fn hyperloglog_strings_move_to_and_from_redis() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let served = Served::alone().await;
    let (mut there, mut here) = (Client::connect(redis.address()), served.connect());
    // Redis uses its sparse encoding for the first two sizes, and the dense one for the last.
    for len in [1, 600, 5000] {
        add(&mut there, "k", 1..=len, 1000);
        let (count, string) = (there.ask("PFCOUNT k"), there.ask("GET k"));
        assert_eq!(here.ask(&format!("SET k {string} EX 1000")), "+OK");
        assert_eq!(here.ask("GET k"), string);
        assert_eq!(here.ask("PFCOUNT k"), count);
        assert_eq!(here.ask("PFADD k 1"), ":0");
        assert_ne!(here.ask("TTL k"), ":-1");
        for client in [&mut here, &mut there] {
            add(client, "k", 9001..=9100, 100);
        }
        let copy = format!("SET copy {}", here.ask("GET k"));
        assert_eq!(there.ask(&copy), "+OK");
        assert_eq!(there.ask("PFCOUNT copy"), there.ask("PFCOUNT k"));
        assert_eq!(here.ask("PFCOUNT k"), there.ask("PFCOUNT k"));
        assert_eq!(here.ask("STRLEN k"), there.ask("STRLEN copy"));
        there.ask("DEL k");
    }
    for client in [&mut here, &mut there] {
        client.ask(r#"SET k "HYLL\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x80\x01""#);
        let corrupted = "-INVALIDOBJ Corrupted HLL object detected";
        assert_eq!(client.ask("PFCOUNT k"), corrupted);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_additions_to_a_hyperloglog_string_are_all_counted() {
    let mut pair = Pair::start().await;
    pair.a.ask("PFADD source ann bob");
    let set = format!("SET k {}", pair.a.ask("GET source"));
    pair.a.ask(&set);
    pair.partition();
    assert_eq!(pair.a.ask("PFADD k cy"), ":1");
    assert_eq!(pair.b.ask("PFADD k dee"), ":1");
    pair.heal();
    assert_eq!(pair.a.ask("PFCOUNT k"), ":4");
    assert!(pair.a.ask("SETBIT k 0 1").starts_with("-WRONGTYPE"));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_full_hyperloglog_is_compact_on_every_node() {
        let mut pair = Pair::start().await;
        let before = stored_bytes(&pair.nodes[0]);
        add(&mut pair.a, "k", 1..=45_000, 5000);
        pair.partition();
        add(&mut pair.a, "k", 45_001..=70_000, 5000);
        add(&mut pair.b, "k", 70_001..=99_000, 5000);
        pair.heal();
        add(&mut pair.b, "k", 99_001..=100_000, 10);
        pair.heal();
        assert_eq!(pair.a.ask("PFCOUNT k"), ":99562");
        assert_eq!(pair.b.ask("PFCOUNT k"), ":99562");
        for node in &pair.nodes {
            wait_for_size(node, before + MAX_SIZE).await;
        }
    }
}
