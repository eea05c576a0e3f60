//! Measures what a delta would add to a tree, without building one.
//!
//! The encoding stores a name once if it repeats under consecutive parents, but a tree has a copy
//! under each. A small delta can therefore demand a lot of memory.

use alloc::vec::{self, Vec};
use core::iter::Peekable;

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
}

impl Expansion {
    /// Adds the sizes of `unit`.
    pub fn add(&mut self, unit: &Unit) {
        let removed = unit.removals().map(|(path, _)| path.clone());
        let mut counter = Counter::new(self, removed.collect());
        for (path, _) in &unit.adds {
            counter.visit(path);
        }
        counter.finish();
    }

    /// Adds the sizes of the encoded unit in `r`, which may have any number of paths.
    ///
    /// A malformed unit counts up to its first error, because a decoder builds that much.
    pub fn add_encoded(&mut self, mut r: Reader<'_>) {
        let limits = Limits::default();
        let Ok(mut reader) = UnitReader::new(&mut r, &limits, usize::MAX - 1) else {
            return;
        };
        let mut removed = Vec::new();
        let heads = reader.stream_heads(|path, _| {
            removed.push(path);
            Ok(())
        });
        let mut counter = Counter::new(self, removed);
        // The decoder reports the error.
        let _ = heads.and_then(|_| reader.leaves(&mut counter));
        counter.finish();
    }
}

/// Visits the paths of entries and tombstones in order, so that a name that they share counts once.
struct Counter<'a> {
    total: &'a mut Expansion,
    /// The paths of the standalone tombstones that have yet to be counted.
    removed: Peekable<vec::IntoIter<Path>>,
    previous: Vec<Name>,
}

impl<'a> Counter<'a> {
    fn new(total: &'a mut Expansion, removed: Vec<Path>) -> Self {
        Self {
            total,
            removed: removed.into_iter().peekable(),
            previous: Vec::new(),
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
    fn leaf(&mut self, path: Path, _: Vec<Entry>) -> Result<(), DecodeError> {
        self.visit(&path);
        Ok(())
    }

    fn group(&mut self, above: &[Name], group: &Group<'_>) -> Result<(), DecodeError> {
        self.visit(above);
        for (name, _) in group.members() {
            self.total.names = self.total.names.saturating_add(name.len());
        }
        Ok(())
    }

    fn take_tombstones(&mut self, _: &[Entry], tombstones: &mut Vec<(Path, Tombstone)>) {
        tombstones.clear();
    }
}
