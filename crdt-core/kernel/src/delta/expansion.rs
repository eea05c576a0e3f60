//! Measures what a delta would add to a tree, without building one.
//!
//! The encoding stores a name once if it repeats under consecutive parents, but a tree has a copy
//! under each. A small delta can therefore demand a lot of memory. It can also demand a lot of time,
//! because a value's digest hashes the whole path of each entry.

use alloc::vec::{self, Vec};
use core::iter::Peekable;

use dd_crdt_causality::{Context, Dot};
use dd_crdt_encoding::codec::{DecodeError, Reader};
use dd_crdt_encoding::{Name, Path};

use crate::delta::reader::{LeafSink, UnitReader};
use crate::delta::sibling_codec::Group;
use crate::{Entry, Limits, Tombstone, Unit};

/// The sizes of a delta that its encoded length does not bound, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The names in a tree that has all of its entries and tombstones.
    pub names: usize,
    /// The whole paths of the entries that the receiver has not seen.
    pub new_paths: usize,
}

impl Expansion {
    /// Adds the sizes of `unit`, for a receiver with the context `known`.
    pub fn add(&mut self, unit: &Unit, known: &Context) {
        let removed = unit.removals().map(|(path, _)| path.clone());
        let mut counter = Counter::new(self, known, removed.collect());
        for (path, entries) in &unit.adds {
            counter.count_leaf(path, entries);
        }
        counter.finish();
    }

    /// Like [`add`](Self::add), for the encoded unit in `r`, which may have any number of paths.
    ///
    /// A malformed unit counts up to its first error, because a decoder builds that much.
    pub fn add_encoded(&mut self, mut r: Reader<'_>, known: &Context) {
        let limits = Limits::default();
        let Ok(mut reader) = UnitReader::new(&mut r, &limits, usize::MAX - 1) else {
            return;
        };
        let mut removed = Vec::new();
        let heads = reader.stream_heads(|path, _| {
            removed.push(path);
            Ok(())
        });
        let mut counter = Counter::new(self, known, removed);
        // The decoder reports the error.
        let _ = heads.and_then(|_| reader.leaves(&mut counter));
        counter.finish();
    }
}

/// Visits the paths of entries and tombstones in order, so that a name that they share counts once.
struct Counter<'a> {
    total: &'a mut Expansion,
    known: &'a Context,
    /// The paths of the standalone tombstones that have yet to be counted.
    removed: Peekable<vec::IntoIter<Path>>,
    previous: Vec<Name>,
}

impl<'a> Counter<'a> {
    fn new(total: &'a mut Expansion, known: &'a Context, removed: Vec<Path>) -> Self {
        Self {
            total,
            known,
            removed: removed.into_iter().peekable(),
            previous: Vec::new(),
        }
    }

    fn count_leaf(&mut self, path: &[Name], entries: &[Entry]) {
        self.visit(path);
        let len = path.iter().map(|name| name.len()).sum();
        for entry in entries {
            self.count_path(entry.dot, len);
        }
    }

    fn count_path(&mut self, dot: Dot, len: usize) {
        if !self.known.contains(dot) {
            self.total.new_paths = self.total.new_paths.saturating_add(len);
        }
    }

    fn visit(&mut self, path: &[Name]) {
        while let Some(removed) = self.removed.next_if(|removed| **removed < *path) {
            self.count_names(&removed);
        }
        self.count_names(path);
    }

    fn finish(mut self) {
        while let Some(removed) = self.removed.next() {
            self.count_names(&removed);
        }
    }

    fn count_names(&mut self, path: &[Name]) {
        let pairs = path.iter().zip(&self.previous);
        let shared = pairs.take_while(|(name, other)| name == other).count();
        self.previous.truncate(shared);
        for name in &path[shared..] {
            self.total.names = self.total.names.saturating_add(name.len());
            self.previous.push(name.clone());
        }
    }
}

impl LeafSink for Counter<'_> {
    fn leaf(&mut self, path: Path, entries: Vec<Entry>) -> Result<(), DecodeError> {
        self.count_leaf(&path, &entries);
        Ok(())
    }

    fn group(&mut self, above: &[Name], group: &Group<'_>) -> Result<(), DecodeError> {
        self.visit(above);
        let len: usize = above.iter().map(|name| name.len()).sum();
        for (name, dot) in group.members() {
            self.count_path(dot, len + name.len());
            self.total.names = self.total.names.saturating_add(name.len());
        }
        Ok(())
    }

    fn take_tombstones(&mut self, _: &[Entry], tombstones: &mut Vec<(Path, Tombstone)>) {
        tombstones.clear();
    }
}
