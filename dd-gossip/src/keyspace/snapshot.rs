//! Point-in-time snapshots of a key space.

use std::sync::{Arc, OnceLock};

use crdt_core::kernel::DotStore;

use crate::keyspace::live_events::LiveEvents;

/// An immutable view of the key space. Taking one is O(1).
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) store: DotStore,
    live: Arc<OnceLock<LiveEvents>>,
}

impl Snapshot {
    pub(crate) fn of(store: DotStore) -> Self {
        let live = Arc::default();
        Self { store, live }
    }

    /// Returns a snapshot that contains only the context and the garbage collection floor.
    pub(crate) fn without_values(&self) -> Self {
        let (context, floor) = (self.store.context().clone(), self.store.floor().clone());
        Self::of(DotStore::with(context, floor))
    }

    /// Returns the index of live events. The first call builds it, in O(n).
    pub(crate) fn live(&self) -> &LiveEvents {
        self.live.get_or_init(|| LiveEvents::of(&self.store))
    }
}
