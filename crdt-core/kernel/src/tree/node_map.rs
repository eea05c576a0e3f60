//! Copies of many nodes, by name.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::ops::Bound;

use dd_crdt_encoding::Name;

use crate::tree::children::ChildStorage;
use crate::tree::node::NodeRef;
use crate::tree::subtree::Subtree;
use crate::tree::tables::Tables;

/// A sorted map from names to read-only copies of nodes, which takes little memory per node.
///
/// A packed node and its name share one allocation. An out-of-line node shares its blocks with the
/// tree. The copies from one tree also share the latest version of its interning tables. Otherwise
/// each would keep the version that it was copied from, which can be far larger than the node.
#[derive(Debug, Default)]
pub struct NodeMap {
    entries: BTreeSet<Entry>,
    /// The trees from which the entries were copied, by ID. There is usually one.
    trees: BTreeMap<TreeId, Tree>,
}

type TreeId = u32;

#[derive(Debug)]
struct Tree {
    tables: Tables,
    entries: usize,
}

impl NodeMap {
    /// Returns the copy under `name`.
    pub fn get(&self, name: &[u8]) -> Option<NodeRef<'_>> {
        let entry = self.entries.get(name)?;
        Some(entry.node(&self.trees.get(&entry.tree())?.tables))
    }

    /// Stores a copy of `node` under `name`, or removes the entry if `node` is `None`.
    pub fn set(&mut self, name: &[u8], node: Option<NodeRef<'_>>) {
        let old = match node {
            Some(node) => {
                let entry = Entry::new(name, self.add_to_tree(node.tables), node);
                self.entries.replace(entry)
            }
            None => self.entries.take(name),
        };
        if let Some(id) = old.as_ref().map(Entry::tree)
            && let Some(tree) = self.trees.get_mut(&id)
        {
            tree.entries -= 1;
            if tree.entries == 0 {
                self.trees.remove(&id);
            }
        }
    }

    /// Iterates in order over the names that sort after `after`, or over all of them.
    pub fn names_after<'a>(
        &'a self,
        after: Option<&[u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let entries = self.entries.range::<[u8], _>((from, Bound::Unbounded));
        entries.map(Entry::name)
    }

    /// Counts a new entry that needs `tables`, and returns the ID of a tree that has them.
    fn add_to_tree(&mut self, tables: &Tables) -> TreeId {
        for (id, tree) in self.trees.iter_mut().rev() {
            if tables.extends(&tree.tables) {
                tree.tables.follow(tables);
            } else if !tree.tables.extends(tables) {
                continue;
            }
            tree.entries += 1;
            return *id;
        }
        let id = self.trees.last_key_value().map_or(0, |(id, _)| id + 1);
        let tables = tables.clone();
        self.trees.insert(id, Tree { tables, entries: 1 });
        id
    }
}

/// A name and a node. Entries are compared by name.
#[derive(Debug)]
enum Entry {
    /// A [`Header`], followed by the name, the node's events and its children.
    Packed(Box<[u8]>),
    OutOfLine(Box<(Name, TreeId, Subtree)>),
}

struct Header {
    tree: TreeId,
    name_len: u16,
    events_len: u16,
}

impl Header {
    const LEN: usize = 8;

    fn to_bytes(&self) -> [u8; Self::LEN] {
        let [a, b, c, d] = self.tree.to_le_bytes();
        let [e, f] = self.name_len.to_le_bytes();
        let [g, h] = self.events_len.to_le_bytes();
        [a, b, c, d, e, f, g, h]
    }

    fn of(entry: &[u8]) -> Self {
        Self {
            tree: TreeId::from_le_bytes([entry[0], entry[1], entry[2], entry[3]]),
            name_len: u16::from_le_bytes([entry[4], entry[5]]),
            events_len: u16::from_le_bytes([entry[6], entry[7]]),
        }
    }
}

impl Entry {
    fn new(name: &[u8], tree: TreeId, node: NodeRef<'_>) -> Self {
        if let ChildStorage::Packed(below) = node.below
            && let Ok(name_len) = u16::try_from(name.len())
            && let Ok(events_len) = u16::try_from(node.events.len())
        {
            let header = Header {
                tree,
                name_len,
                events_len,
            };
            let parts = [&header.to_bytes(), name, node.events, below];
            return Self::Packed(parts.concat().into());
        }
        Self::OutOfLine(Box::new((Name::new(name), tree, node.to_node().subtree)))
    }

    fn tree(&self) -> TreeId {
        match self {
            Self::Packed(bytes) => Header::of(bytes).tree,
            Self::OutOfLine(entry) => entry.1,
        }
    }

    fn name(&self) -> &[u8] {
        match self {
            Self::Packed(bytes) => &bytes[Header::LEN..][..Header::of(bytes).name_len.into()],
            Self::OutOfLine(entry) => &entry.0,
        }
    }

    fn node<'a>(&'a self, tables: &'a Tables) -> NodeRef<'a> {
        match self {
            Self::Packed(bytes) => {
                let node = &bytes[Header::LEN + self.name().len()..];
                let (events, below) = node.split_at(Header::of(bytes).events_len.into());
                NodeRef {
                    tables,
                    events,
                    below: ChildStorage::Packed(below),
                }
            }
            Self::OutOfLine(entry) => NodeRef::from_subtree(tables, &entry.2),
        }
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.name()
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Entry {}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use dd_crdt_causality::{ReplicaId, Timestamp};

    use super::*;
    use crate::{DotStore, EditError, Limits, Transaction, Value};

    /// Adds `elements` to the set `key`, as the replica `writer`.
    fn add(store: &mut DotStore, writer: u64, key: &str, elements: u8) {
        let update = |tx: &mut Transaction<'_>| {
            for n in 0..elements {
                let path = [Name::from(key), Name::from("set"), Name::new(&[n])];
                tx.at(&path).add(Value::Unit);
            }
            Ok::<_, EditError>(())
        };
        let (writer, limits) = (ReplicaId::new(writer, 1), Limits::default());
        store
            .transact_in_place(writer, Timestamp::ZERO, limits, update, &mut ())
            .unwrap();
    }

    #[test]
    fn copies_from_one_tree_share_its_tables_and_those_from_another_do_not() {
        let (mut map, mut store) = (NodeMap::default(), DotStore::new());
        add(&mut store, 1, "small", 2);
        let older = store.clone();
        map.set(b"small", store.key(b"small"));
        add(&mut store, 2, "large", 200);
        map.set(b"large", store.key(b"large"));
        map.set(b"stale", older.key(b"small"));
        assert_eq!(map.trees.len(), 1);

        // The same index means another writer in this tree.
        let mut other = DotStore::new();
        add(&mut other, 3, "small", 2);
        map.set(b"other", other.key(b"small"));
        assert_eq!(map.get(b"other"), other.key(b"small"));
        assert_eq!(map.get(b"small"), store.key(b"small"));
        assert_eq!(map.get(b"stale"), store.key(b"small"));
        assert_eq!(map.get(b"large"), store.key(b"large"));
        let names: Vec<_> = map.names_after(Some(b"large")).collect();
        assert_eq!(names, [b"other", b"small", b"stale"]);

        map.set(b"small", other.key(b"small"));
        map.set(b"stale", None);
        assert_eq!(map.trees.len(), 2);
        map.set(b"large", None);
        assert_eq!((map.trees.len(), map.get(b"large")), (1, None));
    }
}
