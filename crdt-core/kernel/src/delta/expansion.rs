//! Measures what a delta would add to a tree, without building one.
//!
//! The encoding stores a name once if it repeats under consecutive parents, but a tree has a copy
//! under each. A small delta can therefore demand a lot of memory. It can also demand a lot of time,
//! because a value's digest hashes the whole path of each entry. A decoded delta holds all those paths,
//! so this reads the encoding.

use alloc::vec::Vec;
use core::iter::Peekable;

use dd_crdt_causality::{Context, Dot};
use dd_crdt_encoding::codec::{DecodeError, Reader};
use dd_crdt_encoding::{Name, Path};

use crate::delta::reader::{LeafSink, UnitReader};
use crate::delta::sibling_codec::Group;
use crate::{Entry, Limits, Tombstone, ValueRef};

/// An upper bound for the heap bytes that an entry takes in addition to its path and payload.
pub const ENTRY_OVERHEAD: usize = 64;
/// Number of bytes of paths and payloads for which a tree may keep one spare byte.
const BYTES_PER_SPARE_BYTE: usize = 8;

/// The sizes of a delta that its encoded length does not bound, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expansion {
    /// The names in a tree that has all of its entries and tombstones.
    pub names: usize,
    /// The whole paths of the entries that the receiver has not seen.
    pub new_paths: usize,
    /// The [sizes](entry_size) of those entries.
    pub new_size: usize,
}

impl Expansion {
    /// Adds the sizes of the encoded unit in `r`, for a receiver with the context `known`. Keeps only
    /// one leaf or tombstone in memory at a time.
    ///
    /// A malformed unit counts up to its first error, because a decoder builds that much.
    pub fn add(&mut self, mut r: Reader<'_>, known: &Context) {
        let (limits, mut again) = (Limits::default(), r.clone());
        let open = |r| UnitReader::new(r, &limits, usize::MAX - 1);
        let (Ok(mut reader), Ok(heads)) = (open(&mut r), open(&mut again)) else {
            return;
        };
        let mut counter = Counter {
            total: self,
            known,
            removed: heads.removed_paths().peekable(),
            previous: Vec::new(),
        };
        // The decoder reports the error.
        let _ = (reader.stream_heads(|_, _| Ok(()))).and_then(|_| reader.leaves(&mut counter));
        counter.finish();
    }
}

/// Returns the size that a live entry counts with, if its path has `path_len` bytes. That is what
/// hashing it reads, rounded up to what it can take in a tree. Unlike its real memory, this does not
/// depend on how the tree was built.
#[inline]
pub fn entry_size(path_len: usize, value: ValueRef<'_>) -> usize {
    let len = match value {
        ValueRef::Bytes(bytes) => path_len + bytes.len(),
        ValueRef::Unit | ValueRef::Run(_) => path_len,
    };
    ENTRY_OVERHEAD + len + len / BYTES_PER_SPARE_BYTE
}

/// Visits the paths of entries and tombstones in order, so that a name that they share counts once.
struct Counter<'a, I: Iterator> {
    total: &'a mut Expansion,
    known: &'a Context,
    /// The paths of the standalone tombstones that have yet to be counted.
    removed: Peekable<I>,
    previous: Vec<Name>,
}

impl<I: Iterator<Item = Path>> Counter<'_, I> {
    fn count_entry(&mut self, dot: Dot, path_len: usize, value: ValueRef<'_>) {
        if !self.known.contains(dot) {
            let total = &mut *self.total;
            total.new_paths = total.new_paths.saturating_add(path_len);
            total.new_size = total.new_size.saturating_add(entry_size(path_len, value));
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

impl<I: Iterator<Item = Path>> LeafSink for Counter<'_, I> {
    fn leaf(&mut self, path: Path, entries: Vec<Entry>) -> Result<(), DecodeError> {
        self.visit(&path);
        let len = path.iter().map(|name| name.len()).sum();
        for entry in &entries {
            self.count_entry(entry.dot, len, entry.value.as_ref());
        }
        Ok(())
    }

    fn group(&mut self, above: &[Name], group: &Group<'_>) -> Result<(), DecodeError> {
        self.visit(above);
        let len: usize = above.iter().map(|name| name.len()).sum();
        for (name, dot) in group.members() {
            self.count_entry(dot, len + name.len(), ValueRef::Unit);
            self.total.names = self.total.names.saturating_add(name.len());
        }
        Ok(())
    }

    fn take_tombstones(&mut self, _: &[Entry], tombstones: &mut Vec<(Path, Tombstone)>) {
        tombstones.clear();
    }
}
