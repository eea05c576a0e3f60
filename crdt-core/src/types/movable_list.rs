//! Lists of CRDTs that can move.
//!
//! Each item is a child that is named after the event that inserted it, and has three children of
//! its own: its first position, a register for a later one, and its value.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;

use dd_crdt_causality::holds;
use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::Reader;
use dd_crdt_kernel::{Cursor, NodeRef, SortedChildren};
use serde::{Serialize, Serializer};

use crate::types::Crdt;
use crate::types::item_id::ItemId;
use crate::types::iter::{children, impl_copy, impl_debug_as_view};
use crate::types::list::position;
use crate::types::register::{LwwRegister, lww_set, payloads};

/// The child with an item's first position. Only the insertion writes it, so the item exists as long
/// as this child does.
const INSERTED: &[u8] = b"i";
/// The last-writer-wins register with the position of an item that has moved.
const MOVED: &[u8] = b"m";
const VALUE: &[u8] = b"v";

/// An ordered list of CRDTs, such as the cards of a board. An item keeps its [`ItemId`] when it
/// moves, and a removed item stays removed.
///
/// If the order does not matter, append and never move. That gives a collection of records in which
/// a concurrent edit does not revive a part of a removed one, as it does in an
/// [`OrMap`](crate::OrMap). For a queue or a log, prefer a [`List`](crate::List), which is smaller.
///
/// An item can't move to another list. For a board, use one list, and keep the column in a field of
/// the item, as the example [`board`](crate#elements-that-move) does.
///
/// # Concurrent cases
///
/// | initial state | A | B | after merging | rather than |
/// | --- | --- | --- | --- | --- |
/// | [x, y] | moves y to the front | edits y | [y, x], with the edit | |
/// | [x, y, z] | moves y to the front at 10:00 | moves y to the end at 10:01 | [x, z, y] | [y, x, z, y] |
/// | [x, y] | removes y | moves or edits y | \[x\] | a part of y |
/// | [x, y] | edits y | edits y | as the item's type merges | |
/// | [] | appends x | appends y | both items | |
///
/// An edit that was concurrent with its item's removal stays hidden in the stored bytes, until a
/// replica that has both inserts, moves or removes an item. A store also waits until it has collected
/// a tombstone that the edit's node has made since.
///
/// # Costs
///
/// Operations on one item are O(log n). For those that take an index, the first one after a load
/// sorts the list, and the order then [stays in memory](crate::limits::MAX_ORDER_BYTES). A view has
/// no access to it, so [`iter`](MovableListView::iter) sorts again: call it once, and not per item.
///
/// A stored item takes about twice the [space](crate::performance) of a `List` element, and 60 bytes
/// more once it has moved.
/// Positions [grow](crate::List#costs) where items keep landing between the two latest ones.
///
/// # Example
///
/// ```
/// use crdt_core::{Causal, LwwRegister, MovableList, ReplicaId, Timestamp};
///
/// let at = Timestamp::from_millis;
/// let mut a = Causal::<MovableList<LwwRegister<String>>>::new(ReplicaId::new(1, 1));
/// let added = a.update_at(at(1), |goals| {
///     goals.extend(["bike", "car"], |goal, title| goal.set(title))
/// })?;
/// let car = added.value[1];
///
/// let mut b = a.fork(ReplicaId::new(2, 1))?;
/// a.update_at(at(2), |goals| goals.move_to(car, 0))?;
/// b.update_at(at(3), |goals| goals.get(car).map(|mut goal| goal.set("van")))?;
/// a.merge(&b)?;
/// let titles = a.view().iter().map(|(_, title)| title.get());
/// assert!(titles.eq(["van", "bike"].map(|title| Ok(Some(title.to_owned())))));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "reorder")]
#[derive(Debug)]
pub struct MovableList<V>(PhantomData<V>);

/// A read-only view of a [`MovableList`].
pub struct MovableListView<'a, V> {
    node: Option<NodeRef<'a>>,
    value: PhantomData<V>,
}

/// A handle for modifying a [`MovableList`] during an update.
pub struct MovableListEdit<'a, V> {
    cursor: Cursor<'a>,
    value: PhantomData<V>,
}

impl<V: Crdt> Crdt for MovableList<V> {
    type View<'a> = MovableListView<'a, V>;
    type Edit<'a> = MovableListEdit<'a, V>;

    fn shape(out: &mut String) {
        out.push_str("movable_list<");
        V::shape(out);
        out.push('>');
    }

    fn view(node: Option<NodeRef<'_>>) -> MovableListView<'_, V> {
        MovableListView {
            node,
            value: PhantomData,
        }
    }

    fn edit(cursor: Cursor<'_>) -> MovableListEdit<'_, V> {
        MovableListEdit {
            cursor,
            value: PhantomData,
        }
    }
}

/// Returns the position of the item `name`, or `None` if it is removed or has yet to be inserted.
fn position_of<'a>(name: &[u8], item: NodeRef<'a>) -> Option<&'a [u8]> {
    ItemId::of_name(name)?;
    let (_, first) = payloads(item.children().get(INSERTED)).next()?;
    let moved = LwwRegister::<Vec<u8>>::view(item.children().get(MOVED)).encoded();
    let moved = moved.and_then(|bytes| Reader::new(bytes).bytes().ok());
    Some(moved.unwrap_or(first))
}

/// Returns the items of the movable list at `node` in order, each with the node of its value.
pub fn movable_items(node: Option<NodeRef<'_>>) -> Vec<(ItemId, Option<NodeRef<'_>>)> {
    let items = children(node).iter();
    let items = items
        .filter_map(|(name, item)| Some((position_of(name, item)?, ItemId::of_name(name)?, item)));
    let mut items = Vec::from_iter(items);
    // Ids sort like their names, so this is also the order that edits see.
    items.sort_unstable_by_key(|(position, id, _)| (*position, *id));
    let items = items.into_iter();
    items
        .map(|(_, id, item)| (id, item.children().get(VALUE)))
        .collect()
}

impl<'a, V: Crdt> MovableListView<'a, V> {
    /// Returns the item `id`, unless it has been removed. O(log n).
    pub fn get(&self, id: ItemId) -> Option<V::View<'a>> {
        let (_, item) = self.find(&id.name())?;
        Some(V::view(item.children().get(VALUE)))
    }

    /// Iterates over the items in order. O(n log n).
    pub fn iter(
        &self,
    ) -> impl DoubleEndedIterator<Item = (ItemId, V::View<'a>)> + ExactSizeIterator + use<'a, V>
    {
        let items = movable_items(self.node).into_iter();
        items.map(|(id, value)| (id, V::view(value)))
    }

    /// Returns the number of items. O(n), unlike [`MovableListEdit::len`].
    pub fn len(&self) -> usize {
        self.positions().count()
    }

    /// Returns `true` if the list has no items.
    pub fn is_empty(&self) -> bool {
        self.positions().next().is_none()
    }

    fn positions(&self) -> impl Iterator<Item = &'a [u8]> {
        let items = children(self.node).iter();
        items.filter_map(|(name, item)| position_of(name, item))
    }

    /// Returns the position and the node of the item `name`.
    fn find(&self, name: &Name) -> Option<(&'a [u8], NodeRef<'a>)> {
        let item = children(self.node).get(name)?;
        Some((position_of(name, item)?, item))
    }
}

impl<V: Crdt> MovableListEdit<'_, V> {
    /// Inserts an empty item at `index`, or at the end if the list is shorter. Returns its id, and
    /// a handle for filling it.
    pub fn insert(&mut self, index: usize) -> (ItemId, V::Edit<'_>) {
        let (left, right) = gap_at(&self.tidy(), index, None);
        let (id, _) = self.insert_between(&left, right.as_deref());
        (id, self.value(id))
    }

    /// Appends an empty item. Returns its id, and a handle for filling it.
    pub fn push_back(&mut self) -> (ItemId, V::Edit<'_>) {
        self.insert(usize::MAX)
    }

    /// Appends an item for each of `values`, which `fill` writes to it. Returns their ids.
    pub fn extend<T>(
        &mut self,
        values: impl IntoIterator<Item = T>,
        mut fill: impl FnMut(&mut V::Edit<'_>, T),
    ) -> Vec<ItemId> {
        let (mut last, _) = gap_at(&self.tidy(), usize::MAX, None);
        let append = |value| {
            let id;
            (id, last) = self.insert_between(&last, None);
            fill(&mut self.value(id), value);
            id
        };
        values.into_iter().map(append).collect()
    }

    /// Returns a handle for modifying the item `id`, unless it has been removed.
    pub fn get(&mut self, id: ItemId) -> Option<V::Edit<'_>> {
        self.view().find(&id.name())?;
        Some(self.value(id))
    }

    /// Returns the id of the item at `index`, or `None` if that is out of bounds.
    pub fn id_at(&mut self, index: usize) -> Option<ItemId> {
        let order = self.cursor.sorted_children(position_of);
        ItemId::of_name(order.get(index)?.1)
    }

    /// Returns the number of items. O(1), once the list has been [sorted](MovableList#costs).
    pub fn len(&mut self) -> usize {
        self.cursor.sorted_children(position_of).len()
    }

    /// Returns `true` if the list has no items.
    pub fn is_empty(&self) -> bool {
        self.view().is_empty()
    }

    /// Moves the item `id` so that it has `index`, or to the end if the list is shorter. Returns
    /// `false` if it has been removed.
    ///
    /// The later of two concurrent moves wins, so this [needs the time](crate#timestamps).
    pub fn move_to(&mut self, id: ItemId, index: usize) -> bool {
        self.cursor.require_time();
        let (order, name) = (self.tidy(), id.name());
        let Some((from, _)) = self.view().find(&name) else {
            return false;
        };
        let (left, right) = gap_at(&order, index, Some(order.index_of(from, &name)));
        let to = position::between(&left, right.as_deref(), self.cursor.next_event());
        let mut item = self.cursor.child(name);
        lww_set::<Vec<u8>, [u8]>(&mut item.child(Name::new(MOVED)), &to);
        true
    }

    /// Removes the item `id` for good. Returns `false` if there is no such item.
    pub fn remove(&mut self, id: ItemId) -> bool {
        self.tidy();
        self.view().find(&id.name()).is_some() && self.cursor.child(id.name()).remove()
    }

    /// Removes all items seen so far with a single event. Returns `true` if there were any.
    pub fn clear(&mut self) -> bool {
        let had_items = !self.is_empty();
        self.cursor.remove();
        self.tidy();
        had_items
    }

    /// Returns a view of the list that includes this update's changes so far.
    pub fn view(&self) -> MovableListView<'_, V> {
        MovableList::view(self.cursor.node())
    }

    fn value(&mut self, id: ItemId) -> V::Edit<'_> {
        V::edit(self.cursor.child(id.name()).into_child(Name::new(VALUE)))
    }

    /// Inserts an item between two positions, and returns its id and its own position.
    fn insert_between(&mut self, left: &[u8], right: Option<&[u8]>) -> (ItemId, Name) {
        let event = self.cursor.next_event();
        let (id, position) = (ItemId(event), position::between(left, right, event));
        let mut item = self.cursor.child(id.name());
        item.child(Name::new(INSERTED)).write_bytes(&position);
        (id, position)
    }

    /// Removes the edits that were concurrent with the removal of their item, and returns the order
    /// of the items. An edit can also arrive ahead of its item's insertion or of its restore from a
    /// backup, and then has to stay.
    fn tidy(&mut self) -> SortedChildren {
        let order = self.cursor.sorted_children(position_of);
        for name in order.without_key() {
            let was_inserted = ItemId::of_name(name).is_some_and(|id| self.cursor.has_seen(id.0));
            let is_leftover = was_inserted && self.cursor.has_causes_of(name);
            if is_leftover || !holds!("early-edit-waits-for-its-item") {
                self.cursor.child(name.clone()).remove();
            }
        }
        order
    }
}

/// Returns the positions before and after `index` in `order`, as if the item at `skipped` were gone.
fn gap_at(order: &SortedChildren, index: usize, skipped: Option<usize>) -> (Name, Option<Name>) {
    let position = |index: usize| {
        let is_behind = skipped.is_some_and(|skipped| index >= skipped);
        Some(order.get(index + usize::from(is_behind))?.0.clone())
    };
    let index = index.min(order.len() - usize::from(skipped.is_some()));
    let left = index.checked_sub(1).and_then(position);
    (left.unwrap_or_else(|| Name::new(&[])), position(index))
}

impl<'a, V: Crdt> fmt::Debug for MovableListView<'a, V>
where
    V::View<'a>: fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = self.iter().map(|(_, value)| value);
        f.debug_list().entries(values).finish()
    }
}

impl_copy!(MovableListView<'_, V>);
impl_debug_as_view!(MovableListEdit<'_, V> where V: Crdt, for<'v> V::View<'v>: fmt::Debug);

/// Compares the values in order, regardless of their ids.
impl<'a, V: Crdt> PartialEq for MovableListView<'a, V>
where
    V::View<'a>: PartialEq,
{
    fn eq(&self, other: &Self) -> bool {
        let values = |list: &Self| list.iter().map(|(_, value)| value);
        values(self).eq(values(other))
    }
}

/// Serializes as a sequence of the values, without their ids.
impl<'a, V: Crdt> Serialize for MovableListView<'a, V>
where
    V::View<'a>: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(|(_, value)| value))
    }
}
