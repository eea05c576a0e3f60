//! Paginated key listing.

use std::time::Duration;

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{Key, Keys, Store, StoreConfig, StoreError};

use crate::node::{Node, soon};

const USERS: Keys<PnCounter> = Keys::with_prefix("user/");

fn write(store: &Store, name: &str) {
    let key = Key::<PnCounter>::of(name);
    store.update(&key, |n| n.add(1)).unwrap();
}

/// Lists all keys with `prefix`, in pages of `size` keys.
fn by_pages(store: &Store, prefix: &str, size: usize) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    loop {
        let after = all.last().map(String::as_str);
        let page = store.keys(prefix, after, size).unwrap();
        assert!(page.len() <= size);
        let Some(first) = page.first() else {
            return all;
        };
        assert!(
            all.last().is_none_or(|last| last < first),
            "a key was listed twice"
        );
        all.extend(page);
    }
}

#[tokio::test(start_paused = true)]
async fn pages_have_every_key_once_and_in_order() {
    let node = Node::alone().await;
    let store = &node.store;
    assert_eq!(store.keys("", None, 10), Ok(Vec::new()));
    let mut expected = Vec::new();
    for n in (0..100).rev() {
        write(store, USERS.key(n).as_str());
        expected.push(format!("user/{n}"));
    }
    expected.sort();
    // Keys that sort before and after the prefix.
    for other in ["user", "user.", "user0", "\u{10ffff}"] {
        write(store, other);
    }
    for size in [1, 7, 100, 101] {
        assert_eq!(by_pages(store, USERS.prefix(), size), expected);
    }
    assert_eq!(by_pages(store, "", 9).len(), 104);
    assert_eq!(
        store.all_keys("user/").collect::<Result<Vec<_>, _>>(),
        Ok(expected)
    );
    assert_eq!(store.keys("user/99", None, 9).unwrap(), ["user/99"]);
    assert_eq!(store.keys("user/99x", None, 9), Ok(Vec::new()));
    assert_eq!(store.keys("", None, 0), Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn page_can_start_after_a_missing_key() {
    let node = Node::alone().await;
    let store = &node.store;
    for name in ["a/1", "b/1", "b/2", "c/1"] {
        write(store, name);
    }
    let after = |key| store.keys("b/", Some(key), 9).unwrap();
    assert_eq!(after("b/1"), ["b/2"]);
    assert_eq!(after("b/11"), ["b/2"]);
    assert_eq!(after("b/2"), [""; 0]);
    // A cursor before the prefix starts at its first key. A cursor after it returns nothing.
    assert_eq!(after("a/9"), ["b/1", "b/2"]);
    assert_eq!(after("b"), ["b/1", "b/2"]);
    assert_eq!(after("c/1"), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn listing_follows_writes_and_deletes() {
    let node = Node::alone().await;
    let store = &node.store;
    for name in ["b", "d", "f"] {
        write(store, name);
    }
    assert_eq!(store.keys("", None, 2).unwrap(), ["b", "d"]);
    // Between two pages, delete one key and add one key on each side of the cursor.
    for name in ["d", "f"] {
        store.delete(&Key::<PnCounter>::of(name)).unwrap();
    }
    for name in ["c", "e"] {
        write(store, name);
    }
    assert_eq!(store.keys("", Some("d"), 2).unwrap(), ["e"]);
    assert_eq!(by_pages(store, "", 1), ["b", "c", "e"]);
    // A deleted key is listed again after it is rewritten.
    write(store, "d");
    assert_eq!(by_pages(store, "", 1), ["b", "c", "d", "e"]);
}

#[tokio::test(start_paused = true)]
async fn key_exists_while_it_has_any_value() {
    let node = Node::alone().await;
    let store = &node.store;
    let cart = Key::<OrSet<String>>::new("cart");
    store.update(&cart, |cart| cart.insert("apple")).unwrap();
    store.update(&cart, |cart| cart.remove("apple")).unwrap();
    assert_eq!(store.keys("", None, 9), Ok(Vec::new()));
    assert_eq!(store.status().unwrap().replica.keys, 0);
    // Reading does not create a key.
    store.read(&cart, |cart| cart.len()).unwrap();
    assert_eq!(store.keys("", None, 9), Ok(Vec::new()));
}

#[test]
fn prefixes_build_and_parse_keys() {
    let key = USERS.key("ann");
    assert_eq!(key, Key::<PnCounter>::new("user/ann"));
    assert_eq!(USERS.rest_of(&key), Some("ann"));
    assert_eq!(USERS.rest_of(&Key::new("shop/ann")), None);
    let tenant = Keys::<PnCounter>::of(format!("tenant/{}/", 7));
    assert_eq!(tenant.key("hits").to_string(), "tenant/7/hits");
    assert_eq!(format!("{key:?} {USERS:?}"), "Key(user/ann) Keys(user/*)");
}

#[tokio::test(start_paused = true)]
async fn all_keys_spans_several_pages() {
    let node = Node::alone().await;
    let store = &node.store;
    for many in [1000, 2001] {
        for n in 0..many {
            write(store, USERS.key(n).as_str());
        }
        let keys: Vec<Key<PnCounter>> = store.all_keys_of(&USERS).map(Result::unwrap).collect();
        assert_eq!(keys.len(), many);
        assert!(keys.is_sorted_by(|one, next| one.as_str() < next.as_str()));
    }
    node.dd.stop().await.unwrap();
    let mut keys = store.all_keys("");
    assert!(keys.next().is_some_and(|key| key.is_err()) && keys.next().is_none());
}

#[tokio::test(start_paused = true)]
async fn prefix_is_read_from_one_snapshot_and_deleted_in_one_call() {
    let node = Node::alone().await;
    let store = &node.store;
    for n in 0..2500 {
        write(store, USERS.key(n).as_str());
    }
    let other = Key::<OrSet<u64>>::of("user/set");
    store.update(&other, |set| set.insert(&1)).unwrap();
    write(store, "users");
    let all = store.read_all(&USERS).unwrap();
    write(store, "user/0");
    write(store, "user/9999");
    let all: Vec<_> = all.collect();
    assert_eq!(all.len(), 2500, "those of another type have no such value");
    assert!(all.iter().all(|(_, users)| users.view().value() == 1));
    assert!(all.is_sorted_by(|(one, _), (next, _)| one < next));

    assert_eq!(
        store.delete_all(&USERS),
        Ok(2502),
        "keys of every type are deleted"
    );
    assert_eq!(store.delete_all(&USERS), Ok(0));
    assert_eq!(store.keys("", None, 9).unwrap(), ["users"]);
}

#[tokio::test(start_paused = true)]
async fn wait_for_returns_the_matching_value() {
    let node = Node::alone().await;
    let (store, hits) = (node.store.clone(), USERS.key("ann"));
    let waiting = tokio::spawn(async move { store.wait_for(&hits, |n| n.value() >= 3).await });
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert!(!waiting.is_finished());
        write(&node.store, "user/ann");
    }
    assert_eq!(soon(waiting).await.unwrap().unwrap().view().value(), 3);
    let ann = USERS.key("ann");
    let never = node.store.wait_for(&ann, |n| n.value() < 0);
    let stop = async { node.dd.stop().await.unwrap() };
    let (waited, ()) = soon(async { tokio::join!(never, stop) }).await;
    assert_eq!(waited.err(), Some(StoreError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn value_reads_a_register() {
    let node = Node::alone().await;
    let motd = Key::<LwwRegister<String>>::new("motd");
    assert_eq!(node.store.value(&motd), Ok(None));
    node.store.update(&motd, |motd| motd.set("hello")).unwrap();
    assert_eq!(node.store.value(&motd), Ok(Some("hello".to_owned())));
    let wrong = Key::<LwwRegister<(u64, u64)>>::new("motd");
    let error = node.store.value(&wrong).unwrap_err();
    assert!(matches!(error, StoreError::Payload(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn pages_skip_the_expired_keys_that_an_absent_member_keeps() {
    // More than a page visits under the lock.
    const EXPIRED: usize = 2100;
    let mut cluster =
        dd_testkit::TestCluster::with_nodes(StoreConfig::default(), &["a", "b"]).await;
    let a = cluster.store("a");
    let ttl = Duration::from_secs(30);
    for n in 0..EXPIRED {
        a.update_with_ttl(&USERS.key(n), ttl, |n| n.add(1)).unwrap();
    }
    let expected = ["user/", "user/x", "user/y"];
    expected.iter().for_each(|key| write(&a, key));
    cluster.converged().await;
    cluster.crash("b");
    tokio::time::sleep(2 * ttl).await;
    assert_eq!(a.status().unwrap().replica.keys, EXPIRED + 3);
    for size in [1, 2, usize::MAX] {
        assert_eq!(by_pages(&a, "user/", size), expected);
    }

    // The part of a listing that holds the lock gives up instead of walking them all.
    let view = a.by_bytes().view();
    let page = |after, effort| {
        view.values(u64::MAX - 1)
            .page_within(b"user/", after, 1, effort)
    };
    assert_eq!(page(None, 1), Some(vec!["user/".into()]));
    assert_eq!(page(Some(b"user/"), EXPIRED), None);
    assert_eq!(
        page(Some(b"user/"), EXPIRED + 1),
        Some(vec!["user/x".into()])
    );
}
