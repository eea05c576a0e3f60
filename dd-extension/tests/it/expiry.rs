//! Key expiry through the public API. The exact timing is tested in simulation; most deadlines here
//! are already in the past.

use std::time::{Duration, SystemTime};

use dd_extension::types::{LwwRegister, OrSet, PnCounter};
use dd_extension::{Key, Keys};
use dd_testkit::MemoryNetwork;

use crate::node::{Node, agree, mesh, soon, until, until_real};

const HITS: Key<PnCounter> = Key::new("hits");
const TOKENS: Keys<LwwRegister<String>> = Keys::with_prefix("token/");

#[tokio::test(start_paused = true)]
async fn expired_key_is_hidden_and_then_deleted() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    soon(b.store.ready()).await.unwrap();
    let token = TOKENS.key("ann");
    let past = SystemTime::now() - Duration::from_secs(5);
    let future = SystemTime::now() + Duration::from_secs(3600);
    assert_eq!(
        a.store.expire_at(&token, Some(past)),
        Ok(false),
        "the key does not exist"
    );
    let set = |node: &Node, text: &str| {
        let text = text.to_owned();
        node.store.update(&token, |token| token.set(&text)).unwrap();
    };
    let get = |node: &Node| {
        node.store
            .read(&token, |token| token.get().unwrap())
            .unwrap()
    };
    set(&a, "secret");
    assert_eq!(a.store.expire_at(&token, Some(future)), Ok(true));
    let deadline = a.store.deadline(&token).unwrap().unwrap();
    let late = deadline.duration_since(future).expect("never early");
    assert!(late < Duration::from_millis(1), "{late:?}");
    until(|| {
        get(&b).as_deref() == Some("secret") && b.store.deadline(&token) == Ok(Some(deadline))
    })
    .await;

    assert_eq!(b.store.expire_at(&token, Some(past)), Ok(true));
    assert_eq!(get(&b), None);
    assert!(b.store.get(&token).unwrap().view().is_empty());
    assert_eq!(
        b.store.expire_at(&token, None),
        Ok(false),
        "the key has expired"
    );
    until(|| a.store.keys("", None, 9) == Ok(vec![]) && b.store.keys("", None, 9) == Ok(vec![]))
        .await;
    until(|| agree(&[&a, &b])).await;
    assert_eq!(a.store.deadline(&token), Ok(None));
    // Later writes don't inherit the deadline.
    set(&a, "another");
    until(|| get(&b).as_deref() == Some("another")).await;
    assert_eq!(b.store.deadline(&token), Ok(None));
}

/// Checks expiry against the real clock instead of tokio's paused clock.
#[tokio::test]
async fn key_expires_at_its_deadline() {
    let node = Node::alone().await;
    node.store.update(&HITS, |hits| hits.add(3)).unwrap();
    let soon = SystemTime::now() + Duration::from_millis(200);
    node.store.expire_at(&HITS, Some(soon)).unwrap();
    let hits = node.store.read(&HITS, |hits| hits.value());
    // Deadlines have millisecond resolution.
    let is_due = || SystemTime::now() + Duration::from_millis(1) >= soon;
    assert!(hits == Ok(3) || is_due(), "{hits:?}");
    until_real(|| node.store.read(&HITS, |hits| hits.value()) == Ok(0)).await;
    assert!(is_due());
    // An update starts from an empty value, even if the expired key has not been deleted yet.
    node.store.update(&HITS, |hits| hits.add(4)).unwrap();
    assert_eq!(node.store.read(&HITS, |hits| hits.value()), Ok(4));
    assert_eq!(node.store.deadline(&HITS), Ok(None));
}

#[tokio::test(start_paused = true)]
async fn transaction_sets_a_deadline_and_recreates_the_expired_key() {
    let network = MemoryNetwork::new();
    let [a, b] = mesh(&network, ["a", "b"]).await;
    soon(b.store.ready()).await.unwrap();
    let token = TOKENS.key("ann");
    let get = |node: &Node| {
        node.store
            .read(&token, |token| token.get().unwrap())
            .unwrap()
    };
    let write = |node: &Node, text: &str, end: Option<SystemTime>| {
        node.store.update_together(|tx| {
            let before = tx.read(&token, |token| token.get().unwrap());
            tx.edit(&token).set(text);
            if end.is_some() {
                assert!(tx.expire_at(&token, end));
            }
            before
        })
    };
    let future = SystemTime::now() + Duration::from_secs(3600);
    let past = SystemTime::now() - Duration::from_secs(5);
    assert_eq!(write(&a, "secret", Some(future)), Ok(None));
    until(|| get(&b).as_deref() == Some("secret")).await;
    assert!(b.store.deadline(&token).unwrap().unwrap() >= future);
    assert_eq!(write(&b, "old", Some(past)), Ok(Some("secret".to_owned())));
    assert_eq!(get(&b), None);
    assert_eq!(write(&b, "new", None), Ok(None), "the key had expired");
    assert_eq!(b.store.deadline(&token), Ok(None));
    until(|| agree(&[&a, &b]) && get(&a).as_deref() == Some("new")).await;
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn expire_all_gives_a_ttl_to_the_keys_that_have_none() {
        const COUNT: usize = 1200;
        let network = MemoryNetwork::new();
        let [a, b] = mesh(&network, ["a", "b"]).await;
        let carts: Keys<OrSet<String>> = Keys::with_prefix("cart/");
        let hour = Duration::from_secs(3600);
        for id in 0..COUNT {
            let cart = carts.key(id);
            a.store.update(&cart, |it| it.insert("apple")).unwrap();
        }
        let kept = carts.key("kept");
        a.store
            .update_with_ttl(&kept, 9 * hour, |it| it.insert("pear"))
            .unwrap();
        a.store.update(&HITS, |hits| hits.add(1)).unwrap();
        assert_eq!(a.store.expire_all(&carts, hour), Ok(COUNT));
        tokio::time::sleep(hour / 2).await;
        assert_eq!(b.store.expire_all(&carts, hour), Ok(0));
        assert_eq!(b.store.all_keys("").count(), COUNT + 2);
        tokio::time::sleep(hour / 2 + Duration::from_secs(1)).await;
        for node in [a, b] {
            assert_eq!(node.store.keys("", None, 9).unwrap(), ["cart/kept", "hits"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deadlines_follow_the_paused_test_clock() {
        let hour = Duration::from_secs(3600);
        // Make the test clock differ from the system clock before the stores start.
        tokio::time::sleep(hour).await;
        let network = MemoryNetwork::new();
        let [a, b] = mesh(&network, ["a", "b"]).await;
        soon(b.store.ready()).await.unwrap();
        let sessions: Keys<PnCounter> = Keys::with_prefix("session/");
        let session = sessions.key("ann");
        for key in [&HITS, &session] {
            a.store.update(key, |n| n.add(1)).unwrap();
        }
        a.store.expire_all(&sessions, 2 * hour).unwrap();
        // Use a deadline that, unlike the runtime's timers, is not a whole number of milliseconds.
        let end = a.store.now() + hour + Duration::from_nanos(50_001);
        a.store.expire_at(&HITS, Some(end)).unwrap();
        let has =
            |node: &Node, key: &Key<PnCounter>| node.store.read(key, |n| n.value() == 1).unwrap();
        tokio::time::sleep(hour - Duration::from_secs(1)).await;
        assert!(has(&a, &HITS) && has(&b, &HITS));
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(!has(&a, &HITS) && !has(&b, &HITS));
        assert!(has(&b, &session));
        tokio::time::sleep(hour + Duration::from_secs(20)).await;
        assert!(!has(&a, &session) && !has(&b, &session));
    }
}
