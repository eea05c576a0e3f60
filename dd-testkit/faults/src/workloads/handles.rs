//! Through the Rust API: a counter handle loses no increment, and a cached handle always returns
//! what the store holds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dd_store::by_bytes::wall;
use dd_store::types::{Crdt, PnCounter};
use dd_store::{Cached, Consistency, CounterHandle, Key, Store, StoreError};

use super::Workload;
use super::extended_keys::UNCONFIRMED;
use crate::client::{Client, Interrupted, Step};
use crate::history::{History, Write};
use crate::process::Process;
use crate::resp::Value;

/// Number of counters. All except [`KEPT`] and [`DRAINED`] get deadlines.
const COUNTERS: usize = 6;
/// Index of the counter that is never removed.
const KEPT: usize = 0;
/// Index of the counter that node 0 deletes or resets.
const DRAINED: usize = 1;
/// Number of increments in one write. There are several, because only the later ones take the
/// counter handle's fast path.
const INCREMENTS: i64 = 4;

/// A cached handle under test, with the key and function needed to recompute its value from the
/// store.
pub(super) struct Watched<T: Crdt> {
    key: Key<T>,
    summarize: fn(T::View<'_>) -> i128,
    cached: Cached<i128>,
}

impl<T: Crdt> Watched<T> {
    pub(super) fn new(
        store: &Store,
        key: Key<T>,
        summarize: fn(T::View<'_>) -> i128,
    ) -> Result<Self, StoreError> {
        Ok(Self {
            cached: store.cached(&key, summarize)?,
            key,
            summarize,
        })
    }

    /// Returns the handle's value, after comparing it with a snapshot of the store.
    pub(super) fn get(&mut self, client: &Client, store: &Store) -> Result<i128, StoreError> {
        let cached = *self.cached.get()?;
        let snapshot = store.by_bytes().view();
        let key = self.key.as_str().as_bytes();
        let stored = (self.summarize)(snapshot.values(wall()).view::<T>(key));
        let example = (&self.key, cached, stored);
        client.expect(cached == stored, "a cached value is outdated", example);
        client.world().count("cached reads", 1);
        Ok(cached)
    }
}

/// The counter handles and cached handles of each node's latest process, by node index. They are
/// stored outside the clients, so that they are not dropped when a client times out on a paused
/// node.
#[derive(Default)]
pub(super) struct Handles(RefCell<BTreeMap<usize, Rc<Server>>>);

/// The part of the application that runs in one process.
struct Server {
    process: Rc<Process>,
    counters: Vec<CounterHandle>,
    watched: RefCell<Vec<Watched<PnCounter>>>,
}

fn key(counter: usize) -> Key<PnCounter> {
    Key::of(format!("hot:{counter}"))
}

/// Records a write that has just been applied, and returns its index in the history.
fn record(history: &History, node: usize, kind: &'static str, counter: usize, sum: i64) -> usize {
    let (now, mut writes) = (history.world.now(), history.writes.borrow_mut());
    writes.push(Write {
        node,
        kind,
        item: counter as u64,
        during: now..=now,
        reply: Some(Value::Integer(sum)),
        is_replicated: false,
        is_saved: false,
    });
    writes.len() - 1
}

fn increment(handle: &CounterHandle) -> Result<(), StoreError> {
    (0..INCREMENTS).try_for_each(|_| handle.add(1))
}

impl Server {
    fn start(client: &Client, process: Rc<Process>, store: &Store) -> Result<Self, StoreError> {
        let counters = (0..COUNTERS).map(|counter| store.counter(&key(counter)));
        let counters = counters.collect::<Result<Vec<_>, _>>()?;
        let watch = |counter| Watched::new(store, key(counter), |counter| counter.value());
        let watched = (0..COUNTERS).map(watch).collect::<Result<_, _>>()?;

        // Increment once more just before the process stops, so that the handle still has buffered
        // increments.
        let (handle, node) = (counters[KEPT].clone(), client.node);
        let history = Rc::downgrade(&client.history);
        process.before_stop.set(Some(Box::new(move || {
            if let (Some(history), Ok(())) = (history.upgrade(), increment(&handle)) {
                record(&history, node, "add", KEPT, INCREMENTS);
            }
        })));
        Ok(Self {
            process,
            counters,
            watched: RefCell::new(watched),
        })
    }

    fn get(&self, client: &Client, store: &Store, counter: usize) -> Result<i128, StoreError> {
        self.watched.borrow_mut()[counter].get(client, store)
    }

    /// Increments `counter`, and follows up with the operation that `choice` selects.
    async fn write(
        &self,
        client: &Client,
        store: &Store,
        counter: usize,
        choice: usize,
    ) -> Result<(), StoreError> {
        let (history, key) = (&client.history, key(counter));
        let expected = self.get(client, store, counter)? + i128::from(INCREMENTS);
        let added = increment(&self.counters[counter]);
        if counter > DRAINED {
            let (world, is_refused) = (client.world(), added == Err(StoreError::ExpiryUnconfirmed));
            // A deadline from a node that was out of reach can arrive when it has already passed.
            let excuse = (world.lack_of_horizon(client.node, world.now()))
                .or_else(|| world.separation_from_any(client.node, world.now()));
            client.expect_unless(excuse, !is_refused, UNCONFIRMED, &key);
            if is_refused {
                return Ok(());
            }
        }
        added?;
        let index = record(history, client.node, "add", counter, INCREMENTS);
        client.world().count("handle writes", 1);
        match choice {
            0 | 1 if counter == DRAINED && client.node == 0 => {
                match choice {
                    0 => store.delete(&key)?,
                    _ => store.update(&key, |counter| counter.reset())?,
                };
                record(history, client.node, "drain", counter, expected as i64);
                let left = self.get(client, store, counter)?;
                client.expect(left == 0, "an increment outlived its removal", left);
            }
            0..=3 if counter > DRAINED => {
                let ttl = Duration::from_secs([1, 2, 8, 30][choice]);
                store.expire_at(&key, Some(store.now() + ttl))?;
            }
            2 | 3 => {
                let is_confirmed = store.confirmed(Consistency::majority()).await.is_ok();
                history.writes.borrow_mut()[index].is_replicated = is_confirmed;
            }
            4 => {
                let is_saved = store.persisted().await.is_ok();
                history.writes.borrow_mut()[index].is_saved = is_saved;
            }
            5 => {
                let token = store.token()?;
                self.get(client, store, counter)?;
                client.expect(token == store.token()?, "a token lacks an increment", &key);
            }
            6 if counter <= DRAINED => {
                let value = self.get(client, store, counter)?;
                let example = (&key, value, expected);
                client.expect(value == expected, "a read lacks an increment", example);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Handles {
    /// Runs `call` in the current process of the client's node.
    async fn with_server<T>(
        &self,
        client: &Client,
        call: impl AsyncFnOnce(&Store, &Server) -> Result<T, StoreError>,
    ) -> Step<T> {
        let process = client.world().process(client.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        let outcome = client.with_store(async |store| {
            let known = self.0.borrow().get(&client.node).cloned();
            let server = match known.filter(|known| Rc::ptr_eq(&known.process, &process)) {
                Some(server) => server,
                None => Rc::new(Server::start(client, Rc::clone(&process), store)?),
            };
            self.0.borrow_mut().insert(client.node, Rc::clone(&server));
            call(store, &server).await
        });
        outcome.await?.map_err(interruption)
    }
}

/// Converts the error of a store call. `Stopped` counts as a lost connection, and any other error
/// as a refusal.
pub(super) fn interruption(error: StoreError) -> Interrupted {
    match error {
        StoreError::Stopped => Interrupted::Disconnected,
        error => Interrupted::Refused(error.to_string()),
    }
}

impl Workload for Handles {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a cached value is outdated",
        "an increment outlived its removal",
        "a token lacks an increment",
        "a read lacks an increment",
        "counted twice",
        "lost increments",
        UNCONFIRMED,
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        // Rarely write the counters that have deadlines. A write refreshes the cached handle, which
        // would hide that the handle had missed an expiry.
        let counters = match client.rng.chance(15) {
            true => COUNTERS,
            false => DRAINED + 1,
        };
        let (counter, choice) = (client.rng.below(counters), client.rng.below(8));
        let client = &*client;
        self.with_server(client, async |store, server| {
            for counter in 0..COUNTERS {
                server.get(client, store, counter)?;
            }
            server.write(client, store, counter, choice).await
        })
        .await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let (client, history) = (&*client, &client.history);
        for counter in [KEPT, DRAINED] {
            let get = async |store: &Store, server: &Server| server.get(client, store, counter);
            let left = self.with_server(client, get).await? as i64;
            let sum = |writes: Vec<Write>| -> i64 {
                let writes = writes.iter().filter(|write| write.item == counter as u64);
                let replies = writes.filter_map(|write| write.reply.as_ref());
                replies.map(Value::integer).sum()
            };

            let most = sum(history.attempted("add"));
            let total = left + sum(history.always_visible("drain"));
            client.expect(total <= most, "counted twice", (counter, total, most));

            let least = sum(history.durable("add"));
            let total = left + sum(history.attempted("drain"));
            client.expect(total >= least, "lost increments", (counter, total, least));
        }
        Ok(())
    }
}
