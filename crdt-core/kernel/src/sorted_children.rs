//! Sorts the children of a node by a key that is stored inside each of them.
//!
//! Sorting for every edit would make filling a list quadratic, so a store caches the order of the
//! large nodes that it has edited. The cache is never stored or sent. Each entry keeps a snapshot of
//! its node, and catches up by comparing that with the current one. No change to the tree therefore
//! has to invalidate it, and it is also right for any other store.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dd_crdt_causality::{CowMap, Group, Measure, holds};
use dd_crdt_encoding::{Name, Path};

use crate::tree::node::{Node, NodeRef};

/// Maximum memory in bytes for the order of a value's or a store's movable lists. That is enough for
/// about 100 000 small items.
///
/// Beyond it, only the list that was edited last keeps its order, and the next edit of another one
/// sorts that again. Lists of a few dozen items need none.
pub const MAX_ORDER_BYTES: usize = 32 * 1024 * 1024;
/// Typical heap size in bytes of one child in a [`SortedChildren`].
const BYTES_PER_CHILD: usize = 192;

/// Returns the key of a child, or `None` if it has no place in the order.
pub type SortKey = for<'a> fn(&[u8], NodeRef<'a>) -> Option<&'a [u8]>;

/// The children of a node, in the order of their keys and then of their names. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct SortedChildren {
    sorted: CowMap<(Name, Name), (), Count>,
    without_key: CowMap<Name, ()>,
}

#[derive(Clone, Copy, Default)]
struct Count(usize);

/// The order of the nodes that a store has edited. Cloning is O(1).
#[derive(Clone, Debug, Default)]
pub struct OrderCache(Option<Arc<Entries>>);

#[derive(Clone, Debug, Default)]
struct Entries {
    by_path: CowMap<Path, Entry>,
    heap_bytes: usize,
}

#[derive(Clone, Debug)]
struct Entry {
    node: Node,
    children: SortedChildren,
}

impl SortedChildren {
    fn of(node: NodeRef<'_>, key: SortKey) -> Self {
        let (mut sorted, mut without_key) = (Vec::new(), Vec::new());
        for (name, child) in node.children() {
            match key(name, child) {
                Some(key) => sorted.push(((Name::new(key), Name::new(name)), ())),
                None => without_key.push((Name::new(name), ())),
            }
        }
        sorted.sort_unstable();
        Self {
            sorted: CowMap::from_sorted(sorted),
            without_key: CowMap::from_sorted(without_key),
        }
    }

    /// Returns the number of children that have a key.
    pub fn len(&self) -> usize {
        self.sorted.len()
    }

    /// Returns `true` if no child has a key.
    pub fn is_empty(&self) -> bool {
        self.sorted.is_empty()
    }

    /// Returns the key and the name of the child at `index`, in O(log n).
    pub fn get(&self, index: usize) -> Option<(&Name, &Name)> {
        let ((key, name), ..) = self.sorted.first_where(|count| count.0 > index)?;
        Some((key, name))
    }

    /// Returns the index of the child `name`, which has `key`, in O(log n).
    pub fn index_of(&self, key: &[u8], name: &Name) -> usize {
        self.sorted.sum_below(&(Name::new(key), name.clone())).0
    }

    /// Iterates over the names of the children that have no key.
    pub fn without_key(&self) -> impl Iterator<Item = &Name> {
        self.without_key.iter().map(|(name, ())| name)
    }

    /// Turns the order of `before` into that of `after`.
    fn follow(&mut self, before: NodeRef<'_>, after: NodeRef<'_>, key: SortKey) {
        for (name, old, new) in before.children().differences(after.children()) {
            let [old, new] = [old, new].map(|child| child.map(|child| key(name, child)));
            if old == new {
                continue;
            }
            let name = Name::new(name);
            match old {
                Some(Some(key)) => self.sorted.remove(&(Name::new(key), name.clone())),
                Some(None) => self.without_key.remove(&name),
                None => None,
            };
            match new {
                Some(Some(key)) => self.sorted.insert((Name::new(key), name), ()),
                Some(None) => self.without_key.insert(name, ()),
                None => None,
            };
        }
    }
}

impl OrderCache {
    /// Returns the sorted children of `node`, which is at `path`. A path always needs the same `key`.
    pub(crate) fn sort(
        &mut self,
        path: &Path,
        node: Option<NodeRef<'_>>,
        key: SortKey,
    ) -> SortedChildren {
        let cached = self.remove(path);
        let Some(node) = node else {
            return SortedChildren::default();
        };
        if node.is_small() {
            return SortedChildren::of(node, key);
        }
        let children = match cached.filter(|_| holds!("order-is-cached")) {
            Some(mut entry) => {
                entry.children.follow(entry.node.as_ref(), node, key);
                entry.children
            }
            None => SortedChildren::of(node, key),
        };
        let entry = Entry {
            node: node.to_node(),
            children: children.clone(),
        };
        if self.heap_bytes() + entry.heap_bytes() > MAX_ORDER_BYTES {
            self.0 = None;
        }
        let entries = Arc::make_mut(self.0.get_or_insert_default());
        entries.heap_bytes += entry.heap_bytes();
        entries.by_path.insert(path.clone(), entry);
        children
    }

    fn remove(&mut self, path: &Path) -> Option<Entry> {
        let entries = Arc::make_mut(self.0.as_mut()?);
        let entry = entries.by_path.remove(path)?;
        entries.heap_bytes -= entry.heap_bytes();
        Some(entry)
    }

    /// Returns an upper bound of the heap size. The snapshots usually share theirs with the store.
    pub fn heap_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |entries| entries.heap_bytes)
    }
}

impl Entry {
    fn heap_bytes(&self) -> usize {
        let node = self.node.as_ref();
        node.heap_bytes() + BYTES_PER_CHILD * node.children().len()
    }
}

impl Group for Count {
    fn plus(self, other: Self) -> Self {
        Self(self.0 + other.0)
    }

    fn minus(self, other: Self) -> Self {
        Self(self.0 - other.0)
    }
}

impl<K> Measure<K, ()> for Count {
    fn of(_: &K, (): &()) -> Self {
        Self(1)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use core::cell::Cell;

    use dd_crdt_causality::{ReplicaId, Timestamp};

    use super::*;
    use crate::{DotStore, EditError, Limits};

    std::thread_local! {
        static KEYS_READ: Cell<usize> = const { Cell::new(0) };
    }

    #[test]
    fn an_edit_only_reads_the_keys_of_the_children_that_have_changed() {
        const COUNT: usize = 2000;
        let mut store = DotStore::new();
        for number in 0..COUNT {
            let insert = |tx: &mut crate::Transaction<'_>| {
                let mut node = tx.at(&[]);
                node.child(Name::new(&number.to_le_bytes()))
                    .write_bytes(&[0; 100]);
                let sorted = node.sorted_children(|_, _| {
                    KEYS_READ.set(KEYS_READ.get() + 1);
                    Some(&[])
                });
                Ok::<_, EditError>(sorted.len())
            };
            let (id, limits) = (ReplicaId::new(1, 1), Limits::default());
            let sorted = store.transact(id, Timestamp::ZERO, limits, insert);
            assert_eq!(sorted.map(|it| it.value), Ok(number + 1));
        }
        assert!(KEYS_READ.get() < 3 * COUNT, "{}", KEYS_READ.get());
    }

    #[test]
    fn the_cache_stays_within_its_limit() {
        let (mut store, payload) = (DotStore::new(), vec![0; MAX_ORDER_BYTES / 100]);
        for node in 0..12 {
            let fill = |tx: &mut crate::Transaction<'_>| {
                let mut node = tx.at(&[Name::new(&[node])]);
                (0..10).for_each(|child| node.child(Name::new(&[child])).write_bytes(&payload));
                Ok::<_, EditError>(node.sorted_children(|_, _| Some(&[])).len())
            };
            let (id, limits) = (ReplicaId::new(1, 1), Limits::default());
            let sorted = store.transact(id, Timestamp::ZERO, limits, fill);
            assert_eq!(sorted.map(|it| it.value), Ok(10));
            let bytes = store.order_cache().heap_bytes();
            assert!((10 * payload.len()..=MAX_ORDER_BYTES).contains(&bytes));
        }
    }
}
