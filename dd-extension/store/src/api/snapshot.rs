//! Owned snapshots of a value, and the changes between two snapshots.

use std::fmt;
use std::marker::PhantomData;

use crdt_core::kernel::{NodeCopy, NodeRef};
use crdt_core::{
    Crdt, Element, GSet, List, LwwMap, LwwRegisterView, OrMap, OrSet, Payload, PayloadError,
};
use serde::{Serialize, Serializer};

/// A point-in-time copy of a value.
///
/// Taking a snapshot is O(1), and holding one blocks no other caller. Data that the store has since
/// replaced stays in memory until the snapshot is dropped.
pub struct Snapshot<T> {
    node: Option<NodeCopy>,
    value: PhantomData<fn() -> T>,
}

impl<T: Crdt> Snapshot<T> {
    pub(crate) fn new(node: Option<NodeCopy>) -> Self {
        Self {
            node,
            value: PhantomData,
        }
    }

    /// Returns a view of the value.
    pub fn view(&self) -> T::View<'_> {
        T::view(self.node())
    }

    /// Returns true if the key held a value of this type.
    pub fn exists(&self) -> bool {
        self.node.is_some()
    }

    pub(crate) fn same(&self, other: &Self) -> bool {
        self.node() == other.node()
    }

    pub(crate) fn node(&self) -> Option<NodeRef<'_>> {
        self.node.as_ref().map(NodeCopy::as_ref)
    }
}

impl<T> Clone for Snapshot<T> {
    fn clone(&self) -> Self {
        Self {
            node: self.node.clone(),
            value: PhantomData,
        }
    }
}

impl<T: Crdt> fmt::Debug for Snapshot<T>
where
    for<'a> T::View<'a>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(f)
    }
}

/// Serializes the [view](Self::view), so a missing key appears as the empty value of its type.
impl<T: Crdt> Serialize for Snapshot<T>
where
    for<'a> T::View<'a>: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.view().serialize(serializer)
    }
}

/// A change delivered to a subscriber, with the old and the new value.
pub struct Change<T> {
    pub(crate) before: Snapshot<T>,
    pub(crate) after: Snapshot<T>,
    pub(crate) missed: u64,
    pub(crate) initial: bool,
}

impl<T: Crdt> Change<T> {
    /// Returns the old value, which is empty for the initial change.
    pub fn before(&self) -> T::View<'_> {
        self.before.view()
    }

    /// Returns the new value.
    pub fn after(&self) -> T::View<'_> {
        self.after.view()
    }

    /// Returns the new value as a snapshot that can be cloned and kept.
    pub fn snapshot(&self) -> &Snapshot<T> {
        &self.after
    }

    /// Returns true if this is the value at the time of subscribing rather than an actual change.
    pub fn is_initial(&self) -> bool {
        self.initial
    }

    /// Returns true if the key no longer holds a value of this type.
    pub fn is_gone(&self) -> bool {
        !self.after.exists()
    }

    /// Returns roughly how many changes were skipped because the subscriber was too slow.
    ///
    /// The delivered value is always the newest. The count can be off by one if a change arrives
    /// while the value is being read, and is 1 if too many keys changed to track them.
    ///
    /// This counts changes applied by this replica, not writes. Each local update is one change,
    /// and so is each batch of remote events. Remote updates that were sent together are therefore
    /// a single change, and none of them counts as missed.
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

impl<E: Element> Change<OrSet<E>> {
    /// Returns the added elements, in order.
    pub fn added(&self) -> impl Iterator<Item = E> + '_ {
        self.after().difference(&self.before())
    }

    /// Returns the removed elements, in order.
    pub fn removed(&self) -> impl Iterator<Item = E> + '_ {
        self.before().difference(&self.after())
    }
}

impl<E: Element> Change<GSet<E>> {
    /// Returns the added elements, in order.
    pub fn added(&self) -> impl Iterator<Item = E> + '_ {
        self.after().difference(&self.before())
    }

    /// Returns the elements that were removed by deleting the key, in order.
    pub fn removed(&self) -> impl Iterator<Item = E> + '_ {
        self.before().difference(&self.after())
    }
}

impl<K: Element, V: Crdt> Change<OrMap<K, V>> {
    /// Returns the added keys, in order.
    pub fn added(&self) -> impl Iterator<Item = K> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(key, _, before)| before.is_none().then_some(key))
    }

    /// Returns the removed keys, in order.
    pub fn removed(&self) -> impl Iterator<Item = K> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(key, after, _)| after.is_none().then_some(key))
    }

    /// Returns `(key, old value, new value)` for each existing key whose value changed, in order.
    ///
    /// ```
    /// use dd_extension::{Change, types::PnCounterMap};
    ///
    /// fn show(change: &Change<PnCounterMap<String>>) {
    ///     for (page, before, after) in change.changed() {
    ///         println!("{page}: {} views more", after.value() - before.value());
    ///     }
    /// }
    /// ```
    pub fn changed<'c>(&'c self) -> impl Iterator<Item = (K, V::View<'c>, V::View<'c>)> + 'c
    where
        V::View<'c>: PartialEq,
    {
        let differences = self.after().differences(&self.before());
        let changed = differences.filter_map(|(key, after, before)| Some((key, before?, after?)));
        changed.filter(|(_, before, after)| before != after)
    }
}

impl<K: Element, V: Payload> Change<LwwMap<K, V>> {
    /// Returns the added keys, in order.
    pub fn added(&self) -> impl Iterator<Item = K> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(key, _, before)| before.is_none().then_some(key))
    }

    /// Returns the removed keys, in order.
    pub fn removed(&self) -> impl Iterator<Item = K> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(key, after, _)| after.is_none().then_some(key))
    }

    /// Returns `(key, old register, new register)` for each existing key whose value changed, in
    /// order. Use [`get`](LwwRegisterView::get) to read a register's value.
    pub fn changed(
        &self,
    ) -> impl Iterator<Item = (K, LwwRegisterView<'_, V>, LwwRegisterView<'_, V>)> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(key, after, before)| Some((key, before?, after?)))
    }
}

impl<V: Payload> Change<List<V>> {
    /// Returns the inserted elements, in order.
    pub fn added(&self) -> impl Iterator<Item = Result<V, PayloadError>> + '_ {
        let differences = self.after().differences(&self.before());
        let added = differences.filter_map(|(after, before)| after.filter(|_| before.is_none()));
        added.filter_map(|element| element.get().transpose())
    }

    /// Returns the removed elements, in order.
    pub fn removed(&self) -> impl Iterator<Item = Result<V, PayloadError>> + '_ {
        let differences = self.after().differences(&self.before());
        let removed = differences.filter_map(|(after, before)| before.filter(|_| after.is_none()));
        removed.filter_map(|element| element.get().transpose())
    }

    /// Returns `(old register, new register)` for each existing element whose value changed, in
    /// order. Use [`get`](LwwRegisterView::get) to read a register's value.
    pub fn changed(
        &self,
    ) -> impl Iterator<Item = (LwwRegisterView<'_, V>, LwwRegisterView<'_, V>)> + '_ {
        let differences = self.after().differences(&self.before());
        differences.filter_map(|(after, before)| Some((before?, after?)))
    }
}

impl<T> Clone for Change<T> {
    fn clone(&self) -> Self {
        Self {
            before: self.before.clone(),
            after: self.after.clone(),
            ..*self
        }
    }
}

impl<T: Crdt> fmt::Debug for Change<T>
where
    for<'a> T::View<'a>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Change")
            .field("before", &self.before)
            .field("after", &self.after)
            .field("missed", &self.missed)
            .finish()
    }
}
