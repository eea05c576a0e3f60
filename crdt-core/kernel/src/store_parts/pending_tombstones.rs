//! Holds the tombstones of a store that is being decoded, until its tree is built.
//!
//! Decoded tombstones can take ten times the memory of the whole store. Standalone ones are
//! therefore kept as they were read. Those of live entries are kept without their path and dot,
//! which the tree already has, so an overwrite takes two bytes:
//!
//! ```text
//! attached = (number of entries since the previous one, length, packed removal)*
//! ```
//!
//! The removal of an overwrite is empty.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dd_crdt_causality::Dot;
use dd_crdt_encoding::Path;
use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use crate::delta::reader::UnitReader;
use crate::size_limits::Limits;
use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::tree::event::{Removal, bytes, read_varint};
use crate::tree::node::Node;
use crate::tree::packed_tombstone::PackedTombstone;
use crate::tree::tables::Tables;

/// Number of entries whose tombstones are decoded together. Each batch costs a descent.
const BATCH: usize = 256;

#[derive(Default)]
pub(super) struct PendingTombstones {
    /// The bytes that precede the leaves in each part.
    heads: Vec<(Vec<u8>, Limits)>,
    attached: Writer,
    /// The index of the last entry in `attached`, among all live entries in path order.
    last_index: u64,
    /// An empty tree, whose tables hold the origins that `attached` refers to.
    origins: Node,
}

impl PendingTombstones {
    /// Keeps the standalone tombstones in `head`, the start of the next part.
    pub(super) fn push_head(&mut self, head: &[u8], limits: &Limits) {
        self.heads.push((head.to_vec(), *limits));
    }

    /// Keeps the `tombstone` of the live entry number `index`. Indexes must ascend.
    pub(super) fn attach(&mut self, index: u64, path: &Path, tombstone: &Tombstone) {
        self.attached.varint(index - self.last_index);
        self.last_index = index;
        match tombstone.saw_all_before() {
            true => self.attached.bytes(&[]),
            false => self
                .attached
                .bytes(&self.origins.pack(tombstone, path.len())),
        }
    }

    /// Inserts all tombstones into `store`, ordered by path and then by dot.
    pub(super) fn restore(self, store: &mut DotStore) -> Result<(), DecodeError> {
        let mut rest = self.attached.written();
        let mut attached = Attached {
            distance: read_varint(&mut rest),
            rest,
            tables: &self.origins.tables,
            after: None,
            batch: VecDeque::new(),
        };
        for (head, limits) in self.heads {
            let mut r = Reader::new(&head);
            UnitReader::new(&mut r, &limits, usize::MAX - 1)?.stream_heads(|path, tombstone| {
                if store
                    .get(&path)
                    .is_some_and(|node| node.entry(tombstone.dot).is_some())
                {
                    return Err(DecodeError::NotCanonical);
                }
                attached.restore_while(store, |other| other < (&path, tombstone.dot))?;
                store.restore_tombstone(&path, &tombstone)
            })?;
        }
        attached.restore_while(store, |_| true)
    }
}

/// Walks the live entries of a store to find the paths and dots of the attached tombstones.
struct Attached<'a> {
    /// The number of entries to skip before the next one with a tombstone, if there is one.
    distance: Option<u64>,
    rest: &'a [u8],
    tables: &'a Tables,
    /// The last path that was walked.
    after: Option<Path>,
    batch: VecDeque<(Path, Tombstone)>,
}

impl Attached<'_> {
    fn restore_while(
        &mut self,
        store: &mut DotStore,
        is_due: impl Fn((&Path, Dot)) -> bool,
    ) -> Result<(), DecodeError> {
        loop {
            match self.batch.front() {
                Some((path, tombstone)) if is_due((path, tombstone.dot)) => {
                    store.restore_tombstone(path, tombstone)?;
                    self.batch.pop_front();
                }
                None if self.distance.is_some() => self.decode_batch(store)?,
                _ => return Ok(()),
            }
        }
    }

    fn decode_batch(&mut self, store: &DotStore) -> Result<(), DecodeError> {
        let after = self.after.take();
        let root = store.root.as_ref();
        self.after = root.visit_some(after.as_deref(), BATCH, &mut |path, entry| {
            if self.distance == Some(0) {
                let packed = bytes(&mut self.rest).filter(|packed| !packed.is_empty());
                let tombstone = PackedTombstone {
                    dot: entry.dot,
                    removal: packed.map_or(Removal::OwnOrigin, Removal::Packed),
                    tables: self.tables,
                    path,
                };
                self.batch.push_back((path.into(), tombstone.decode()));
                self.distance = read_varint(&mut self.rest);
            }
            self.distance = self.distance.map(|distance| distance - 1);
        });
        match (&self.after, self.distance) {
            (None, Some(_)) => Err(DecodeError::NotCanonical),
            _ => Ok(()),
        }
    }
}
