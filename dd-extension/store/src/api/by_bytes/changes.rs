//! Finding out which keys have changed.

use std::collections::BTreeSet;
use std::fmt;
use std::future::poll_fn;
use std::ops::Bound;
use std::sync::Arc;
use std::task::Poll;

use crdt_core::{Context, Name};
use dd_gossip::{Changed, Replica};

use super::ByteStore;
use crate::api::Store;
use crate::state::subscribers::DirtyKeys;

/// Changed keys.
impl ByteStore {
    /// Watches for future changes to keys that start with `prefix`.
    pub fn changes(&self, prefix: &[u8]) -> KeyChanges {
        let prefix = Name::new(prefix);
        KeyChanges {
            store: self.0.clone(),
            dirty: self.0.inner.subscribers.add_to_prefix(prefix.clone()),
            prefix: Some(prefix),
        }
    }

    /// Creates a watcher to which keys are [added](KeyChanges::add) individually.
    pub fn changes_of_some(&self) -> KeyChanges {
        KeyChanges {
            store: self.0.clone(),
            dirty: Arc::default(),
            prefix: None,
        }
    }

    /// Returns the causal context: the set of events that this node has seen.
    pub fn context(&self) -> Context {
        self.0.inner.read_or_stale(
            |replica| replica.context().clone(),
            |view| view.context().clone(),
        )
    }

    /// Returns the number of the last event that this process has created for the application, or 0.
    /// A stop doesn't wait for later events, which are the store's own.
    pub async fn last_write(&self) -> u64 {
        self.0.inner.replica.read(Replica::last_write).await
    }

    /// Returns the keys starting with `prefix` that have changed since the causal context `since`.
    ///
    /// Returns `None` if those keys cannot be determined, because `since` predates a delete whose
    /// tombstone has been garbage-collected or does not identify a key.
    pub fn changed_since(&self, since: &Context, prefix: &Name) -> Option<BTreeSet<Name>> {
        let state = self.0.inner.replica.blocking_read().state();
        if state.is_behind_floor(since) {
            return None;
        }
        let (mut changed, mut all, mut looks) = (BTreeSet::new(), false, usize::MAX);
        let from = Bound::Included(std::slice::from_ref(prefix));
        state.for_each_missing(
            since,
            ..,
            from,
            &mut looks,
            &mut |path, _| match path.first() {
                Some(key) if key.starts_with(prefix) => _ = changed.insert(key.clone()),
                Some(_) => {}
                None => all = true,
            },
        );
        (!all).then_some(changed)
    }

    /// Returns the keys starting with `prefix` that have expired but are not deleted yet, for
    /// example because a member is down. They read as empty, but
    /// [`changed_since`](Self::changed_since) doesn't report their expiry.
    pub fn ended_keys(&self, prefix: &Name) -> Vec<Name> {
        let replica = self.0.inner.replica.blocking_read();
        let ended = replica.ended_keys().filter(|key| key.starts_with(prefix));
        ended.cloned().collect()
    }

    /// Returns the owned keys that start with `prefix`, including hidden ones. Nodes hide and show
    /// them without an event. This is internal and has no stable API.
    #[doc(hidden)]
    pub fn owned_keys(&self, prefix: &Name) -> Vec<Name> {
        let families: Vec<Name> = self
            .0
            .inner
            .replica
            .blocking_read()
            .owned_prefixes()
            .cloned()
            .collect();
        let view = self.view();
        families
            .iter()
            .filter(|family| family.starts_with(prefix) || prefix.starts_with(family))
            .flat_map(|family| view.values(0).stored_keys(family.max(prefix)))
            .map(Name::new)
            .collect()
    }
}

/// A watcher that accumulates changed keys until they are taken.
pub struct KeyChanges {
    store: Store,
    pub(super) dirty: Arc<DirtyKeys>,
    /// `None` if keys are added individually.
    prefix: Option<Name>,
}

// Omits the changed keys, which may be session tokens.
impl fmt::Debug for KeyChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyChanges")
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}

impl KeyChanges {
    /// Waits until there are changes to [take](Self::take). Returns false if the store is stopped.
    pub async fn wait(&self) -> bool {
        poll_fn(|cx| match self.dirty.poll_notified(cx) {
            // Also check whether the store has stopped, because `take` may have consumed that
            // notification.
            Poll::Pending if !self.store.inner.is_stopped() => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
        !self.store.inner.is_stopped()
    }

    /// Takes the accumulated changes, with the number of times that each key changed.
    pub fn take(&self) -> Changed {
        self.dirty.take()
    }

    /// Starts watching `key`. Don't add the same key twice.
    pub fn add(&self, key: &[u8]) {
        let dirty = Arc::clone(&self.dirty);
        self.store
            .inner
            .subscribers
            .register_key(Name::new(key), dirty);
    }

    /// Stops watching a `key` that was [added](Self::add).
    pub fn remove(&self, key: &[u8]) {
        self.store
            .inner
            .subscribers
            .remove_from_key(key, &self.dirty);
    }
}

impl Drop for KeyChanges {
    fn drop(&mut self) {
        if let Some(prefix) = &self.prefix {
            let subscribers = &self.store.inner.subscribers;
            subscribers.remove_from_prefix(prefix, &self.dirty);
        }
    }
}
