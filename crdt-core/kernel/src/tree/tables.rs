//! Interning tables, which let packed data refer to origins and frequent names by index.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dd_crdt_causality::{Dot, ReplicaId};
use dd_crdt_encoding::Name;

/// Maximum number of interned names.
const MAX_INTERNED_NAMES: usize = 64;

/// The interned origins and names of one tree. Cloning is O(1).
///
/// The tables are append-only, so packed data stays readable with every later version of them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tables(Option<Arc<Lists>>);

#[derive(Clone, Debug, Default)]
struct Lists {
    origins: Vec<ReplicaId>,
    /// Indices into `origins`, sorted by replica id.
    sorted: Vec<u32>,
    /// For each of `origins`, the sequence number up to which its overwrites are collected. May be
    /// shorter than `origins`.
    collected: Vec<u64>,
    names: Vec<Name>,
}

static NONE: Lists = Lists {
    origins: Vec::new(),
    sorted: Vec::new(),
    collected: Vec::new(),
    names: Vec::new(),
};

impl Lists {
    fn search(&self, origin: ReplicaId) -> Result<usize, usize> {
        let id = |index: &u32| self.origins[*index as usize];
        self.sorted.binary_search_by_key(&origin, id)
    }
}

impl Tables {
    pub(crate) const EMPTY: Self = Self(None);

    #[inline]
    fn lists(&self) -> &Lists {
        self.0.as_deref().unwrap_or(&NONE)
    }

    /// Returns `true` if these tables are a clone of `other`.
    #[inline]
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// Becomes a clone of `other`. Leaves the shared reference count alone if it already is one.
    #[inline]
    pub(crate) fn follow(&mut self, other: &Self) {
        if !self.is_same(other) {
            *self = other.clone();
        }
    }

    /// Returns `true` if every index of `other` has the same meaning in these tables.
    pub(crate) fn extends(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.lists(), other.lists());
        core::ptr::eq(ours, theirs)
            || ours.origins.starts_with(&theirs.origins) && ours.names.starts_with(&theirs.names)
    }

    fn lists_mut(&mut self) -> &mut Lists {
        Arc::make_mut(self.0.get_or_insert_default())
    }

    #[inline]
    pub(crate) fn origin(&self, index: u64) -> ReplicaId {
        self.lists().origins[index as usize]
    }

    /// Iterates over all origins in index order.
    pub(crate) fn origins(&self) -> impl Iterator<Item = ReplicaId> {
        self.lists().origins.iter().copied()
    }

    #[inline]
    pub(crate) fn dot(&self, origin: u64, seq: u64) -> Dot {
        Dot::new(self.origin(origin), seq)
    }

    #[inline]
    pub(crate) fn origin_index(&self, origin: ReplicaId) -> Option<u64> {
        let lists = self.lists();
        let at = lists.search(origin).ok()?;
        Some(lists.sorted[at].into())
    }

    /// Returns the index of `origin`, interning it if necessary.
    pub(crate) fn intern_origin(&mut self, origin: ReplicaId) -> u64 {
        if let Some(index) = self.origin_index(origin) {
            return index;
        }
        let lists = self.lists_mut();
        let index = lists.origins.len();
        if let Err(at) = lists.search(origin) {
            lists.sorted.insert(at, index as u32);
            lists.origins.push(origin);
        }
        index as u64
    }

    /// Returns the sequence number up to which the overwrites of `origin` are
    /// [collected](crate::DotStore::collect_overwrites).
    #[inline]
    pub(crate) fn collected(&self, origin: u64) -> u64 {
        let collected = self.lists().collected.get(origin as usize);
        collected.copied().unwrap_or(0)
    }

    pub(crate) fn set_collected(&mut self, origin: u64, seq: u64) {
        let lists = self.lists_mut();
        lists.collected.resize(lists.origins.len(), 0);
        lists.collected[origin as usize] = seq;
    }

    #[inline]
    pub(crate) fn name(&self, index: u64) -> &[u8] {
        &self.lists().names[index as usize]
    }

    pub(crate) fn name_index(&self, name: &[u8]) -> Option<u64> {
        let at = self
            .lists()
            .names
            .iter()
            .position(|interned| **interned == *name)?;
        Some(at as u64)
    }

    /// Interns `name`, unless it is already interned or the table is full.
    pub(crate) fn intern_name(&mut self, name: Name) {
        if self.lists().names.len() < MAX_INTERNED_NAMES && self.name_index(&name).is_none() {
            self.lists_mut().names.push(name);
        }
    }
}
