//! Movable lists in the store.

use std::time::Duration;

use dd_extension::types::{ItemId, LwwRegister, MovableList, PnCounter};
use dd_extension::{Key, Store, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::sleep;

const GOALS: Key<MovableList<PnCounter>> = Key::new("goals");

fn append(store: &Store, amounts: &[i64]) -> Vec<ItemId> {
    let appended = store.update(&GOALS, |goals| {
        goals.extend(amounts, |goal, amount| goal.add(*amount))
    });
    appended.unwrap()
}

fn add(store: &Store, id: ItemId, amount: i64) {
    let added = store.update(&GOALS, |goals| goals.get(id).map(|mut it| it.add(amount)));
    assert_eq!(added, Ok(Some(())));
}

fn remove(store: &Store, id: ItemId) {
    assert_eq!(store.update(&GOALS, |it| it.remove(id)), Ok(true));
}

fn amounts(store: &Store) -> Vec<i128> {
    let read = store.read(&GOALS, |it| it.iter().map(|(_, it)| it.value()).collect());
    read.unwrap()
}

async fn until(is_done: impl Fn() -> bool) {
    while !is_done() {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_moves_edits_and_removals_converge() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let [a, b, c] = ["a", "b", "c"].map(|name| cluster.store(name));
    let ids = append(&a, &[1, 2, 3]);
    cluster.converged().await;

    cluster.isolate("b");
    let move_to = |store: &Store, id, index| store.update(&GOALS, |it| it.move_to(id, index));
    assert_eq!(move_to(&a, ids[2], 0), Ok(true));
    remove(&a, ids[0]);
    assert_eq!(move_to(&b, ids[2], 0), Ok(true));
    assert_eq!(move_to(&b, ids[0], 2), Ok(true));
    add(&b, ids[0], 10);
    add(&b, ids[2], 30);
    cluster.heal();
    cluster.converged().await;

    for store in [&a, &b, &c] {
        assert_eq!(amounts(store), [33, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_that_overtakes_the_restore_of_its_item_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup.dd");
    let cluster = TestCluster::realistic(StoreConfig::default());
    let mut cluster = cluster.latency(Duration::from_millis(50)).start().await;
    cluster.converged().await;
    let [a, b, c] = ["a", "b", "c"].map(|name| cluster.store(name));
    let ids = append(&a, &[1, 2]);
    a.backup(&backup).await.unwrap();
    remove(&a, ids[0]);
    cluster.converged().await;

    // New writes can overtake a long sync, whose last part is the restore.
    cluster.isolate("c");
    sleep(Duration::from_secs(15)).await;
    let ballast = |index| Key::<LwwRegister<String>>::of(format!("ballast/{index}"));
    for index in 0..200 {
        a.update(&ballast(index), |it| it.set(&"x".repeat(100_000)))
            .unwrap();
    }
    assert!(a.restore_key(backup, "goals").unwrap());
    until(|| amounts(&b) == [1, 2]).await;
    cluster.heal();
    until(|| c.get(&ballast(0)).unwrap().exists()).await;
    add(&b, ids[0], 10);
    append(&b, &[3]);
    until(|| amounts(&c).contains(&3)).await;
    assert!(!amounts(&c).contains(&11), "the restore is on its way");
    append(&c, &[4]);
    cluster.converged().await;

    assert_eq!(amounts(&c), [11, 2, 3, 4]);
}
