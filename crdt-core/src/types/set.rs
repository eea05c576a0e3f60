//! Grow-only and add-wins sets. An element is present if there is a live dot at its path.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::marker::PhantomData;
use core::ops::RangeBounds;

use dd_crdt_encoding::{Element, EncodesAs};
use dd_crdt_kernel::{Cursor, NodeRef, Value};
use serde::{Serialize, Serializer};

use crate::types::iter::{
    ChildRange, children, impl_copy, impl_debug_as_view, impl_extend, impl_into_iterator,
};
use crate::types::{Crdt, name_of};

/// A grow-only set. It can only be emptied by removing the key that holds it.
///
/// # Concurrent cases
///
/// | initial state | A | B | after merging |
/// | --- | --- | --- | --- |
/// | {x} | `insert(y)` | `insert(z)` | {x, y, z} |
/// | {x}, under a key | the key is removed | `insert(y)` | {y} |
/// | {x}, under a key | the key is removed | `insert(x)` again | {x} |
/// | {x}, under a key | the key is removed | `ensure(x)`: no event | {} |
///
/// # Costs
///
/// Same as [`OrSet`], which supports all the same operations. Use `GSet` when removing an element
/// would be a bug, to turn it into a compile error.
///
/// # Example
///
/// ```
/// use crdt_core::{Causal, GSet, ReplicaId};
///
/// let mut seen = Causal::<GSet<u64>>::new(ReplicaId::new(1, 1));
/// assert!(seen.update(|s| s.insert(&7))?.value);
/// assert!(!seen.update(|s| s.insert(&7))?.value);
/// let mut other = Causal::<GSet<u64>>::new(ReplicaId::new(2, 1));
/// other.update(|s| s.insert(&3))?; // concurrently
/// seen.merge(&other)?;
/// assert!(seen.view().iter().eq([3, 7]));
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[doc(alias = "grow-only set")]
#[doc(alias = "G-Set")]
#[derive(Debug)]
pub struct GSet<E>(PhantomData<E>);

/// An observed-remove (add-wins) set, in which an insertion survives a concurrent removal.
///
/// Based on Bieniusa et al., *An Optimized Conflict-free Replicated Set* (2012). A removed element
/// leaves only a tombstone, which can be collected once every replica has seen it.
///
/// # Concurrent cases
///
/// | initial state | A | B | after merging | rather than |
/// | --- | --- | --- | --- | --- |
/// | {x} | `remove(x)` | `insert(x)` again | {x} | {} |
/// | {x} | `remove(x)` | `ensure(x)`: already present, so no event | {} | {x} |
/// | {x} | `clear` | `insert(y)` | {y} | {x, y} or {} |
/// | {x} | `remove(x)`, `insert(x)` | `remove(x)` | {x} | {} |
/// | {} | `insert(x)`, `remove(x)` | `insert(x)` | {x} | {} |
///
/// # Costs
///
/// Lookups, insertions and removals are O(log n), and [`len`](SetView::len) is O(1).
/// [`clear`](OrSetEdit::clear) is O(n) and generates one event.
///
/// In memory, an element takes its own bytes plus about 25. On the wire, the overhead is 2 to 3
/// bytes when siblings are encoded in columns, and about 8 bytes otherwise. Removing an element, or
/// inserting one that is already present, leaves a tombstone of about 20 bytes plus the path, until
/// all replicas have seen it.
///
/// # Example
///
/// ```
/// use crdt_core::{Causal, OrSet, ReplicaId};
///
/// let mut a = Causal::<OrSet<String>>::new(ReplicaId::new(1, 1));
/// a.update(|s| s.insert("x"))?;
/// let mut b = a.fork(ReplicaId::new(2, 1))?;
/// a.update(|s| s.remove("x"))?;
/// b.update(|s| s.insert("x"))?; // inserting again generates a new event
/// a.merge(&b)?;
/// assert!(a.view().contains("x"));
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[doc(alias = "observed-remove set")]
#[doc(alias = "add-wins set")]
#[doc(alias = "OR-Set")]
#[doc(alias = "AWSet")]
#[doc(alias = "ORSWOT")]
#[derive(Debug)]
pub struct OrSet<E>(PhantomData<E>);

/// A read-only view of a [`GSet`] or an [`OrSet`].
pub struct SetView<'a, E> {
    node: Option<NodeRef<'a>>,
    element: PhantomData<E>,
}

/// An iterator over the elements of a set, in ascending order.
///
/// It can be [reversed](Iterator::rev). Each step from the back is O(log n).
pub struct SetIter<'a, E> {
    nodes: ChildRange<'a>,
    element: PhantomData<E>,
}

/// A handle for modifying a [`GSet`] during an update.
pub struct GSetEdit<'a, E> {
    pub(super) cursor: Cursor<'a>,
    element: PhantomData<E>,
}

/// A handle for modifying an [`OrSet`] during an update.
pub struct OrSetEdit<'a, E> {
    cursor: Cursor<'a>,
    element: PhantomData<E>,
}

impl<E: Element> Crdt for GSet<E> {
    type View<'a> = SetView<'a, E>;
    type Edit<'a> = GSetEdit<'a, E>;

    fn shape(out: &mut String) {
        out.push_str("g_set<");
        E::shape(out);
        out.push('>');
    }

    fn view(node: Option<NodeRef<'_>>) -> SetView<'_, E> {
        SetView::new(node)
    }

    fn edit(cursor: Cursor<'_>) -> GSetEdit<'_, E> {
        GSetEdit {
            cursor,
            element: PhantomData,
        }
    }
}

impl<E: Element> Crdt for OrSet<E> {
    type View<'a> = SetView<'a, E>;
    type Edit<'a> = OrSetEdit<'a, E>;

    fn shape(out: &mut String) {
        out.push_str("or_set<");
        E::shape(out);
        out.push('>');
    }

    fn view(node: Option<NodeRef<'_>>) -> SetView<'_, E> {
        SetView::new(node)
    }

    fn edit(cursor: Cursor<'_>) -> OrSetEdit<'_, E> {
        OrSetEdit {
            cursor,
            element: PhantomData,
        }
    }
}

impl<'a, E: Element> SetView<'a, E> {
    fn new(node: Option<NodeRef<'a>>) -> Self {
        Self {
            node,
            element: PhantomData,
        }
    }

    /// Returns `true` if the set contains `element`. O(log n), without decoding any elements.
    pub fn contains<Q: EncodesAs<E> + ?Sized>(&self, element: &Q) -> bool {
        element.with_encoded_as(|name| children(self.node).contains(name))
    }

    /// Returns the number of elements. O(1).
    pub fn len(&self) -> usize {
        children(self.node).len()
    }

    /// Returns `true` if the set is empty. O(1).
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the elements in ascending order.
    ///
    /// Skips entries that cannot be decoded. [`malformed`](Self::malformed) counts them.
    pub fn iter(&self) -> SetIter<'a, E> {
        SetIter::over(ChildRange::all(self.node))
    }

    /// Iterates over the elements in `range`, in ascending order.
    ///
    /// Seeking to the start is O(log n). A reversed range yields nothing.
    ///
    /// ```
    /// # use crdt_core::{Causal, OrSet, ReplicaId};
    /// # let mut words = Causal::<OrSet<String>>::new(ReplicaId::new(1, 1));
    /// words.update(|s| for word in ["ash", "beech", "birch", "cedar"] { s.insert(word); })?;
    /// assert!(words.view().range("b".."c").eq(["beech", "birch"]));
    /// # Ok::<(), crdt_core::EditError>(())
    /// ```
    pub fn range<Q: EncodesAs<E> + ?Sized>(&self, range: impl RangeBounds<Q>) -> SetIter<'a, E> {
        SetIter::over(ChildRange::range::<E, Q>(self.node, &range))
    }

    /// Returns the smallest element. O(log n).
    pub fn first(&self) -> Option<E> {
        self.iter().next()
    }

    /// Returns the largest element. O(log n).
    pub fn last(&self) -> Option<E> {
        let (name, _) = children(self.node).last()?;
        E::decode(name).or_else(|| self.iter().next_back())
    }

    /// Iterates over the elements that are in `self` but not in `other`, in ascending order.
    ///
    /// For two snapshots of the same set, this yields the added elements if `other` is the older
    /// one, and the removed elements if it is the newer one. The cost then depends on the number of
    /// changes, not on the size of the set.
    pub fn difference(&self, other: &SetView<'a, E>) -> impl Iterator<Item = E> + use<'a, E> {
        let (here, there) = (children(self.node), children(other.node));
        let gone = |(name, here, there): (_, Option<_>, Option<_>)| {
            (here.is_some() && there.is_none()).then(|| E::decode(name))?
        };
        here.differences(there).filter_map(gone)
    }

    /// Returns the number of entries that cannot be decoded as an `E`. This is 0 unless a faulty
    /// peer wrote to the set. O(n).
    pub fn malformed(&self) -> usize {
        self.len() - self.iter().count()
    }
}

impl<'a, E> SetIter<'a, E> {
    fn over(nodes: ChildRange<'a>) -> Self {
        Self {
            nodes,
            element: PhantomData,
        }
    }
}

impl<E: Element> Iterator for SetIter<'_, E> {
    type Item = E;

    fn next(&mut self) -> Option<E> {
        self.nodes.find_map(|(name, _)| E::decode(name))
    }
}

impl<E: Element> DoubleEndedIterator for SetIter<'_, E> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.nodes
            .by_ref()
            .rev()
            .find_map(|(name, _)| E::decode(name))
    }
}

/// Inserts `element`, and returns `true` if it was new. Always generates an event, so that the
/// element survives a concurrent removal.
fn insert<E: Element, Q: EncodesAs<E> + ?Sized>(cursor: &mut Cursor<'_>, element: &Q) -> bool {
    let mut fresh = false;
    let mut child = cursor.child(name_of::<E, Q>(element));
    child.write_over(|live| {
        fresh = live.is_none();
        Ok(Value::Unit)
    });
    fresh
}

fn ensure<E: Element, Q: EncodesAs<E> + ?Sized>(cursor: &mut Cursor<'_>, element: &Q) -> bool {
    cursor.fill(&name_of::<E, Q>(element))
}

impl<E: Element> GSetEdit<'_, E> {
    /// Inserts `element`, and returns `true` if it was not already present.
    ///
    /// Generates an event either way, so that the element survives a concurrent removal of the key
    /// that holds the set.
    pub fn insert<Q: EncodesAs<E> + ?Sized>(&mut self, element: &Q) -> bool {
        insert::<E, Q>(&mut self.cursor, element)
    }

    /// Inserts `element` if it is absent. Returns `false`, and generates no event, if it was
    /// already present.
    pub fn ensure<Q: EncodesAs<E> + ?Sized>(&mut self, element: &Q) -> bool {
        ensure::<E, Q>(&mut self.cursor, element)
    }

    /// Returns a view of the set that includes this update's changes so far.
    pub fn view(&self) -> SetView<'_, E> {
        SetView::new(self.cursor.node())
    }
}

impl<E: Element> OrSetEdit<'_, E> {
    /// Inserts `element`, and returns `true` if it was not already present.
    ///
    /// Generates an event either way, so that the element survives a concurrent removal. If you
    /// don't need that, [`ensure`](Self::ensure) avoids the cost for elements that are already
    /// present.
    pub fn insert<Q: EncodesAs<E> + ?Sized>(&mut self, element: &Q) -> bool {
        insert::<E, Q>(&mut self.cursor, element)
    }

    /// Inserts `element` if it is absent. Returns `false`, and generates no event, if it was
    /// already present.
    pub fn ensure<Q: EncodesAs<E> + ?Sized>(&mut self, element: &Q) -> bool {
        ensure::<E, Q>(&mut self.cursor, element)
    }

    /// Removes `element`. Returns `false`, and generates no event, if it was absent.
    pub fn remove<Q: EncodesAs<E> + ?Sized>(&mut self, element: &Q) -> bool {
        self.cursor.child(name_of::<E, Q>(element)).remove_leaf()
    }

    /// Removes the elements for which `keep` returns `false`, with one event each. Elements that
    /// cannot be decoded as an `E` are kept, and so are concurrent insertions.
    pub fn retain(&mut self, mut keep: impl FnMut(&E) -> bool) {
        let removed: Vec<E> = self
            .view()
            .iter()
            .filter(|element| !keep(element))
            .collect();
        for element in &removed {
            self.remove(element);
        }
    }

    /// Removes all elements seen so far with a single event. Returns `true` if there were any.
    pub fn clear(&mut self) -> bool {
        self.cursor.remove()
    }

    /// Returns a view of the set that includes this update's changes so far.
    pub fn view(&self) -> SetView<'_, E> {
        SetView::new(self.cursor.node())
    }

    /// Returns `true` if the set contains `element`, including this update's changes. Shorthand for
    /// `view().contains(element)`.
    pub fn contains<Q: EncodesAs<E> + ?Sized>(&self, element: &Q) -> bool {
        self.view().contains(element)
    }
}

impl_copy!(SetView<'_, E>);
impl_extend!(GSetEdit);
impl_extend!(OrSetEdit);
impl_into_iterator!(SetView<'a, E: Element> as SetIter);
impl_debug_as_view!(GSetEdit<'_, E> where E: Element + fmt::Debug);
impl_debug_as_view!(OrSetEdit<'_, E> where E: Element + fmt::Debug);

impl<E: Element + fmt::Debug> fmt::Debug for SetView<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// Compares the elements, regardless of which replicas inserted them.
impl<E: Element> PartialEq for SetView<'_, E> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<E: Element> Eq for SetView<'_, E> {}

impl<E: Element> PartialEq<BTreeSet<E>> for SetView<'_, E> {
    fn eq(&self, other: &BTreeSet<E>) -> bool {
        self.len() == other.len() && self.iter().zip(other).all(|(a, b)| a == *b)
    }
}

/// Serializes as a sequence.
impl<E: Element + Serialize> Serialize for SetView<'_, E> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().collect::<Vec<E>>())
    }
}
