//! Closures that return an error, panic, re-enter the store or run for a long time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use dd_extension::types::{OrSet, PnCounter, PnCounterEdit};
use dd_extension::{Key, Keys, Store, StoreError, TryUpdateError, UpdateError};

use crate::node::{Node, state};

const HITS: Key<PnCounter> = Key::new("hits");
const CART: Key<OrSet<String>> = Key::new("cart");

#[tokio::test(start_paused = true)]
async fn failed_closure_writes_nothing() {
    #[derive(Debug, PartialEq)]
    struct OutOfStock {
        left: i128,
    }
    let node = Node::alone().await;
    let store = &node.store;
    let take = |n: i64| {
        store.try_update(&HITS, |stock| {
            stock.add(-n);
            let left = stock.value();
            if left < 0 {
                Err(OutOfStock { left })
            } else {
                Ok(left)
            }
        })
    };
    store.update(&HITS, |stock| stock.add(3)).unwrap();
    assert_eq!(take(2), Ok(1));
    let before = state(store);
    let gave_up = TryUpdateError::Closure(OutOfStock { left: -1 });
    assert_eq!(take(2), Err(gave_up));
    assert_eq!(state(store), before);
    assert_eq!(store.read(&HITS, |stock| stock.value()), Ok(1));

    // Store errors are distinguishable from the closure's errors.
    let nameless = Key::<PnCounter>::new("");
    let error = store.try_update(&nameless, |n| Ok::<_, OutOfStock>(n.value()));
    let key = StoreError::Update(UpdateError::Key(0));
    assert_eq!(error, Err(TryUpdateError::Store(key)));
}

#[tokio::test(start_paused = true)]
async fn closure_panic_rolls_back_and_leaves_the_store_usable() {
    let node = Node::alone().await;
    let store = &node.store;
    store.update(&CART, |cart| cart.insert("apple")).unwrap();
    let before = state(store);
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        store.update(&CART, |cart| {
            cart.remove("apple");
            cart.insert("pear");
            panic!("deliberate panic in an update");
        })
    }));
    assert!(panicked.is_err());
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        store.read(&CART, |_| panic!("deliberate panic in a read"))
    }));
    assert!(panicked.is_err());

    assert_eq!(state(store), before);
    assert_eq!(store.read(&CART, |cart| cart.contains("apple")), Ok(true));
    assert_eq!(store.update(&CART, |cart| cart.insert("pear")), Ok(true));
    assert_eq!(store.delete(&CART), Ok(true));
}

/// Calls each method of `store` that needs the replica, and one method of `other`.
fn every_call(store: &Store, other: &Store) -> [Result<(), StoreError>; 11] {
    let all = Keys::<PnCounter>::with_prefix("");
    let add = |hits: &mut PnCounterEdit<'_>| hits.add(1);
    let try_add = |hits: &mut PnCounterEdit<'_>| Ok::<_, StoreError>(hits.reset());
    let tried = store
        .try_update(&HITS, try_add)
        .map_err(|error| match error {
            TryUpdateError::Store(error) | TryUpdateError::Closure(error) => error,
        });
    [
        store.update(&HITS, add),
        tried.map(drop),
        store.read(&HITS, |_| ()),
        store.get(&HITS).map(drop),
        store.delete(&HITS).map(drop),
        store.subscribe(&HITS).map(drop),
        store.subscribe_all(&all).map(drop),
        store.keys("", None, 1).map(drop),
        store.shapes("hits").map(drop),
        store.status().map(drop),
        // Calls to another store are rejected too: other code could nest them in the opposite order
        // and deadlock.
        other.update(&HITS, add),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_store_call_inside_of_a_closure_is_an_error() {
    let (node, second) = (Node::alone().await, Node::alone().await);
    let (store, other) = (node.store.clone(), second.store.clone());
    let (done, is_done) = channel();
    // Use a separate thread, so that a deadlock fails the test instead of hanging it.
    let calls = std::thread::spawn(move || {
        let calls = || every_call(&store, &other);
        let refused = |results: [Result<(), StoreError>; 11]| {
            for (n, result) in results.into_iter().enumerate() {
                assert_eq!(result, Err(StoreError::InsideClosure), "call {n}");
            }
        };
        refused(store.update(&CART, |_| calls()).unwrap());
        refused(store.try_update(&CART, |_| Ok::<_, ()>(calls())).unwrap());
        // Calls that don't need the replica work inside a closure.
        let asked = store.update(&CART, |_| (store.node().clone(), store.replica_id()));
        assert_eq!(asked, Ok((store.node().clone(), store.replica_id())));
        // None of the rejected calls had an effect, and all of them work outside a closure.
        assert_eq!(other.read(&HITS, |hits| hits.value()), Ok(0));
        assert!(calls().iter().all(Result::is_ok));
        done.send(()).unwrap();
    });
    let waited = is_done.recv_timeout(Duration::from_secs(60));
    assert_ne!(waited, Err(RecvTimeoutError::Timeout), "a call is blocked");
    calls.join().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_read_holds_no_lock() {
    let node = Node::alone().await;
    let store = &node.store;
    store.update(&HITS, |hits| hits.add(1)).unwrap();
    let read = store.read(&HITS, |hits| {
        // Another thread can write during the read, without changing the value being read.
        std::thread::scope(|scope| {
            let write = scope.spawn(|| store.update(&HITS, |hits| hits.add(1)));
            write.join().unwrap().unwrap();
        });
        hits.value()
    });
    assert_eq!(read, Ok(1));
    assert_eq!(store.read(&HITS, |hits| hits.value()), Ok(2));
}

#[tokio::test(start_paused = true)]
async fn the_store_can_be_called_inside_read_and_wait_for() {
    let (node, other) = (Node::alone().await, Node::alone().await);
    let store = &node.store;
    let calls = || every_call(store, &other.store).map(Result::unwrap);
    store.read(&CART, |_| calls()).unwrap();
    let key = CART;
    let is_wanted = store.wait_for(&key, |cart| {
        calls();
        cart.is_empty()
    });
    is_wanted.await.unwrap();

    // An update inside a read still rejects calls from its own closure.
    let nested = store.read(&CART, |_| {
        store.update(&HITS, |_| store.read(&CART, |_| ()))
    });
    assert_eq!(nested, Ok(Ok(Err(StoreError::InsideClosure))));
}
