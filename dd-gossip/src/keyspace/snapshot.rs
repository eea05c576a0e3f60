//! Point-in-time snapshots of a key space.

use std::sync::{Arc, OnceLock};

use crdt_core::kernel::DotStore;

use crate::keyspace::live_events::{LiveEvents, LiveEventsBuilder};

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

    /// Runs one step of building the index of live events, and returns it once it is complete.
    pub(crate) fn poll_live(&self, builder: &mut LiveEventsBuilder) -> Option<&LiveEvents> {
        let index = builder.step(&self.store)?;
        Some(self.live.get_or_init(|| index))
    }

    /// Returns the index of live events. Builds it if necessary, in O(n).
    pub(crate) fn live(&self) -> &LiveEvents {
        self.live.get_or_init(|| LiveEvents::of(&self.store))
    }
}
