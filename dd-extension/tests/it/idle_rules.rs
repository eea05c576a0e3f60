//! Idle timeouts in the status. They outlive the release that has set them, but their timers don't.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Keys, ProblemKind, Severity, Store, StoreConfig};
use dd_testkit::TestCluster;
use serde_json::json;
use tokio::time::sleep;

const CARTS: Keys<PnCounter> = Keys::with_prefix("cart/");

async fn keeps_a_cart(store: &Store) -> bool {
    store.update(&CARTS.key(1), |it| it.add(1)).unwrap();
    sleep(Duration::from_secs(60)).await;
    store.get(&CARTS.key(1)).unwrap().exists()
}

#[tokio::test(start_paused = true)]
async fn the_status_lists_a_rule_after_a_rollback_until_it_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::realistic(StoreConfig::default())
        .data(&folder)
        .start()
        .await;
    let timeout = Some(Duration::from_secs(30));
    cluster.store("a").expire_idle(&CARTS, timeout).unwrap();
    cluster.converged().await;
    cluster.restart_together(&["a", "b", "c"]).await;
    cluster.converged().await;
    let [b, c] = ["b", "c"].map(|node| cluster.store(node));
    let rules = || json!(b.status().unwrap())["idle_timeouts"].take();
    assert!(!keeps_a_cart(&b).await);
    assert_eq!(
        rules(),
        json!([{ "prefix": "cart/", "timeout_ms": 30_000.0, "oldest_timer_ms": null }])
    );

    c.expire_idle(&CARTS, None).unwrap();
    assert!(keeps_a_cart(&b).await);
    assert_eq!(rules(), json!([]));
}

#[tokio::test(start_paused = true)]
async fn the_status_has_the_oldest_timer_of_each_prefix() {
    const VIP_CARTS: Keys<PnCounter> = Keys::with_prefix("cart/vip/");
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let a = cluster.store("a");
    let oldest = |store: &Store| {
        let timers = store.status().unwrap().oldest_idle_timers;
        Vec::from_iter(timers.values().map(Duration::as_secs))
    };
    for keys in [&CARTS, &VIP_CARTS] {
        a.expire_idle(keys, Some(Duration::from_secs(600))).unwrap();
    }
    for key in [VIP_CARTS.key(1), CARTS.key(1), CARTS.key(2)] {
        a.update(&key, |it| it.add(1)).unwrap();
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(oldest(&a), [20, 30]);
    a.update(&CARTS.key(1), |it| it.add(1)).unwrap();
    assert_eq!(oldest(&a), [10, 30]);
    let listed = json!(a.status().unwrap())["idle_timeouts"][1].take();
    assert_eq!(listed["oldest_timer_ms"], 30_000.0);

    cluster.stop("a").await;
    cluster.restart("a").await;
    cluster.converged().await;
    let timers = oldest(&cluster.store("a"));
    assert!(matches!(timers[..], [0..10, 0..10]), "{timers:?}");
}

#[tokio::test(start_paused = true)]
async fn a_timeout_of_over_a_day_is_noted_until_the_node_has_run_that_long() {
    const HOUR: Duration = Duration::from_secs(60 * 60);
    let cluster = TestCluster::with_nodes(StoreConfig::default(), &["a"]).await;
    let a = cluster.store("a");
    let note = || {
        let mut problems = a.problems().unwrap().into_iter();
        problems.find(|it| it.kind == ProblemKind::IdleTimeoutExceedsUptime)
    };
    a.expire_idle(&CARTS, Some(24 * HOUR)).unwrap();
    assert!(note().is_none());
    a.expire_idle(&CARTS, Some(25 * HOUR)).unwrap();
    tokio::time::advance(24 * HOUR).await;
    let noted = note().unwrap();
    assert_eq!(noted.severity(), Severity::Note);
    let said = noted.to_string();
    for expected in ["cart/", "25 h", "24 h ago", "TTL"] {
        assert!(said.contains(expected), "{said}");
    }
    tokio::time::advance(HOUR).await;
    assert!(note().is_none());
}
