//! Read access to a node's live children. A child is live if its subtree has any live entry.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::Bound;

use crate::tree::block::{Block, Cell};
use crate::tree::btree::{BTree, Branch};
use crate::tree::differences::Differences;
use crate::tree::finger::Finger;
use crate::tree::hint::Hint;
use crate::tree::node::NodeRef;
use crate::tree::packed::{PackedChildren, is_live};
use crate::tree::subtree::Subtree;
use crate::tree::tables::Tables;

/// The storage of a node's children.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ChildStorage<'a> {
    Packed(&'a [u8]),
    OutOfLine(&'a Subtree),
}

/// A borrowed view of a node's live children, sorted by name.
#[derive(Clone, Copy, Debug)]
pub struct ChildrenRef<'a> {
    pub(crate) tables: &'a Tables,
    pub(crate) below: ChildStorage<'a>,
}

static NO_TABLES: Tables = Tables::EMPTY;

impl<'a> ChildrenRef<'a> {
    /// Returns a view with no children.
    pub const fn none() -> Self {
        Self {
            tables: &NO_TABLES,
            below: ChildStorage::Packed(&[]),
        }
    }

    fn packed(self, below: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let all = PackedChildren::new(self.tables, below);
        all.filter(|(_, subtree)| is_live(subtree))
    }

    /// Returns the number of live children, in O(1).
    #[inline]
    pub fn len(self) -> usize {
        match self.below {
            ChildStorage::Packed(below) => self.packed(below).count(),
            ChildStorage::OutOfLine(subtree) => subtree.below.summary.live as usize,
        }
    }

    /// Returns `true` if there are no live children.
    #[inline]
    pub fn is_empty(self) -> bool {
        match self.below {
            ChildStorage::Packed(below) => self.packed(below).next().is_none(),
            ChildStorage::OutOfLine(subtree) => subtree.below.summary.live == 0,
        }
    }

    /// Returns the child `name`, even if it holds only tombstones.
    pub(crate) fn get_any(self, name: &[u8]) -> Option<NodeRef<'a>> {
        match self.below {
            ChildStorage::OutOfLine(subtree) => {
                Some(NodeRef::from_cell(self.tables, subtree.below.cell(name)?))
            }
            ChildStorage::Packed(below) => {
                let mut all = PackedChildren::new(self.tables, below);
                let (_, subtree) = all.find(|(other, _)| *other == name)?;
                Some(NodeRef::from_packed(self.tables, subtree))
            }
        }
    }

    /// Returns the live child `name`, in O(log n).
    #[inline(always)]
    pub fn get(self, name: &[u8]) -> Option<NodeRef<'a>> {
        let cell = match self.below {
            ChildStorage::OutOfLine(subtree) => subtree.below.cell(name)?,
            ChildStorage::Packed(below) => {
                // Written as a loop because the compiler does not inline `find` here.
                let mut all = PackedChildren::new(self.tables, below);
                loop {
                    let (other, child) = all.next()?;
                    if other == name {
                        break Cell::Packed(child);
                    }
                }
            }
        };
        cell.is_live()
            .then(|| NodeRef::from_cell(self.tables, cell))
    }

    /// Like [`get`](Self::get), but takes O(1) if `name` is the last name that was looked up with
    /// `finger`.
    #[inline]
    pub fn get_with(self, name: &[u8], finger: &Finger) -> Option<NodeRef<'a>> {
        let ChildStorage::OutOfLine(subtree) = self.below else {
            return self.get(name);
        };
        let (block, route) = finger.locate(&subtree.below, name)?;
        let cell = block.cell(route.found.ok()?);
        cell.is_live()
            .then(|| NodeRef::from_cell(self.tables, cell))
    }

    /// Returns the live child `name`, and whether there is any other live child.
    #[inline]
    pub fn get_and_has_others(self, name: &[u8]) -> (Option<NodeRef<'a>>, bool) {
        match self.below {
            ChildStorage::Packed(below) => {
                let (mut found, mut has_others) = (None, false);
                for (other, child) in PackedChildren::new(self.tables, below) {
                    if other != name {
                        has_others |= is_live(child);
                    } else if is_live(child) {
                        found = Some(child);
                    }
                }
                (
                    found.map(|child| NodeRef::from_packed(self.tables, child)),
                    has_others,
                )
            }
            ChildStorage::OutOfLine(subtree) => {
                let found = match subtree.below.only_block(1) {
                    Some(Some(block)) if block.name(0) != name => None,
                    _ => self.get(name),
                };
                (found, self.len() > usize::from(found.is_some()))
            }
        }
    }

    /// Returns `true` if there is a live child called `name`. Takes O(log n).
    #[inline]
    pub fn contains(self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    /// Iterates over the live children and their names, in name order.
    pub fn iter(self) -> Iter<'a> {
        let at = match self.below {
            ChildStorage::Packed(below) => {
                Position::Packed(PackedChildren::new(self.tables, below))
            }
            ChildStorage::OutOfLine(subtree) => Position::BTree {
                block: None,
                stack: alloc::vec![core::slice::from_ref(&subtree.below)],
            },
        };
        Iter {
            tables: self.tables,
            at,
            any: false,
        }
    }

    /// Like [`iter`](Self::iter), but includes children that hold only tombstones.
    pub(crate) fn iter_any(self) -> Iter<'a> {
        Iter {
            any: true,
            ..self.iter()
        }
    }

    /// Iterates over the live children, starting at the lower bound `from`. Seeking is O(log n).
    pub fn iter_from(self, from: Bound<&[u8]>) -> Iter<'a> {
        let (Bound::Included(name) | Bound::Excluded(name)) = from else {
            return self.iter();
        };
        let is_before = |other: &[u8]| match other.cmp(name) {
            Ordering::Less => true,
            Ordering::Equal => matches!(from, Bound::Excluded(_)),
            Ordering::Greater => false,
        };
        let mut iter = self.iter();
        match &mut iter.at {
            Position::Packed(all) => {
                let mut next = all.clone();
                while next.next().is_some_and(|(other, _)| is_before(other)) {
                    all.clone_from(&next);
                }
            }
            Position::BTree { block, stack } => {
                while let Some([tree, rest @ ..]) = stack.pop() {
                    if !rest.is_empty() {
                        stack.push(rest);
                    }
                    match &tree.root {
                        None => break,
                        Some(root) => match &**root {
                            Branch::Inner(inner) => {
                                stack.push(&inner.trees[inner.child_index(name)..]);
                            }
                            Branch::Block(here) => {
                                let at = match here.search(name) {
                                    Ok(at) => at + usize::from(is_before(name)),
                                    Err(at) => at,
                                };
                                *block = Some((here, at));
                                break;
                            }
                        },
                    }
                }
            }
        }
        iter
    }

    /// Returns the live child at index `n`, counting from 0, in O(log n).
    pub fn nth(self, mut n: usize) -> Option<(&'a [u8], NodeRef<'a>)> {
        let subtree = match self.below {
            ChildStorage::Packed(below) => return self.unpack(self.packed(below).nth(n)),
            ChildStorage::OutOfLine(subtree) => subtree,
        };
        let mut tree = &subtree.below;
        loop {
            match tree.root.as_deref()? {
                Branch::Inner(inner) => {
                    tree = inner.trees.iter().find(|tree| {
                        let live = tree.summary.live as usize;
                        let is_here = n < live;
                        n -= if is_here { 0 } else { live };
                        is_here
                    })?;
                }
                Branch::Block(block) => return Some(self.child_at(block, block.nth_live(n)?)),
            }
        }
    }

    /// Returns the number of live children, and an estimate of the heap size of all children.
    pub fn measure(self) -> (usize, usize) {
        let bytes = match self.below {
            ChildStorage::Packed(below) => below.len(),
            ChildStorage::OutOfLine(subtree) => subtree.below.heap_bytes,
        };
        (self.len(), bytes)
    }

    /// Returns the number of live children whose names precede `name`, and an estimate of the heap
    /// size of all children that do. Takes O(log n).
    pub fn measure_before(self, name: &[u8]) -> (usize, usize) {
        let ChildStorage::OutOfLine(subtree) = self.below else {
            let before = self.iter().take_while(|(other, _)| *other < name);
            return before.fold((0, 0), |(count, bytes), (name, child)| {
                (count + 1, bytes + name.len() + child.heap_bytes())
            });
        };
        let (mut tree, mut count, mut bytes) = (&subtree.below, 0, 0);
        loop {
            match tree.root.as_deref() {
                None => return (count, bytes),
                Some(Branch::Inner(inner)) => {
                    let at = inner.child_index(name);
                    for before in &inner.trees[..at] {
                        count += before.summary.live as usize;
                        bytes += before.heap_bytes;
                    }
                    tree = &inner.trees[at];
                }
                Some(Branch::Block(block)) => {
                    let (Ok(at) | Err(at)) = block.search(name);
                    let count = count + block.count(0..at, Hint::is_live);
                    return (
                        count,
                        bytes + block.heap_bytes_of_each().take(at).sum::<usize>(),
                    );
                }
            }
        }
    }

    /// Returns the child that the byte at `offset` belongs to, by the estimate of
    /// [`measure_before`](Self::measure_before). It may hold only tombstones. Takes O(log n).
    pub fn at_byte(self, mut offset: usize) -> Option<(&'a [u8], NodeRef<'a>)> {
        let mut is_inside = |bytes: usize| {
            let is_inside = offset < bytes;
            offset -= if is_inside { 0 } else { bytes };
            is_inside
        };
        let ChildStorage::OutOfLine(subtree) = self.below else {
            return self
                .iter()
                .find(|(name, child)| is_inside(name.len() + child.heap_bytes()));
        };
        let mut tree = &subtree.below;
        loop {
            match tree.root.as_deref()? {
                Branch::Inner(inner) => {
                    tree = inner.trees.iter().find(|it| is_inside(it.heap_bytes))?
                }
                Branch::Block(block) => {
                    let at = block.heap_bytes_of_each().position(is_inside);
                    return Some(self.child_at(block, at.or(block.len().checked_sub(1))?));
                }
            }
        }
    }

    fn unpack(self, child: Option<(&'a [u8], &'a [u8])>) -> Option<(&'a [u8], NodeRef<'a>)> {
        child.map(|(name, child)| (name, NodeRef::from_packed(self.tables, child)))
    }

    fn child_at(self, block: &'a Block, at: usize) -> (&'a [u8], NodeRef<'a>) {
        (
            block.name(at),
            NodeRef::from_cell(self.tables, block.cell(at)),
        )
    }

    /// Returns the live child with the greatest name.
    pub fn last(self) -> Option<(&'a [u8], NodeRef<'a>)> {
        let subtree = match self.below {
            ChildStorage::Packed(below) => return self.unpack(self.packed(below).last()),
            ChildStorage::OutOfLine(subtree) => subtree,
        };
        let mut tree = &subtree.below;
        loop {
            match tree.root.as_deref()? {
                Branch::Inner(inner) => {
                    tree = inner.trees.iter().rfind(|tree| tree.summary.live > 0)?;
                }
                Branch::Block(block) => {
                    let at = (0..block.len()).rfind(|at| block.cell(*at).is_live())?;
                    return Some(self.child_at(block, at));
                }
            }
        }
    }

    /// Iterates in name order over the children that differ between `self` and `other`, as `(name,
    /// child in self, child in other)`.
    ///
    /// Blocks that both sides share are skipped, so comparing two versions is cheap if little
    /// changed.
    pub fn differences(self, other: ChildrenRef<'a>) -> Differences<'a> {
        Differences::new(self.iter(), other.iter())
    }
}

impl PartialEq for ChildrenRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.differences(*other).next().is_none()
    }
}

impl Eq for ChildrenRef<'_> {}

/// An iterator over a node's children and their names, in name order.
#[derive(Clone, Debug)]
pub struct Iter<'a> {
    tables: &'a Tables,
    at: Position<'a>,
    /// Whether to include children that hold only tombstones.
    any: bool,
}

#[derive(Clone, Debug)]
enum Position<'a> {
    Packed(PackedChildren<'a>),
    BTree {
        /// The current block and the index of its next child.
        block: Option<(&'a Block, usize)>,
        /// A stack of the B+tree branches that remain to be visited, with the next ones on top.
        stack: Vec<&'a [BTree]>,
    },
}

impl<'a> Iter<'a> {
    /// Returns the next child without consuming it.
    pub fn peek(&mut self) -> Option<(&'a [u8], NodeRef<'a>)> {
        let any = self.any;
        match &mut self.at {
            Position::Packed(all) => loop {
                let mut next = all.clone();
                let (name, subtree) = next.next()?;
                let (is_live, subtree) = NodeRef::with_liveness(self.tables, Cell::Packed(subtree));
                if any || is_live {
                    return Some((name, subtree));
                }
                *all = next;
            },
            Position::BTree { block, stack } => loop {
                if let Some((here, at)) = block {
                    while *at < here.len() {
                        let (is_live, subtree) =
                            NodeRef::with_liveness(self.tables, here.cell(*at));
                        if any || is_live {
                            return Some((here.name(*at), subtree));
                        }
                        *at += 1;
                    }
                    *block = None;
                }
                let (tree, rest) = stack.pop()?.split_first()?;
                if !rest.is_empty() {
                    stack.push(rest);
                }
                match tree.root.as_deref() {
                    Some(_) if !any && tree.summary.live == 0 => {}
                    Some(Branch::Inner(inner)) => stack.push(&inner.trees),
                    Some(Branch::Block(here)) => *block = Some((here, 0)),
                    None => {}
                }
            },
        }
    }

    fn step(&mut self) {
        match &mut self.at {
            Position::Packed(all) => _ = all.next(),
            Position::BTree { block, .. } => {
                if let Some((_, at)) = block {
                    *at += 1;
                }
            }
        }
    }

    /// Leaves the current block if it is exhausted, so that the next item is a whole branch.
    fn leave_block(&mut self) {
        if let Position::BTree { block, .. } = &mut self.at
            && let Some((here, at)) = *block
            && !(at..here.len()).any(|at| self.any || here.cell(at).is_live())
        {
            *block = None;
        }
    }

    /// Skips the next children of both current blocks for as long as they have the same bytes. An edit
    /// copies a whole block, so most children of two versions of it do.
    pub(crate) fn skip_identical(&mut self, other: &mut Self) {
        if let Position::BTree {
            block: Some((here, at)),
            ..
        } = &mut self.at
            && let Position::BTree {
                block: Some((there, other_at)),
                ..
            } = &mut other.at
            && self.tables.is_same(other.tables)
        {
            while *at < here.len()
                && *other_at < there.len()
                && here.cell(*at).is_identical(there.cell(*other_at))
                && here.name(*at) == there.name(*other_at)
            {
                *at += 1;
                *other_at += 1;
            }
        }
    }

    /// Skips the next branch without reading it if both iterators share it. Returns whether it did.
    pub(crate) fn skip_shared(&mut self, other: &mut Self) -> bool {
        self.leave_block();
        other.leave_block();
        let (here, there) = match (&mut self.at, &mut other.at) {
            (
                Position::BTree {
                    block: None,
                    stack: here,
                },
                Position::BTree {
                    block: None,
                    stack: there,
                },
            ) => (here, there),
            _ => return false,
        };
        let (Some([one, ones @ ..]), Some([two, twos @ ..])) = (here.last(), there.last()) else {
            return false;
        };
        let is_same = match (&one.root, &two.root) {
            (Some(one), Some(two)) => Arc::ptr_eq(one, two),
            _ => false,
        };
        if is_same {
            for (stack, rest) in [(here, ones), (there, twos)] {
                stack.pop();
                if !rest.is_empty() {
                    stack.push(rest);
                }
            }
        }
        is_same
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = (&'a [u8], NodeRef<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.peek()?;
        self.step();
        Some(next)
    }
}

impl<'a> IntoIterator for ChildrenRef<'a> {
    type Item = (&'a [u8], NodeRef<'a>);
    type IntoIter = Iter<'a>;

    #[inline]
    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::size_limits::Limits;
    use crate::{DotStore, EditError, Node, Transaction, Value};
    use dd_crdt_causality::{ReplicaId, Timestamp};
    use dd_crdt_encoding::Name;

    fn name(n: u32) -> Name {
        Name::from(alloc::format!("key/{n}").as_str())
    }

    /// Runs random insertions and removals on a multi-level B+tree and compares it with a model.
    #[test]
    fn lookup_by_name_and_index_and_iteration_match_a_model() {
        let (mut store, mut model) = (DotStore::new(), BTreeMap::new());
        let mut state = 7_u32;
        let mut random = |below: u32| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 8) % below
        };
        let mut previous: Option<(Node, BTreeMap<Name, u32>)> = None;
        for round in 0..12_u32 {
            let change = |tx: &mut Transaction<'_>| {
                for _ in 0..3_000 {
                    let n = random(20_000);
                    // Removals outnumber insertions in the last rounds.
                    if random(10) < if round < 8 { 2 } else { 8 } {
                        let was = tx.at(&[name(n)]).remove();
                        assert_eq!(was, model.remove(&name(n)).is_some());
                    } else {
                        let value = random(1 << 20);
                        tx.at(&[name(n)])
                            .write(Value::Bytes(value.to_be_bytes().as_slice().into()));
                        model.insert(name(n), value);
                    }
                }
                Ok::<_, EditError>(())
            };
            let (replica, limits) = (ReplicaId::new(1, 1), Limits::default());
            store
                .transact(replica, Timestamp::ZERO, limits, change)
                .unwrap();
            let children = store.root().children();
            assert_eq!(children.len(), model.len());
            let names = || model.keys().map(Name::as_bytes);
            assert!(children.iter().map(|(name, _)| name).eq(names()));
            assert_eq!(children.last().map(|(name, _)| name), names().next_back());
            for _ in 0..300 {
                let from = name(random(20_000));
                let [with, without] = [Bound::Included(&*from), Bound::Excluded(&*from)]
                    .map(|from| children.iter_from(from).map(|(name, _)| name).take(70));
                assert!(with.eq(names().filter(|name| **name >= *from).take(70)));
                assert!(without.eq(names().filter(|name| **name > *from).take(70)));
                assert_eq!(children.contains(&from), model.contains_key(&from));
                let n = random(model.len() as u32 + 2) as usize;
                assert_eq!(children.nth(n).map(|(name, _)| name), names().nth(n));
            }
            if let Some((node, before)) = previous.replace((store.root().clone(), model.clone())) {
                let differ = children.differences(node.children());
                let differ: Vec<&[u8]> = differ.map(|(name, ..)| name).collect();
                let all = model.keys().chain(before.keys());
                let mut expected: Vec<&[u8]> = all
                    .filter(|name| model.get(*name) != before.get(*name))
                    .map(Name::as_bytes)
                    .collect();
                expected.sort_unstable();
                expected.dedup();
                // A key that was rewritten with the same value also differs, so allow extra names.
                expected.retain(|name| !differ.contains(name));
                assert_eq!(expected, Vec::<&[u8]>::new(), "round {round}");
            }
        }
        assert!(model.len() > 1_000);
    }

    #[test]
    fn diffing_skips_shared_blocks() {
        let mut store = DotStore::new();
        let mut write = |names: &mut dyn Iterator<Item = u32>, value: u8| {
            let (replica, limits) = (ReplicaId::new(1, 1), Limits::default());
            let change = |tx: &mut Transaction<'_>| {
                for n in names {
                    let value = Value::Bytes([value].as_slice().into());
                    let mut subtree = tx.at(&[name(n)]);
                    subtree.remove();
                    subtree.write(value);
                }
                Ok::<_, EditError>(())
            };
            store
                .transact(replica, Timestamp::ZERO, limits, change)
                .unwrap();
            store.root().clone()
        };
        let before = write(&mut (0..100_000), 1);
        let after = write(&mut [7, 50_000, 99_999].into_iter(), 2);
        let mut differences = after.children().differences(before.children());
        assert_eq!(differences.by_ref().count(), 3);
        assert!(differences.steps < 600, "{}", differences.steps);
    }
}
