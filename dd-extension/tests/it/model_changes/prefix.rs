//! Registers that move to another prefix, and the backfill that ends the move.

use std::time::Duration;

use dd_extension::types::{LwwRegister, Payload};
use dd_extension::{Consistency, Error, Key, Keys, Store, StoreConfig};
use dd_testkit::TestCluster;
use tokio::time::sleep;

use super::{Release, Row};

const OLD_SCORES: Keys<LwwRegister<u32>> = Keys::with_prefix("points/");
const SCORES: Keys<LwwRegister<i64>> = Keys::with_prefix("score/");

fn score(store: &Store, id: u32) -> Result<Option<i64>, Error> {
    let score = store.update_together(|tx| {
        let old = tx.view(&OLD_SCORES.key(id));
        let new = tx.view(&SCORES.key(id));
        // After concurrent writes, both keys can have a value.
        match old.timestamp() > new.timestamp() {
            true => old.get().map(|score| score.map(i64::from)),
            false => new.get(),
        }
    })?;
    Ok(score?)
}

/// `to_new_key` is false in release 1, which must not make scores that the old type can't hold.
fn set_score(store: &Store, id: u32, score: i64, to_new_key: bool) -> Result<(), Error> {
    let old = OLD_SCORES.key(id);
    let new = SCORES.key(id);
    match u32::try_from(score) {
        Ok(score) if !to_new_key => replace(store, &new, &old, &score),
        _ => replace(store, &old, &new, &score),
    }
}

/// Writes `value` to the key `to`, which takes the place and the deadline of `from`.
fn replace<T, V: Payload>(
    store: &Store,
    from: &Key<T>,
    to: &Key<LwwRegister<V>>,
    value: &V,
) -> Result<(), Error> {
    let deadline = store.deadline(from)?;
    Ok(store.update_together(|tx| {
        tx.edit(to).set(value);
        if tx.delete(from) && deadline.is_some() {
            tx.expire_at(to, deadline);
        }
    })?)
}

fn delete_score(store: &Store, id: u32) -> Result<(), Error> {
    Ok(store.update_together(|tx| {
        tx.delete(&OLD_SCORES.key(id));
        tx.delete(&SCORES.key(id));
    })?)
}

/// Moves the remaining scores. Only run this while no node writes or deletes any.
async fn backfill(store: &Store) -> Result<(), Error> {
    store.refreshed(Consistency::All).await?;
    for (key, _) in store.read_all(&OLD_SCORES)? {
        let id = OLD_SCORES.rest_of(&key).unwrap_or_default();
        let id = id.parse().map_err(Error::other)?;
        store.wait_for_room().await?;
        if let Some(score) = score(store, id)? {
            set_score(store, id, score, true)?;
        }
    }
    store.confirmed_seen(Consistency::All).await?;
    Ok(())
}

fn both_prefixes<const TO_NEW_KEY: bool>() -> Release {
    Release {
        write: |store, id, number| set_score(store, id, number.into(), TO_NEW_KEY),
        read: |store, id| Ok(score(store, id)?.map(|score| score as u32)),
        delete: delete_score,
        add_extra: None,
        has_extra: None,
    }
}

/// Defines a release that knows only `$keys`.
macro_rules! release {
    ($keys:ident: $type:ty) => {
        Release {
            write: |store, id, n| Ok(store.update(&$keys.key(id), |it| it.set(&(n as $type)))?),
            read: |store, id| Ok(store.value(&$keys.key(id))?.map(|score| score as u32)),
            delete: |store, id| Ok(store.delete(&$keys.key(id)).map(drop)?),
            add_extra: None,
            has_extra: None,
        }
    };
}

pub(super) fn rows() -> Vec<Row> {
    const SIGNED: Keys<LwwRegister<i64>> = Keys::with_prefix("points/");
    let steps = vec![
        release!(OLD_SCORES: u32),
        both_prefixes::<false>(),
        both_prefixes::<true>(),
    ];
    vec![
        Row {
            change: "Change a binary payload in another way, as from `u32` to `i64`, from `u8`, or to `Json`",
            careless: Some(release!(SIGNED: i64)),
            steps: steps.clone(),
        },
        Row {
            change: "Rename a prefix",
            careless: Some(release!(SCORES: i64)),
            steps,
        },
    ]
}

/// Returns a cluster with three old scores, in which `c` has missed a change and a delete.
async fn lagging_cluster() -> TestCluster<StoreConfig> {
    let mut cluster = TestCluster::realistic(StoreConfig::default()).start().await;
    cluster.converged().await;
    let a = cluster.store("a");
    (0..3).for_each(|id| set_score(&a, id, 1, false).unwrap());
    sleep(Duration::from_secs(5)).await;
    cluster.isolate("c");
    set_score(&a, 0, 2, true).unwrap();
    delete_score(&a, 1).unwrap();
    a.confirmed(Consistency::majority()).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    cluster
}

fn new_scores(store: &Store) -> [Option<i64>; 3] {
    [0, 1, 2].map(|id| store.value(&SCORES.key(id)).unwrap())
}

#[tokio::test(start_paused = true)]
async fn a_copy_undoes_the_writes_and_deletes_that_it_has_not_seen() {
    let mut cluster = lagging_cluster().await;
    let c = cluster.store("c");
    for id in 0..3 {
        set_score(&c, id, score(&c, id).unwrap().unwrap(), true).unwrap();
    }
    cluster.heal();
    cluster.converged().await;
    assert_eq!(new_scores(&cluster.store("a")), [Some(1); 3]);
}

#[tokio::test(start_paused = true)]
async fn a_backfill_without_writers_loses_nothing_even_on_a_lagging_node() {
    let mut cluster = lagging_cluster().await;
    backfill(&cluster.store("c")).await.unwrap_err();
    cluster.heal();
    backfill(&cluster.store("c")).await.unwrap();
    for store in ["a", "b", "c"].map(|node| cluster.store(node)) {
        assert_eq!(new_scores(&store), [Some(2), None, Some(1)]);
        assert_eq!(store.read_all(&OLD_SCORES).unwrap().count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_score_keeps_its_deadline_through_a_deploy_a_rollback_and_a_backfill() {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let a = cluster.store("a");
    let ttl = Duration::from_secs(10);
    a.update_with_ttl(&OLD_SCORES.key(0), ttl, |it| it.set(&1))
        .unwrap();
    for to_new_key in [false, true, true, false] {
        set_score(&a, 0, 2, to_new_key).unwrap();
    }
    backfill(&a).await.unwrap();
    sleep(ttl / 2).await;
    assert_eq!(score(&a, 0).unwrap(), Some(2));
    sleep(ttl).await;
    assert_eq!(score(&a, 0).unwrap(), None);
}
