//! Through the Rust API: a subscriber is woken for every change, local or remote, and the changes
//! that it receives add up to the store's content. Batches hold whole transactions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use dd_store::types::{LwwRegister, OrSet, PnCounter};
use dd_store::{Key, Keys, Store, StoreError, Subscription, SubscriptionAll};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::Workload;
use super::deliveries::Deliveries;
use super::payload::{item_of, payload};
use crate::client::{Client, Interrupted, Step};
use crate::process::Process;

const DOCUMENTS: Keys<LwwRegister<String>> = Keys::with_prefix("watched/document/");
/// The items of all documents that were ever written.
const WRITTEN: Key<OrSet<u64>> = Key::new("watched/written");
/// Transfers keep the sum of these at zero.
const ACCOUNTS: Keys<PnCounter> = Keys::with_prefix("watched/account/");
/// Number of different documents. It is small enough that nodes often write the same one.
const DOCUMENT_COUNT: usize = 8;
/// Time in which a subscriber learns of a change on its node.
const WAKE_TIME: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Subscriptions {
    /// The subscriber in the latest process of each node. It outlives a timeout during a pause.
    subscribers: RefCell<BTreeMap<usize, Subscribed>>,
    last_item: Cell<u64>,
    writes: Deliveries,
}

type Subscribed = (Rc<Process>, Rc<Subscriber>);

/// What the subscriptions of one process have delivered.
#[derive(Default)]
struct Subscriber {
    /// The item in each document, and the number of changes to that document.
    documents: RefCell<BTreeMap<String, (Option<u64>, u64)>>,
    written: RefCell<BTreeSet<u64>>,
    /// The keys of changes that did not start from the result of the previous change.
    discontinuities: RefCell<Vec<String>>,
    /// The amounts by which batches have changed the sum of the accounts.
    imbalances: RefCell<Vec<i128>>,
}

fn item_in(document: <LwwRegister<String> as dd_store::types::Crdt>::View<'_>) -> Option<u64> {
    let value = document.get().expect("a document is a string");
    value.as_deref().map(item_of)
}

impl Subscriber {
    fn start(process: &Rc<Process>, store: &Store) -> Result<Rc<Self>, StoreError> {
        let subscriber = Rc::new(Self::default());
        let (documents, written) = (store.subscribe_all(&DOCUMENTS)?, store.subscribe(&WRITTEN)?);
        let accounts = store.subscribe_all(&ACCOUNTS)?;
        let (process, this) = (Rc::clone(process), Rc::clone(&subscriber));
        spawn_local(async move {
            let documents = process.run(this.follow_documents(documents));
            let written = process.run(this.follow_written(written));
            let accounts = process.run(this.follow_accounts(accounts));
            tokio::join!(documents, written, accounts);
        });
        Ok(subscriber)
    }

    async fn follow_documents(&self, mut changes: SubscriptionAll<LwwRegister<String>>) {
        while let Some((key, change)) = changes.next().await {
            let mut documents = self.documents.borrow_mut();
            let (item, count) = documents.entry(key.to_string()).or_default();
            if *item != item_in(change.before()) {
                self.discontinuities.borrow_mut().push(key.to_string());
            }
            (*item, *count) = (item_in(change.after()), *count + 1);
        }
    }

    async fn follow_written(&self, mut changes: Subscription<OrSet<u64>>) {
        while let Some(change) = changes.next().await {
            let mut written = self.written.borrow_mut();
            let is_continuous = change.removed().all(|item| written.remove(&item))
                && change.added().all(|item| written.insert(item));
            if !is_continuous {
                self.discontinuities.borrow_mut().push(WRITTEN.to_string());
            }
        }
    }

    async fn follow_accounts(&self, mut accounts: SubscriptionAll<PnCounter>) {
        while let Some(batch) = accounts.next_batch().await {
            let sum = batch
                .iter()
                .map(|(_, it)| it.after().value() - it.before().value())
                .sum();
            if sum != 0 {
                self.imbalances.borrow_mut().push(sum);
            }
        }
    }

    fn document(&self, key: &Key<LwwRegister<String>>) -> (Option<u64>, u64) {
        let documents = self.documents.borrow();
        documents.get(&key.to_string()).copied().unwrap_or_default()
    }
}

/// Calls `call` in the client's process, which may be stopping.
async fn call<T>(client: &Client, call: impl FnOnce(&Store) -> Result<T, StoreError>) -> Step<T> {
    let outcome = client.with_store(async |store| call(store)).await?;
    outcome.map_err(|error| match error {
        StoreError::Stopped => Interrupted::Disconnected,
        error => Interrupted::Refused(error.to_string()),
    })
}

impl Subscriptions {
    /// Returns the subscriber in the current process of the client's node.
    async fn subscriber(&self, client: &Client) -> Step<Rc<Subscriber>> {
        let process = client.world().process(client.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        if let Some((known, subscriber)) = self.subscribers.borrow().get(&client.node)
            && Rc::ptr_eq(known, &process)
        {
            return Ok(Rc::clone(subscriber));
        }
        let subscriber = call(client, |store| Subscriber::start(&process, store)).await?;
        let entry = (process, Rc::clone(&subscriber));
        self.subscribers.borrow_mut().insert(client.node, entry);
        Ok(subscriber)
    }

    /// Checks that the subscriber has the current value of the document `name`, or soon hears of it.
    async fn compare(&self, client: &Client, name: usize) -> Step {
        let (key, start) = (DOCUMENTS.key(name.to_string()), client.world().now());
        let subscriber = self.subscriber(client).await?;
        let stored = call(client, |store| store.read(&key, item_in)).await?;
        let before = subscriber.document(&key);
        sleep(WAKE_TIME).await;
        let is_current = before.0 == stored
            || subscriber.document(&key) != before
            // The change was undone before the subscriber was woken.
            || call(client, |store| store.read(&key, item_in)).await? == before.0;
        let excuse = client.world().disturbance(client.node, start);
        let example = (name, before, stored);
        client.expect_unless(excuse, is_current, "a change was not delivered", example);
        client.expect_none(
            "a change has the wrong old value",
            subscriber.discontinuities.take(),
        );
        client.expect_none(
            "half a transaction in a batch",
            subscriber.imbalances.take(),
        );

        for write in self.writes.take_due(client) {
            let has_arrived = subscriber.written.borrow().contains(&write.item);
            let excuse = write.excuse(client, client.node);
            client.expect_unless(excuse, has_arrived, "a write did not arrive", write);
        }
        Ok(())
    }
}

impl Workload for Subscriptions {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a change has the wrong old value",
        "a change was not delivered",
        "a write did not arrive",
        "half a transaction in a batch",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let name = client.rng.below(DOCUMENT_COUNT);
        let key = DOCUMENTS.key(name.to_string());
        if client.rng.chance(15) {
            call(client, |store| store.delete(&key)).await?;
        } else if client.rng.chance(40) {
            self.last_item.update(|item| item + 1);
            let (item, start) = (self.last_item.get(), client.world().now());
            let write = |store: &Store| {
                store.update(&key, |document| document.set(payload(item).as_str()))?;
                store.update_together(|tx| {
                    tx.edit(&ACCOUNTS.key("bank")).add(-1);
                    tx.edit(&ACCOUNTS.key(name.to_string())).add(1);
                })?;
                store.update(&WRITTEN, |written| written.insert(&item))
            };
            call(client, write).await?;
            self.writes.record(client, item, start);
        }
        self.compare(client, name).await
    }

    async fn observe(&self, client: &mut Client, (): &mut ()) -> Step {
        let name = client.rng.below(DOCUMENT_COUNT);
        self.compare(client, name).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        for name in 0..DOCUMENT_COUNT {
            self.compare(client, name).await?;
        }
        Ok(())
    }
}
