//! Splits a store into parts, and encodes them.
//!
//! A key is never split, so a part can be as large as the store. The encoder therefore reads
//! entries and tombstones from the tree one at a time, and hands on its output in chunks.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::Writer;

use crate::delta::atomic_group::AtomicGroup;
use crate::delta::writer::{HeadEncoder, Origins};
use crate::list_tombstones::Which;
use crate::store::DotStore;
use crate::tombstone::Tombstone;
use crate::tree::node::NodeRef;
use crate::value::ValueRef;

/// The position at which the next part of a store starts. The default is the first part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NextPart(Position);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Position {
    #[default]
    Start,
    /// The part starts after this key.
    After(Name),
    Groups,
}

/// Approximate size of an encoded tombstone in bytes.
const TOMBSTONE_SIZE: usize = 64;
/// Size in bytes at which the output is handed on as a chunk.
pub(super) const CHUNK_SIZE: usize = 128 * 1024;

impl DotStore {
    /// Encodes the [part](Self::part) that starts at `next`. Returns the position of the following
    /// part, or `None` if this was the last one.
    pub fn encode_part(&self, next: &NextPart, weight: usize, w: &mut Writer) -> Option<NextPart> {
        let part = self.part(next, weight);
        let start = w.len();
        let layout = part.encode(None, &mut |chunk| w.raw(chunk));
        w.varint_before(start + layout.head_bytes, layout.leaves as u64);
        part.following()
    }

    /// Selects the part that starts at `next`.
    ///
    /// A part takes about `weight` bytes, but covers at least one live or deleted key. The last
    /// part holds the atomic groups.
    pub fn part<'a>(&'a self, next: &'a NextPart, weight: usize) -> Part<'a> {
        let mut part = Part {
            store: self,
            start: &next.0,
            last: None,
            keys: Vec::new(),
            origins: Origins::default(),
            standalone: 0,
            atomic_groups: Vec::new(),
        };
        match &next.0 {
            Position::Start => {
                let entries = self.root.as_ref().entries();
                part.origins.extend(entries.map(|entry| entry.dot.replica));
                part.select_keys(Bound::Unbounded, weight);
            }
            Position::After(key) => part.select_keys(Bound::Excluded(key.as_bytes()), weight),
            Position::Groups => {
                part.atomic_groups.extend(self.atomic_groups());
                part.origins
                    .extend(self.atomic_groups().map(|group| group.replica));
            }
        }
        part
    }

    /// Frees most of the keys that precede `next`. See [`release_before`](Self::release_before).
    pub fn release_parts_before(&mut self, next: &NextPart) {
        if let Position::After(key) = &next.0 {
            self.release_before(key);
        }
    }
}

/// One part of a store, ready to be encoded.
#[derive(Debug)]
pub struct Part<'a> {
    store: &'a DotStore,
    start: &'a Position,
    /// The last live or deleted key, unless the part has all remaining ones.
    last: Option<Name>,
    /// The live keys.
    keys: Vec<(Name, NodeRef<'a>)>,
    origins: Origins,
    /// The number of tombstones that are not encoded inside an entry.
    standalone: usize,
    atomic_groups: Vec<&'a AtomicGroup>,
}

/// The result of [`Part::encode_within`].
#[derive(Debug)]
pub enum EncodedPart<'a> {
    /// The whole encoding.
    Small(Vec<u8>),
    /// The part has to be streamed.
    Large(LargePart<'a>),
}

/// A part whose leaves have been counted, so that it can be encoded from start to end.
#[derive(Debug)]
pub struct LargePart<'a> {
    part: &'a Part<'a>,
    leaves: usize,
}

impl LargePart<'_> {
    /// Passes the encoding to `sink` in chunks.
    pub fn stream(&self, sink: &mut dyn FnMut(&[u8])) {
        self.part.encode(Some(self.leaves), sink);
    }
}

/// The number of leaves, and the offset in the encoding at which that number belongs.
struct Layout {
    leaves: usize,
    head_bytes: usize,
}

impl Part<'_> {
    /// Returns the position of the following part, or `None` if this is the last one.
    pub fn following(&self) -> Option<NextPart> {
        let next = self.last.clone().map_or(Position::Groups, Position::After);
        (*self.start != Position::Groups).then_some(NextPart(next))
    }

    /// Encodes the part if it takes up to about `max` bytes. Calls `step` for each chunk beyond
    /// that.
    pub fn encode_within(&self, max: usize, step: &mut dyn FnMut()) -> EncodedPart<'_> {
        let mut buffer = Some(Writer::new());
        let Layout { leaves, head_bytes } = self.encode(None, &mut |chunk| {
            buffer.take_if(|w| w.len() + chunk.len() > max);
            match &mut buffer {
                Some(w) => w.raw(chunk),
                None => step(),
            }
        });
        let Some(mut w) = buffer else {
            return EncodedPart::Large(LargePart { part: self, leaves });
        };
        w.varint_before(head_bytes, leaves as u64);
        EncodedPart::Small(w.finish())
    }

    fn select_keys(&mut self, from: Bound<&[u8]>, weight: usize) {
        let mut bytes = 0;
        for (name, node) in self.store.root.children().iter_from(from) {
            if let Some((last, _)) = self.keys.last().filter(|_| bytes >= weight) {
                self.last = Some(last.clone());
                break;
            }
            bytes += name.len() + estimate_size(node);
            self.keys.push((Name::new(name), node));
        }
        self.select_tombstones(weight);
        for (_, node) in &self.keys {
            self.origins.add_subtree(*node);
        }
    }

    /// Counts the tombstones, and ends the part early if they alone reach `weight`. There can be
    /// any number of deleted keys between two live ones.
    fn select_tombstones(&mut self, weight: usize) {
        let mut origins = core::mem::take(&mut self.origins);
        let (mut bytes, mut key, mut early_end) = (0, None, None);
        // The tombstone of an overwrite takes no space, and has the origin of its entry.
        self.each_tombstone(Which::CountedAbove(0), |path, tombstone| {
            if key.as_ref() != path.first() {
                if bytes >= weight && key.is_some() {
                    early_end = key.take();
                    return ControlFlow::Break(());
                }
                key = path.first().cloned();
            }
            bytes += TOMBSTONE_SIZE;
            origins.add_tombstone(&tombstone);
            ControlFlow::Continue(())
        });
        self.origins = origins;
        if let Some(end) = early_end {
            self.keys.retain(|(name, _)| *name <= end);
            self.last = Some(end);
        }
        let mut standalone = 0;
        self.each_tombstone(Which::Standalone, |_, _| {
            standalone += 1;
            ControlFlow::Continue(())
        });
        self.standalone = standalone;
    }

    fn each_tombstone(
        &self,
        which: Which,
        mut visit: impl FnMut(&[Name], Tombstone) -> ControlFlow<()>,
    ) {
        let from = match self.start {
            Position::Start => None,
            // The smallest name that sorts after `key`.
            Position::After(key) => Some(Name::new(&[key.as_bytes(), &[0]].concat())),
            Position::Groups => return,
        };
        self.store
            .each_tombstone(from.as_slice(), self.last.as_ref(), which, &mut visit);
    }

    /// Passes the encoding to `sink` in chunks. It lacks the number of `leaves` unless that is
    /// given.
    fn encode(&self, leaves: Option<usize>, sink: &mut dyn FnMut(&[u8])) -> Layout {
        let (mut w, mut head_bytes) = (Writer::new(), 0);
        let origins = self.origins.clone();
        let mut head = HeadEncoder::begin(&mut w, origins, self.standalone, &self.atomic_groups);
        self.each_tombstone(Which::Standalone, |path, tombstone| {
            head.push(&mut w, path, &tombstone);
            head_bytes += drain(&mut w, sink);
            ControlFlow::Continue(())
        });
        let mut encoder = head.finish(&mut w);
        head_bytes += w.len();
        if let Some(leaves) = leaves {
            w.count(leaves);
        }
        sink(&w.finish());

        let root = self.store.root.as_ref();
        if *self.start == Position::Start && root.has_entries() {
            encoder.push_node(&[], root);
        }
        for (name, node) in &self.keys {
            let mut path = alloc::vec![name.clone()];
            encoder.walk_draining(&mut path, *node, &mut |w| _ = drain(w, sink));
        }
        let (leaves, rest) = encoder.into_rest();
        sink(&rest);
        Layout { leaves, head_bytes }
    }
}

/// Moves the contents of `w` to `sink` if they make a chunk. Returns the number of bytes moved.
fn drain(w: &mut Writer, sink: &mut dyn FnMut(&[u8])) -> usize {
    let len = w.len();
    if len < CHUNK_SIZE {
        return 0;
    }
    sink(w.written());
    w.clear();
    len
}

/// Estimates the encoded size of the subtree `node`, in bytes.
fn estimate_size(node: NodeRef<'_>) -> usize {
    let mut bytes = 0;
    node.visit(&mut Vec::new(), &mut |path, entry| {
        let value = match entry.value {
            ValueRef::Unit => 0,
            ValueRef::Bytes(bytes) => bytes.len(),
            ValueRef::Run(_) => 16,
        };
        bytes += 4 + path.last().map_or(0, |name| name.len()) + value;
    });
    bytes
}
