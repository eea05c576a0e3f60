//! Prefix subscriptions that deliver batches, each from one snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use dd_extension::types::PnCounter;
use dd_extension::{Keys, MAX_PENDING_KEYS, OwnedKeys, Store, SubscriptionAll};
use tokio::time::{sleep, timeout};

use crate::node::{Node, soon};

const ACCOUNTS: Keys<PnCounter> = Keys::with_prefix("account/");
const SECOND: Duration = Duration::from_secs(1);

fn add(store: &Store, account: impl ToString, amount: i64) {
    store
        .update(&ACCOUNTS.key(account.to_string()), |it| it.add(amount))
        .unwrap();
}

fn transfer(store: &Store, from: usize, to: usize) {
    let [from, to] = [from, to].map(|account| ACCOUNTS.key(account.to_string()));
    store
        .update_together(|tx| {
            tx.edit(&from).add(-1);
            tx.edit(&to).add(1);
        })
        .unwrap();
}

/// Returns the new balances in the next batch.
async fn balances(accounts: &mut SubscriptionAll<PnCounter>) -> Vec<i128> {
    let batch = soon(accounts.next_batch()).await.unwrap();
    batch
        .iter()
        .map(|(_, change)| change.after().value())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn first_batch_is_the_initial_state_even_if_empty() {
    for count in [0, 1000] {
        let node = Node::alone().await;
        (0..count).for_each(|account| add(&node.store, account, 1));
        let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
        let first = soon(accounts.next_batch()).await.unwrap();
        assert_eq!(first.len(), count);
        assert!(first.is_sorted_by_key(|(key, _)| key.as_str()));
        assert!(first.iter().all(|(_, change)| change.is_initial()));
        assert!(timeout(SECOND, accounts.next_batch()).await.is_err());

        (0..3).for_each(|_| add(&node.store, "new", 1));
        let second = soon(accounts.next_batch()).await.unwrap();
        let changes = second.iter().map(|(_, it)| (it.is_initial(), it.missed()));
        assert_eq!(changes.collect::<Vec<_>>(), [(false, 2)]);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_includes_the_keys_that_are_not_marked_yet() {
    let node = Node::alone().await;
    let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
    assert!(balances(&mut accounts).await.is_empty());
    transfer(&node.store, 0, 1);
    sleep(SECOND).await;
    // The driver does not run between this transfer and the batch.
    transfer(&node.store, 0, 2);
    assert_eq!(balances(&mut accounts).await, [-2, 1, 1]);
    assert!(timeout(SECOND, accounts.next_batch()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn batch_holds_only_the_subscribed_keys() {
    const LOADS: OwnedKeys<PnCounter> = Keys::owned("load/");
    let node = Node::alone().await;
    let mut loads = node.store.subscribe_all(&LOADS.of_all("cpu")).unwrap();
    for round in 1..3 {
        for name in ["cpu", "disk"] {
            sleep(SECOND).await;
            let key = node.store.own(&LOADS, name).unwrap();
            node.store.update(&key, |load| load.add(1)).unwrap();
        }
        add(&node.store, 0, 1);
        assert_eq!(balances(&mut loads).await, [round]);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_completes_what_next_has_begun() {
    let node = Node::alone().await;
    let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
    for round in 1..3 {
        transfer(&node.store, 0, 1);
        let (_, change) = soon(accounts.next()).await.unwrap();
        assert_eq!(change.after().value(), -round);
        assert_eq!(balances(&mut accounts).await, [round]);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_batch_ends_with_the_subscription() {
    let node = Node::alone().await;
    for stops in [false, true] {
        let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
        balances(&mut accounts).await;
        let closer = accounts.closer();
        let task = tokio::spawn(async move { accounts.next_batch().await });
        sleep(SECOND).await;
        match stops {
            true => node.dd.stop().await.unwrap(),
            false => closer.close(),
        }
        assert!(soon(task).await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn view_never_shows_half_a_transaction_of_another_thread() {
    const TRANSFERS: usize = 3000;
    let node = Node::alone().await;
    let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
    let store = node.store.clone();
    let writer = std::thread::spawn(move || {
        for to in 1..=TRANSFERS {
            transfer(&store, 0, to);
        }
    });
    let mut view = BTreeMap::new();
    while view.len() <= TRANSFERS {
        for (key, change) in accounts.next_batch().await.unwrap() {
            view.insert(key.to_string(), change.after().value());
        }
        assert_eq!(view.values().sum::<i128>(), 0);
    }
    writer.join().unwrap();
}

#[tokio::test]
async fn batch_waits_for_a_long_write_without_blocking_its_thread() {
    use dd_extension::UpdateError;
    use dd_extension::by_bytes::WriteOptions;

    let node = Node::alone().await;
    let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
    let mut batch = std::pin::pin!(balances(&mut accounts));
    let options = WriteOptions {
        together: false,
        long: true,
    };
    let written = node.store.by_bytes().write(
        options,
        |w| {
            w.transaction.edit::<PnCounter>(b"account/0").add(7);
            let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
            Ok::<_, UpdateError>(batch.as_mut().poll(cx).is_pending())
        },
        |_| (),
    );
    assert_eq!(written, Ok(true));
    assert_eq!(batch.await, [7]);
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn subscriber_beyond_the_limit_of_marks_gets_one_complete_batch() {
        let node = Node::alone().await;
        add(&node.store, "deleted", 1);
        add(&node.store, "unchanged", 1);
        let mut accounts = node.store.subscribe_all(&ACCOUNTS).unwrap();
        assert_eq!(balances(&mut accounts).await, [1, 1]);
        node.store.delete(&ACCOUNTS.key("deleted")).unwrap();
        sleep(SECOND).await;
        (0..MAX_PENDING_KEYS).for_each(|account| add(&node.store, account, 1));
        sleep(SECOND).await;
        let batch = balances(&mut accounts).await;
        assert_eq!(
            (batch.len(), batch.last()),
            (MAX_PENDING_KEYS + 1, Some(&0))
        );
    }
}
