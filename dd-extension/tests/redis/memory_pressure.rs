//! Eviction, and deleting expired values that wait for an absent member.

use std::time::Duration;

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, MaxMemory, StoreConfig};

use crate::pair::Pair;
use crate::served::{Served, dev};

#[tokio::test(flavor = "multi_thread")]
async fn info_and_config_report_eviction() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(100_000).with_ceiling(u64::MAX));
    config.evict = &["c:"];
    let cluster = Cluster::bootstrap(dev("a")).await.unwrap();
    let served = Served::of(cluster, RedisConfig::default(), config).await;
    let mut client = served.connect();
    for key in ["c:1", "c:2", "c:3"] {
        let set = format!("SET {key} {} EX 9000", "x".repeat(32_000));
        assert_eq!(client.ask(&set), "+OK");
    }
    let info = client.ask("INFO");
    assert!(info.contains("evicted_keys:1\\r"), "{info}");
    assert!(info.contains("maxmemory_policy:volatile-ttl"), "{info}");
    let policy = client.ask("CONFIG GET maxmemory-policy");
    assert!(policy.contains("volatile-ttl"), "{policy}");
}

#[tokio::test(flavor = "multi_thread")]
async fn del_and_flushall_free_expired_values() {
    const SIZE: u64 = 100_000;
    let mut pair = Pair::start().await;
    let value = vec![b'x'; SIZE as usize];
    let ways: [&[&str]; 3] = [&["DEL k"], &["FLUSHALL"], &["MULTI", "FLUSHALL", "EXEC"]];
    for commands in ways {
        assert_eq!(pair.a.ask_bytes(&[b"SET", b"k", &value]), "+OK");
        pair.partition();
        assert_eq!(pair.a.ask("PEXPIRE k 1"), ":1");
        while pair.a.ask("EXISTS k") != ":0" {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let store = pair.nodes[0].store.by_bytes();
        assert!(store.memory_in_use() > Some(SIZE));
        for command in commands {
            pair.a.ask(command);
        }
        assert!(store.memory_in_use() < Some(SIZE), "{commands:?}");
        pair.heal();
    }
}

/// A standby that only runs scripts which read must keep its expired values, because the active
/// node may have extended them in the meantime.
#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_only_reads_does_not_count_as_a_writer() {
    const LIMIT: u64 = 1_000_000;
    const SIZE: u64 = LIMIT * 78 / 100;
    const POLL_INTERVAL: Duration = Duration::from_millis(50);
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(LIMIT).with_ceiling(u64::MAX));
    let mut pair = Pair::start_with(config).await;
    let value = vec![b'x'; SIZE as usize];
    assert_eq!(pair.a.ask_bytes(&[b"SET", b"k", &value]), "+OK");
    assert_eq!(pair.a.ask("PEXPIRE k 2000"), ":1");
    pair.partition();
    let standby = pair.nodes[1].store.by_bytes();
    let has_value = || standby.memory_in_use() > Some(SIZE);
    let mut run = |script: &str| pair.b.ask_bytes(&[b"EVAL", script.as_bytes(), b"0"]);

    // A node with writers deletes the value within five seconds of its deadline.
    for _ in 0..200 {
        let reply = run("return redis.call('EXISTS', 'k')");
        assert!(reply.starts_with(':'), "{reply}");
        assert!(has_value());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    for _ in 0..1000 {
        assert_eq!(run("return redis.call('SET', 'other', 1)"), "+OK");
        if !has_value() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    panic!("a script that writes did not make the node delete the expired value");
}
