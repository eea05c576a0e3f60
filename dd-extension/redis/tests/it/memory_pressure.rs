//! Eviction, and deleting expired values that wait for an absent member.

use std::time::Duration;

use dd_extension::redis::RedisConfig;
use dd_extension::{Cluster, MaxMemory, ProblemKind, StoreConfig};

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
    assert!(info.contains("maxmemory_policy:volatile-lfu"), "{info}");
    let policy = client.ask("CONFIG GET maxmemory-policy");
    assert!(policy.contains("volatile-lfu"), "{policy}");
}

async fn cache_in_database_1(limit: u64) -> Served {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(limit).with_ceiling(u64::MAX));
    config.cache = &[(1, "")];
    let cluster = Cluster::bootstrap(dev("a")).await.unwrap();
    Served::of(cluster, RedisConfig::default(), config).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cache_keeps_what_is_read_and_reports_what_it_evicts() {
    let served = cache_in_database_1(200_000).await;
    let [mut client, mut subscriber] = [(); 2].map(|()| served.connect());
    assert_eq!(client.ask("SET session 1 EX 9000"), "+OK");
    let policy = client.ask("CONFIG GET maxmemory-policy");
    assert!(policy.contains("noeviction"), "{policy}");
    client.ask("SELECT 1");
    let policy = client.ask("CONFIG GET maxmemory-policy");
    assert!(policy.contains("allkeys-lfu"), "{policy}");
    client.ask("CONFIG SET notify-keyspace-events Ege");
    subscriber.ask("PSUBSCRIBE __keyevent@*");
    // Each change of the flags replaces the notifier.
    client.ask("CONFIG SET notify-keyspace-events Eg");
    client.ask("CONFIG SET notify-keyspace-events Ege");

    let value = "x".repeat(1_000);
    assert_eq!(client.ask("MSET read 1 touched 1"), "+OK");
    for n in 0..1_000 {
        assert_eq!(client.ask(&format!("SET {n} {value}")), "+OK");
        assert_eq!(client.ask("STRLEN read"), ":1");
        assert_eq!(client.ask("TOUCH touched"), ":1");
    }
    let message = subscriber.reply();
    assert!(message.contains("__keyevent@1__:evicted"), "{message}");
    client.ask("SELECT 0");
    assert_eq!(client.ask("EXISTS session"), ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_low_when_other_data_crowds_out_the_cache() {
    let served = cache_in_database_1(1_000_000).await;
    let is_low = || {
        let problems = served.store.status().unwrap().problems();
        problems.iter().any(|it| it.kind == ProblemKind::MemoryLow)
    };
    let (mut client, value) = (served.connect(), "x".repeat(4_000));
    for (database, keys, expected) in [(1, 300, false), (0, 195, true)] {
        client.ask(&format!("SELECT {database}"));
        for n in 0..keys {
            assert_eq!(client.ask(&format!("SET {n} {value}")), "+OK");
        }
        assert!(served.store.status().unwrap().can_evict);
        assert_eq!(is_low(), expected, "database {database}");
    }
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

/// Only Linux has a ceiling, at which a node revokes the snapshot that notifications compare with.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn remote_changes_are_notified_near_the_ceiling() {
    let a = Served::alone().await;
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(100_000_000).with_ceiling(1));
    let cluster = Cluster::join(dev("b").seed(a.cluster_address()))
        .await
        .unwrap();
    let b = Served::of(cluster, RedisConfig::default(), config).await;
    b.store.ready().await.unwrap();
    let (mut client, mut subscriber) = (a.connect(), b.connect());
    assert_eq!(
        subscriber.ask("CONFIG SET notify-keyspace-events KA"),
        "+OK"
    );
    subscriber.ask("SUBSCRIBE __keyspace@0__:k");
    let commands = [
        ("SET k 1", "set"),
        ("DEL k", "del"),
        ("SET k 1 EX 9000", "set"),
        ("PEXPIRE k 200", "expired"),
    ];
    let mut previous = String::new();
    for (command, event) in commands {
        // Let b run its memory policy since the last change.
        assert_eq!(client.ask("WAIT 1 10000"), ":1");
        tokio::time::sleep(Duration::from_millis(1100)).await;
        client.ask(command);
        let mut replies = std::iter::repeat_with(|| subscriber.reply());
        previous = replies.find(|reply| *reply != previous).unwrap();
        assert!(previous.ends_with(&format!("\"{event}\"]")), "{previous}");
    }
}
