//! Stores that run without the rest of their cluster.

use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Key, StoreConfig};
use tokio::time::sleep;

use crate::machine::simulate;

const HITS: Key<PnCounter> = Key::new("hits");
const MINUTE: Duration = Duration::from_secs(60);

/// Returns a configuration with which an incomplete cluster seals after five minutes.
fn impatient() -> StoreConfig {
    let mut config = StoreConfig::default();
    config.timing.away = 5 * MINUTE;
    config
}

#[test]
fn a_single_node_adds_up_its_wait_for_members_over_restarts() {
    simulate(async |machine| {
        let mut seals = Vec::new();
        for _ in 0..3 {
            let node = machine.start_on_disk("a", &["a"], impatient()).await;
            node.store.update(&HITS, |hits| hits.add(1)).unwrap();
            sleep(5 * MINUTE / 2).await;
            seals.push(node.store.status().unwrap().replica.origins.1);
            node.dd.stop().await.unwrap();
        }
        assert_eq!(seals, [0, 0, 1]);
    });
}
