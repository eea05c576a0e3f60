//! Caches, queues and messages that share the memory of one cluster.

use dd_fault_test::{Connection, Scenario, Script, Value};
use dd_store::{MaxMemory, ProblemKind};

use crate::primary::{has_problem, next, try_ask};

const LIMIT: u64 = 2_000_000;

fn with_cache() -> Scenario {
    Scenario::new(3)
        .memory_limit(LIMIT)
        .configure(|config| config.cache = &[(0, "page:")])
}

/// Writes more than [`LIMIT`] under `prefix`, unless the store refuses it.
async fn fill(cluster: &Script, prefix: &str) {
    let value = "x".repeat(10_000);
    for number in 0..250 {
        cluster
            .try_call(0, &format!("SET {prefix}{number} {value}"))
            .await;
    }
    cluster.wait(1).await;
}

async fn subscriber(cluster: &Script, node: usize, command: &str) -> Connection {
    let mut client = cluster.connect_client(node);
    try_ask(&mut client, command)
        .await
        .expect("the node replies");
    cluster.wait(1).await;
    client
}

async fn is_refused(cluster: &Script, command: &str) -> bool {
    matches!(cluster.try_call(0, command).await, Value::Error(it) if it.starts_with("OOM"))
}

#[test]
fn a_full_cache_leaves_messages_their_whole_quota() {
    with_cache().run(async |cluster| {
        let mut remote = subscriber(cluster, 1, "SUBSCRIBE news").await;
        fill(cluster, "page:").await;
        let text = "x".repeat(10_000);
        for _ in 0..16 {
            cluster.call(0, &format!("PUBLISH news {text}")).await;
            assert_eq!(next(&mut remote).await.unwrap().array()[2].text(), text);
        }
    });
}

#[test]
fn a_full_store_only_refuses_a_message_that_somebody_could_miss() {
    with_cache().run(async |cluster| {
        cluster.call(0, "SET lock mine").await;
        fill(cluster, "job:").await;
        assert!(is_refused(cluster, "SET key value").await);
        let mut local = subscriber(cluster, 0, "SUBSCRIBE unlocked").await;
        let unlock = "EVAL redis.call('del','lock')redis.call('publish','unlocked','lock') 0";
        cluster.call(0, unlock).await;
        assert_eq!(next(&mut local).await.unwrap().array()[2].text(), "lock");
        assert_eq!(cluster.call(0, "EXISTS lock").await.item(), 0);
        let info = cluster.call(0, "INFO stats").await;
        assert!(info.text().contains("pubsub_unrelayed_messages:1\r"));

        for (subscribe, publish) in [
            ("SUBSCRIBE news", "PUBLISH news 1"),
            ("PSUBSCRIBE n*", "PUBLISH news 1"),
            ("SSUBSCRIBE news", "SPUBLISH news 1"),
        ] {
            let remote = subscriber(cluster, 1, subscribe).await;
            assert!(is_refused(cluster, publish).await, "{subscribe}");
            drop(remote);
            cluster.wait(1).await;
            assert!(!is_refused(cluster, publish).await, "{subscribe}");
        }

        let _remote = subscriber(cluster, 2, "SUBSCRIBE news").await;
        cluster.isolate(&[2]);
        cluster.wait(20).await;
        assert!(is_refused(cluster, "PUBLISH other 1").await);
        // The others have deleted the counts of node 2, which has to restore them.
        cluster.heal();
        cluster.wait(10).await;
        assert!(is_refused(cluster, "PUBLISH news 1").await);
        assert!(!is_refused(cluster, "PUBLISH other 1").await);
        cluster.call(0, "FLUSHALL").await;
    });
}

#[test]
fn messages_beyond_the_quota_are_reported_before_a_restart_makes_them_fail() {
    with_cache().run(async |cluster| {
        let is_reported =
            async |cluster: &Script| has_problem(cluster, 0, ProblemKind::MessagesUnrelayed).await;
        let publish = format!("PUBLISH news {}", "x".repeat(10_000));
        cluster.call(0, &publish).await;
        assert!(!is_reported(cluster).await);

        // Twice the quota. Some messages fit whenever older ones expire, which must not clear the
        // problem.
        for second in 0..100 {
            for _ in 0..3 {
                cluster.call(0, &publish).await;
            }
            cluster.wait(1).await;
            assert!(second < 10 || is_reported(cluster).await, "{second}");
        }
        for _ in 0..20 {
            cluster.call(0, &publish).await;
        }
        cluster.stop(2).await;
        cluster.wait(1).await;
        assert!(is_refused(cluster, &[&*publish; 20].join("\n")).await);
        cluster.start(2);

        cluster.wait(45).await;
        assert!(is_reported(cluster).await);
        cluster.wait(15).await;
        cluster.call(0, &publish).await;
        assert!(!is_reported(cluster).await);
    });
}

#[test]
fn a_reduced_cache_is_reported_and_regrows_within_seconds() {
    with_cache().run(async |cluster| {
        cluster.stop(0).await;
        cluster.set_max_memory(0, MaxMemory::new(LIMIT).with_ceiling(2 * LIMIT));
        cluster.start(0);
        cluster.until_ready(0).await;
        fill(cluster, "page:").await;
        for (resident, target) in [(82, 50), (60, 90)] {
            cluster.set_resident_bytes(0, 2 * LIMIT / 100 * resident);
            cluster.wait(6).await;
            let info = cluster.call(0, "INFO memory").await;
            let expected = format!("eviction_target:{}\r", LIMIT / 100 * target);
            assert!(info.text().contains(&expected), "{info:?}");
            assert_eq!(
                has_problem(cluster, 0, ProblemKind::CacheReduced).await,
                target < 90
            );
        }
    });
}
