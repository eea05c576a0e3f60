//! Reads from each node before it is ready, and while it may reset its replica.
//!
//! A node that is loading must refuse every kind of read, and deliver nothing to its subscribers. One
//! that has loaded, or has resumed from a complete directory, must answer.

use std::fmt::Debug;
use std::time::Duration;

use dd_store::types::{Crdt, LwwRegister};
use dd_store::{Cached, Key, Keys, Store, StoreError, Subscription, SubscriptionAll};
use tokio::time::sleep;

use crate::checks::Excuse;
use crate::journal::Journal;
use crate::process::Process;
use crate::world::World;

type Marker = LwwRegister<bool>;

const MARKERS: Keys<Marker> = Keys::with_prefix("m:marker:");
/// Interval between two rounds of reads, unless a subscription wakes first.
const READ_INTERVAL: Duration = Duration::from_millis(100);
/// Time after which a ready node with a healthy disk has a complete directory.
const COMPLETION_TIME: Duration = Duration::from_secs(3);

const ANSWERED: &str = "a node answered before it had loaded the data";
const REFUSED: &str = "a node with the data failed with NotReady";

pub(crate) const CHECKS: &[&str] = &[ANSWERED, REFUSED];

fn marker() -> Key<Marker> {
    MARKERS.key("first")
}

/// Writes the key that [`Readers`] look for. Nothing deletes it.
pub(crate) fn write_marker(store: &Store) {
    let written = store.update(&marker(), |it| it.set(&true));
    written.expect("the store is ready");
}

fn is_set(marker: <Marker as Crdt>::View<'_>) -> bool {
    matches!(marker.get(), Ok(Some(true)))
}

/// The outcome of one kind of read.
#[derive(Debug)]
pub(crate) struct Answer {
    call: &'static str,
    /// `None` if the call failed with `NotReady`.
    has_marker: Option<bool>,
}

/// What the harness knows about a store at the moment of an [`Answer`].
#[derive(Debug)]
pub(crate) struct Expected {
    pub(crate) may_be_loading: bool,
    /// Whether it has the events that the cluster had before its load began.
    pub(crate) has_data: bool,
    /// Whether the marker is among those.
    pub(crate) needs_marker: bool,
    /// Why that data may be gone from all nodes.
    pub(crate) loss: Option<Excuse>,
}

impl Answer {
    /// Returns `None` if the store has stopped.
    fn new(call: &'static str, outcome: Result<bool, StoreError>) -> Option<Self> {
        let has_marker = match outcome {
            Ok(has_marker) => Some(has_marker),
            Err(StoreError::NotReady) => None,
            Err(StoreError::Stopped) => return None,
            Err(error) => panic!("{call} failed: {error}"),
        };
        Some(Self { call, has_marker })
    }

    pub(crate) fn is_refusal(&self) -> bool {
        self.has_marker.is_none()
    }

    pub(crate) fn check(&self, journal: &Journal, node: impl Debug, expected: &Expected) {
        let example = (node, self.call, self.has_marker, expected);
        let is_complete = |has_marker| expected.has_data && (has_marker || !expected.needs_marker);
        let is_safe = self.has_marker.is_none_or(is_complete);
        journal.expect_unless(expected.loss, is_safe, ANSWERED, &example);
        let is_available = !self.is_refusal() || expected.may_be_loading;
        journal.expect(is_available, REFUSED, &example);
        journal.count("reads refused during a load", self.is_refusal().into());
    }
}

/// Looks for the marker in each way that an application can.
pub(crate) struct Readers<'a> {
    store: &'a Store,
    cached: Cached<bool>,
    changes: Subscription<Marker>,
    batches: SubscriptionAll<Marker>,
    /// Whether the batches so far add up to the marker.
    is_in_batches: bool,
    has_read: bool,
}

impl<'a> Readers<'a> {
    /// Returns `None` if the store has stopped.
    pub(crate) fn new(store: &'a Store) -> Option<Self> {
        let open = || {
            Ok(Self {
                store,
                cached: store.cached(&marker(), is_set)?,
                changes: store.subscribe(&marker())?,
                batches: store.subscribe_all(&MARKERS)?,
                is_in_batches: false,
                has_read: false,
            })
        };
        match open() {
            Ok(readers) => Some(readers),
            Err(StoreError::Stopped) => None,
            Err(error) => panic!("failed to create a handle: {error}"),
        }
    }

    /// Returns the answers of the next round, or `None` if the store has stopped. Only the first round
    /// does not wait.
    pub(crate) async fn next(&mut self) -> Option<Vec<Answer>> {
        let mut outcomes = Vec::new();
        if std::mem::replace(&mut self.has_read, true) {
            tokio::select! {
                biased;
                change = self.changes.next() => {
                    outcomes.push(("a subscription", Ok(is_set(change?.after()))));
                }
                batch = self.batches.next_batch() => {
                    if let Some((_, change)) = batch?.last() {
                        self.is_in_batches = is_set(change.after());
                    }
                    outcomes.push(("a batch", Ok(self.is_in_batches)));
                }
                () = sleep(READ_INTERVAL) => {}
            }
        }
        let listed = self.store.keys_of(&MARKERS, None, 1);
        outcomes.extend([
            ("a read", self.store.read(&marker(), is_set)),
            ("a listing", listed.map(|keys| !keys.is_empty())),
            ("a cached read", self.cached.get().copied()),
        ]);
        (outcomes.into_iter())
            .map(|(call, outcome)| Answer::new(call, outcome))
            .collect()
    }
}

impl World {
    /// Writes the marker on node 0, which must be ready.
    pub(crate) async fn write_marker(&self) {
        let process = self.process(0).expect("the node is running");
        let store = process.store().expect("the node has started");
        process.run(async { write_marker(store) }).await;
        self.marker.set(self.latest_event(0));
    }

    /// Records what the directory of `node` holds for its new `process`. Returns `true` if that must
    /// resume from it without loading.
    pub(crate) fn inspect_directory(&self, node: usize, process: &Process) -> bool {
        let machine = &self.machines[node];
        if machine.disk.files().is_empty() {
            machine.to_load.replace(self.converged.borrow().clone());
        }
        let is_kept = machine.has_data.get() && !self.may_have_departed(node, process);
        machine.is_complete.update(|it| it && is_kept);
        machine.is_complete.get()
    }

    /// Records whether the directory of the running `node` has become complete, or has been emptied.
    pub(crate) fn update_completeness(&self, node: usize) {
        let (machine, since) = (
            &self.machines[node],
            self.now().saturating_sub(COMPLETION_TIME),
        );
        let Some(process) = self.process(node) else {
            return;
        };
        if process.first_replica() != process.store().map(Store::replica_id) {
            machine.is_complete.set(false);
        } else if self.settings.has_directories()
            && process.disturbance(since).is_none()
            && machine.disk_trouble.get().since(since).is_none()
        {
            machine.is_complete.set(true);
        }
    }

    /// Reads from `store` on `node` until it is ready, and has no reason to reset its replica.
    pub(crate) async fn watch_loads(&self, node: usize, store: &Store, has_resumed: bool) {
        let Some(mut readers) = Readers::new(store) else {
            return;
        };
        let (machine, first) = (&self.machines[node], store.replica_id());
        let (mut replica, mut is_loaded) = (first, has_resumed);
        let mut to_load = machine.to_load.borrow().clone();
        while let Some(answers) = readers.next().await {
            let is_stray = self.stray(node).is_some();
            if store.replica_id() != replica {
                (replica, is_loaded) = (store.replica_id(), false);
                to_load = self.converged.borrow().clone();
            } else if is_stray && replica == first {
                // It may create a cluster, or load from another stray.
                machine.to_load.take();
                to_load = Default::default();
            }
            // A script may have given the data up since.
            let (context, converged) = (store.by_bytes().context(), self.converged.borrow());
            let is_needed = |event| to_load.contains(event) && converged.contains(event);
            let expected = Expected {
                may_be_loading: !is_loaded,
                has_data: to_load.is_subset(&context) || converged.is_subset(&context),
                needs_marker: self.marker.get().is_some_and(is_needed),
                loss: None,
            };
            for answer in answers {
                answer.check(self, node, &expected);
                is_loaded |= !answer.is_refusal();
            }
            if store.is_ready() && !is_stray && machine.may_be_sealed.get().is_none() {
                return;
            }
        }
    }
}
