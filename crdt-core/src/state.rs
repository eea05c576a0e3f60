//! A standalone value without a replica id, which can be copied, sent and merged.

use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use dd_crdt_causality::serde_bytes;
use dd_crdt_kernel::DotStore;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::collection::without_removed_names;
use crate::digest::Digest;
use crate::saved_format::DuplicateReplicaId;
use crate::sync::Peers;
use crate::types::Crdt;
use crate::types::shape::Shape;
use crate::untyped::{NOBODY, Untyped, can_gain};
use crate::{Context, Payload, reused_id, saved_value};

/// The state of a replicated value of type `T`, as a plain value that can be sent and merged.
///
/// [`Causal::state`](crate::Causal::state) returns one, and
/// [`Causal::merge_state`](crate::Causal::merge_state) takes it. A state has no replica id, so copies
/// of it are safe. To edit one, continue it with [`Causal::from_state`](crate::Causal::from_state).
/// Cloning takes O(1).
///
/// Two states are equal if they have seen the same events and hold the same data, which takes O(n) to
/// check. Their bytes can still differ, because replicas collect tombstones independently.
///
/// # Serialization
///
/// A state is written in the format of [`Causal::save`](crate::Causal::save), without sync peers. It
/// has a checksum, and [`Causal::load`](crate::Causal::load) accepts its bytes. In JSON and other
/// human-readable formats, they are a base64 string.
///
/// The bytes have no removed keys or elements, so their reader can't send those removals as deltas.
/// They do include the values that have lost a conflict, the keys of removed counters, and the removed
/// elements of a [`RemoveWinsSet`](crate::RemoveWinsSet). To show a value to someone, serialize its
/// [`view`](Self::view).
///
/// Deserializing has the limits of [`Causal::merge_encoded`](crate::Causal::merge_encoded), so a
/// small input can take a lot of memory. A server for devices that it does not control should use
/// the `Documents` of `dd-extension`.
///
/// # Examples
///
/// ```
/// use crdt_core::{Causal, CausalState, OrSet, ReplicaId};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Profile {
///     name: String,
///     tags: CausalState<OrSet<String>>,
/// }
///
/// let mut ann = Causal::<OrSet<String>>::new(ReplicaId::new(1, 1));
/// ann.update(|tags| tags.insert("rust"))?;
/// let json = serde_json::to_string(&Profile { name: "ann".into(), tags: ann.state() })?;
///
/// let profile: Profile = serde_json::from_str(&json)?;
/// let mut bob = Causal::<OrSet<String>>::new(ReplicaId::new(2, 1));
/// bob.merge_state(&profile.tags)?;
/// assert!(bob.view().contains("rust"));
/// assert_eq!(bob.state(), profile.tags);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct CausalState<T> {
    store: DotStore,
    value: PhantomData<T>,
}

impl<T> CausalState<T> {
    pub(crate) fn new(store: DotStore) -> Self {
        Self {
            store,
            value: PhantomData,
        }
    }

    pub(crate) fn store(&self) -> &DotStore {
        &self.store
    }
}

impl<T: Crdt> CausalState<T> {
    /// Returns a read-only view of the value.
    pub fn view(&self) -> T::View<'_> {
        let root = self.store.root();
        T::view((!root.is_empty()).then(|| root.as_ref()))
    }

    /// Returns the set of events that this state has seen.
    pub fn context(&self) -> &Context {
        self.store.context()
    }

    /// Merges all events of `other` into this state. Merging is commutative, associative and
    /// idempotent.
    ///
    /// It collects no tombstones, so a state that keeps merging others keeps growing. A hub should
    /// be a [`Causal`](crate::Causal) that uses the [sync calls](crate#syncing-replicas).
    ///
    /// # Errors
    ///
    /// Returns [`DuplicateReplicaId`] if it [detects](crate#duplicate-ids) that two replicas wrote
    /// with the same id. The state is left unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<(), DuplicateReplicaId> {
        if let Some(id) = reused_id::find_between(&self.store, &other.store) {
            return Err(DuplicateReplicaId(id));
        }
        if can_gain(&self.store, &other.store) {
            self.store.join(&other.store);
        }
        Ok(())
    }
}

impl<T> Clone for CausalState<T> {
    fn clone(&self) -> Self {
        Self::new(self.store.clone())
    }
}

/// The empty value, which has seen no events.
impl<T> Default for CausalState<T> {
    fn default() -> Self {
        Self::new(DotStore::new())
    }
}

impl<T> PartialEq for CausalState<T> {
    fn eq(&self, other: &Self) -> bool {
        // The data only differs if `forget` has left a replica out.
        let digest = |state: &Self| Digest::default().get(&mut state.store.clone());
        self.store.context() == other.store.context() && digest(self) == digest(other)
    }
}

impl<T> Eq for CausalState<T> {}

impl<T: Crdt> fmt::Debug for CausalState<T>
where
    for<'a> T::View<'a>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CausalState")
            .field("value", &self.view())
            .field("context", self.context())
            .finish()
    }
}

impl<T: Crdt> Serialize for CausalState<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serde_bytes::serialize(&export(&self.store, &Shape::of::<T>()), serializer)
    }
}

impl<T: Crdt> Payload for CausalState<T> {}

/// Encodes `store` for others, without removed keys and elements.
pub(crate) fn export(store: &DotStore, shape: &Shape) -> Vec<u8> {
    let store = without_removed_names(store).unwrap_or_else(|| store.clone());
    saved_value::save(&Untyped::new(store, NOBODY), &Peers::default(), shape)
}

/// Accepts the same bytes as [`Causal::merge_encoded`](crate::Causal::merge_encoded).
impl<'de, T: Crdt> Deserialize<'de> for CausalState<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        serde_bytes::deserialize(deserializer, "state", |bytes| {
            saved_value::load::<T>(bytes, NOBODY, &mut ()).map(|(value, ..)| Self::new(value.store))
        })
    }
}
