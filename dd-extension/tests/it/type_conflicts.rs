//! The remedy for a key with values of several types.

use std::time::Duration;

use dd_extension::types::{
    Crdt, EwFlag, List, LwwMap, LwwRegister, OrSet, PnCounter, PnCounterMap,
};
use dd_extension::{Key, StoreConfig};
use dd_testkit::TestCluster;

use crate::node::problems_of;

/// Checks that the remedy names `call`, and that it removes only the value of type `Old`.
async fn follow_remedy<Old: Crdt>(
    call: &str,
    fill: fn(&mut Old::Edit<'_>),
    empty: fn(&mut Old::Edit<'_>) -> bool,
) {
    const NEW: Key<PnCounterMap<String>> = Key::new("cart");
    let old = Key::<Old>::new("cart");
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let [a, b] = ["a", "b"].map(|node| cluster.store(node));
    a.update_with_ttl(&old, Duration::from_secs(600), fill)
        .unwrap();
    a.update(&NEW, |cart| cart.entry("fig").add(2)).unwrap();
    cluster.converged().await;
    let remedy = &problems_of(&b, "type_conflict")[0].remedy;
    assert!(remedy.contains(call), "{remedy}");

    assert!(b.update(&old, empty).unwrap());
    cluster.converged().await;
    for store in [a, b] {
        assert_eq!(problems_of(&store, "type_conflict"), [], "{call}");
        assert_eq!(store.read(&NEW, |it| it.get("fig").unwrap().value()), Ok(2));
        assert!(store.deadline(&NEW).unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn the_remedy_removes_only_the_old_type() {
    follow_remedy::<OrSet<u8>>("clear()", |it| _ = it.insert(&1), |it| it.clear()).await;
    follow_remedy::<LwwRegister<u8>>("clear()", |it| it.set(&1), |it| it.clear()).await;
    follow_remedy::<LwwMap<u8, u8>>("clear()", |it| it.insert(&1, &1), |it| it.clear()).await;
    follow_remedy::<List<u8>>("clear()", |it| it.push_back(&1), |it| it.clear()).await;
    follow_remedy::<PnCounter>("reset()", |it| it.add(1), |it| it.reset()).await;
    follow_remedy::<EwFlag>("disable()", |it| it.enable(), |it| it.disable()).await;
}
