//! Changes of a key's CRDT. A collection holds the number as an element. After concurrent writes
//! it has several, of which the greatest is the latest.

use std::collections::BTreeMap;

use dd_extension::types::{OrSet, PnCounterMap};
use dd_extension::{Error, Keys, Store, StoreConfig};
use dd_testkit::TestCluster;

use super::{Release, Row, number};

const OLD_CARTS: Keys<OrSet<String>> = Keys::with_prefix("cart/");
const CARTS: Keys<PnCounterMap<String>> = Keys::with_prefix("cart2/");

fn quantities(store: &Store, id: u32) -> Result<BTreeMap<String, i128>, Error> {
    Ok(store.update_together(|tx| {
        let cart = tx.view(&CARTS.key(id));
        let mut items = BTreeMap::from_iter(cart.iter().map(|(item, n)| (item, n.value())));
        for item in tx.view(&OLD_CARTS.key(id)) {
            *items.entry(item).or_default() += 1;
        }
        items
    })?)
}

/// `to_new_key` is false in release 1, and true in release 2.
fn add(store: &Store, id: u32, item: &str, to_new_key: bool) -> Result<(), Error> {
    if to_new_key {
        store.update(&CARTS.key(id), |cart| cart.entry(item).add(1))?;
    } else {
        store.update(&OLD_CARTS.key(id), |cart| cart.insert(item))?;
    }
    Ok(())
}

fn remove(store: &Store, id: u32, item: &str) -> Result<(), Error> {
    Ok(store.update_together(|tx| {
        tx.edit(&OLD_CARTS.key(id)).remove(item);
        tx.edit(&CARTS.key(id)).remove(item);
    })?)
}

fn empty_cart(store: &Store, id: u32) -> Result<(), Error> {
    quantities(store, id)?
        .keys()
        .try_for_each(|item| remove(store, id, item))
}

fn both_carts<const TO_NEW_KEY: bool>() -> Release {
    Release {
        write: |store, id, number| {
            empty_cart(store, id)?;
            add(store, id, &number.to_string(), TO_NEW_KEY)
        },
        read: |store, id| {
            let items = quantities(store, id)?;
            assert!(items.values().all(|quantity| *quantity == 1), "{items:?}");
            Ok(items.keys().map(|item| number(item)).max())
        },
        delete: empty_cart,
        add_extra: None,
        has_extra: None,
    }
}

const OLD_BLOCKED: Keys<OrSet<u32>> = Keys::with_prefix("blocked/");
const BLOCKED: Keys<OrSet<u64>> = Keys::with_prefix("blocked2/");

fn unblock_all(store: &Store, id: u32) -> Result<(), Error> {
    Ok(store.update_together(|tx| {
        tx.delete(&OLD_BLOCKED.key(id));
        tx.delete(&BLOCKED.key(id));
    })?)
}

fn both_block_lists<const TO_NEW_KEY: bool>() -> Release {
    Release {
        write: |store, id, number| {
            unblock_all(store, id)?;
            match TO_NEW_KEY {
                true => store.update(&BLOCKED.key(id), |it| it.insert(&u64::from(number)))?,
                false => store.update(&OLD_BLOCKED.key(id), |it| it.insert(&number))?,
            };
            Ok(())
        },
        read: |store, id| {
            let old = store.read(&OLD_BLOCKED.key(id), |it| it.last())?;
            let new = store.read(&BLOCKED.key(id), |it| it.last())?;
            Ok(old.max(new.map(|number| number as u32)))
        },
        delete: unblock_all,
        add_extra: None,
        has_extra: None,
    }
}

/// Defines a release that knows only `$keys`, from the calls that insert and list elements.
macro_rules! release {
    ($keys:expr, |$it:ident, $number:ident| $insert:expr, $list:ident) => {
        Release {
            write: |store, id, $number| {
                Ok(store.update(&$keys.key(id), |$it| {
                    $it.clear();
                    $insert;
                })?)
            },
            read: |store, id| {
                let value = store.get(&$keys.key(id))?;
                Ok(value.view().$list().map(|it| number(&it.to_string())).max())
            },
            delete: |store, id| Ok(store.delete(&$keys.key(id)).map(drop)?),
            add_extra: None,
            has_extra: None,
        }
    };
}

pub(super) fn rows() -> Vec<Row> {
    const WIDENED: Keys<OrSet<u64>> = Keys::with_prefix("blocked/");
    const COUNTED: Keys<PnCounterMap<String>> = Keys::with_prefix("cart/");
    vec![
        Row {
            change: "Widen a set element or map key, as from `OrSet<u32>` to `OrSet<u64>`",
            careless: Some(release!(WIDENED, |it, n| it.insert(&u64::from(n)), iter)),
            steps: vec![
                release!(OLD_BLOCKED, |it, n| it.insert(&n), iter),
                both_block_lists::<false>(),
                both_block_lists::<true>(),
            ],
        },
        Row {
            change: "Change a key's CRDT, as from a set to a map",
            careless: Some(release!(
                COUNTED,
                |it, n| it.entry(&n.to_string()).add(1),
                keys
            )),
            steps: vec![
                release!(OLD_CARTS, |it, n| it.insert(&n.to_string()), iter),
                both_carts::<false>(),
                both_carts::<true>(),
            ],
        },
    ]
}

#[tokio::test(start_paused = true)]
async fn a_cart_has_the_concurrent_changes_of_both_releases() {
    let mut cluster = TestCluster::start(StoreConfig::default()).await;
    let [a, c] = ["a", "c"].map(|node| cluster.store(node));
    add(&a, 0, "apple", false).unwrap();
    add(&c, 0, "pear", true).unwrap();
    cluster.converged().await;
    cluster.isolate("c");
    for (store, is_new, removed, added) in
        [(&a, false, "pear", "kiwi"), (&c, true, "apple", "plum")]
    {
        remove(store, 0, removed).unwrap();
        add(store, 0, added, is_new).unwrap();
        add(store, 0, "fig", is_new).unwrap();
    }
    cluster.heal();
    cluster.converged().await;
    let expected = [("fig", 2), ("kiwi", 1), ("plum", 1)].map(|(item, n)| (item.to_owned(), n));
    assert_eq!(quantities(&a, 0).unwrap(), BTreeMap::from(expected));
}
