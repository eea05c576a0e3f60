//! Interning tables, which let packed data refer to origins and frequent names ("words") by index.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::encoding::name::Name;
use crate::{Dot, ReplicaId};

/// Maximum number of interned names.
const MAX_WORDS: usize = 64;

/// The interned origins and names of one tree. Cloning is O(1).
///
/// The tables are append-only, so packed data stays readable with every later version of them.
#[derive(Clone, Debug, Default)]
pub(in crate::kernel) struct Tables(Option<Arc<Lists>>);

#[derive(Clone, Debug, Default)]
struct Lists {
    origins: Vec<ReplicaId>,
    /// Indices into `origins`, sorted by replica id.
    ordered: Vec<u32>,
    words: Vec<Name>,
}

static NONE: Lists = Lists {
    origins: Vec::new(),
    ordered: Vec::new(),
    words: Vec::new(),
};

impl Lists {
    fn place_of(&self, origin: ReplicaId) -> Result<usize, usize> {
        let id = |number: &u32| self.origins[*number as usize];
        self.ordered.binary_search_by_key(&origin, id)
    }
}

impl Tables {
    pub(in crate::kernel) const EMPTY: Self = Self(None);

    #[inline]
    fn lists(&self) -> &Lists {
        self.0.as_deref().unwrap_or(&NONE)
    }

    fn lists_mut(&mut self) -> &mut Lists {
        Arc::make_mut(self.0.get_or_insert_default())
    }

    #[inline]
    pub(in crate::kernel) fn origin(&self, number: u64) -> ReplicaId {
        self.lists().origins[number as usize]
    }

    /// Iterates over all origins in index order.
    pub(in crate::kernel) fn origins(&self) -> impl Iterator<Item = ReplicaId> {
        self.lists().origins.iter().copied()
    }

    #[inline]
    pub(in crate::kernel) fn dot(&self, origin: u64, seq: u64) -> Dot {
        Dot::new(self.origin(origin), seq)
    }

    pub(in crate::kernel) fn number(&self, origin: ReplicaId) -> Option<u64> {
        let lists = self.lists();
        let at = lists.place_of(origin).ok()?;
        Some(lists.ordered[at].into())
    }

    /// Returns the index of `origin`, interning it if necessary.
    pub(in crate::kernel) fn learn(&mut self, origin: ReplicaId) -> u64 {
        if let Some(number) = self.number(origin) {
            return number;
        }
        let lists = self.lists_mut();
        let number = lists.origins.len();
        if let Err(at) = lists.place_of(origin) {
            lists.ordered.insert(at, number as u32);
            lists.origins.push(origin);
        }
        number as u64
    }

    #[inline]
    pub(in crate::kernel) fn word(&self, number: u64) -> &[u8] {
        &self.lists().words[number as usize]
    }

    pub(in crate::kernel) fn number_of_word(&self, name: &[u8]) -> Option<u64> {
        let at = self.lists().words.iter().position(|word| **word == *name)?;
        Some(at as u64)
    }

    /// Interns `name`, unless it is already interned or the table is full.
    pub(in crate::kernel) fn learn_word(&mut self, name: Name) {
        if self.lists().words.len() < MAX_WORDS && self.number_of_word(&name).is_none() {
            self.lists_mut().words.push(name);
        }
    }
}
