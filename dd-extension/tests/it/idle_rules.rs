//! Idle timeouts outlive the release that has set them.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Keys, Store, StoreConfig};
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
        json!([{ "prefix": "cart/", "timeout_ms": 30_000.0 }])
    );

    c.expire_idle(&CARTS, None).unwrap();
    assert!(keeps_a_cart(&b).await);
    assert_eq!(rules(), json!([]));
}
