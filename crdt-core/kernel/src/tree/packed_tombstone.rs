//! The packed form of a tombstone, and queries that work on it without allocating.
//!
//! Every write passes the tombstones at and above its path, and few of them concern it. Decoding
//! them would allocate a path for each of their cuts.
//!
//! ```text
//! removal = count [length] (origin, seen)*, count (relative path, origin, start, newest, total)*
//! length  = the size of the entries that follow, if there are more than `FEW_ORIGINS`
//! ```

use alloc::vec::Vec;

use dd_crdt_causality::{Context, ContextEntry, Dot, ReplicaId, Seqs};
use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::{Reader, Writer};

use crate::tombstone::{Cut, CutKey, CutsSize, Tombstone};
use crate::tree::event::{Removal, bytes, read_varint, signed};
use crate::tree::tables::Tables;

/// Number of origins above which a tombstone records where its cuts start, so that reading them
/// does not take time for each origin.
const FEW_ORIGINS: usize = 8;

/// A tombstone that is borrowed from the tree.
#[derive(Clone, Copy)]
pub(crate) struct PackedTombstone<'a> {
    pub(crate) dot: Dot,
    pub(crate) removal: Removal<'a>,
    pub(crate) tables: &'a Tables,
    /// The path of the tombstone.
    pub(crate) path: &'a [Name],
}

/// One cut of a [`PackedTombstone`].
struct PackedCut<'a> {
    /// The length-prefixed names that lead from the tombstone to the counter.
    names: &'a [u8],
    replica: ReplicaId,
    start: u64,
    cut: Cut,
}

impl<'a> PackedCut<'a> {
    fn names(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let mut rest = self.names;
        core::iter::from_fn(move || bytes(&mut rest))
    }

    fn is_at(&self, relative_path: &[Name]) -> bool {
        self.names().eq(relative_path.iter().map(Name::as_bytes))
    }
}

impl<'a> PackedTombstone<'a> {
    /// Decodes the whole tombstone.
    pub(crate) fn decode(self) -> Tombstone {
        self.decode_with(|_| true)
    }

    /// Decodes the tombstone without its cuts of counters other than the one at `counter`.
    pub(crate) fn decode_for(self, counter: &[Name]) -> Tombstone {
        self.decode_with(|cut| cut.is_at(&counter[self.path.len()..]))
    }

    fn decode_with(self, keeps: impl Fn(&PackedCut<'_>) -> bool) -> Tombstone {
        if self.removal == Removal::OwnOrigin {
            return Tombstone::for_overwrite(self.dot);
        }
        let mut seen = Context::new();
        self.for_each_seen(|origin, entry| _ = seen.push_entry(origin, entry));
        let cuts = self.cuts().filter(keeps).map(|packed| {
            let above = self.path.iter().cloned();
            let key = CutKey {
                path: above.chain(packed.names().map(Name::new)).collect(),
                replica: packed.replica,
                start: packed.start,
            };
            (key, packed.cut)
        });
        Tombstone {
            dot: self.dot,
            seen,
            cuts: cuts.collect(),
        }
    }

    /// Calls `each` for every entry of the context that the removal saw.
    pub(crate) fn for_each_seen(self, mut each: impl FnMut(ReplicaId, ContextEntry)) {
        match self.removal {
            Removal::OwnOrigin => each(
                self.dot.replica,
                ContextEntry::Seen(Seqs::up_to(self.dot.seq - 1)),
            ),
            Removal::Packed(packed) | Removal::Heir(packed) => {
                read_seen(packed, |origin, entry| {
                    each(self.tables.origin(origin), entry);
                });
            }
        }
    }

    /// Returns `true` if the removal saw `dot`.
    pub(crate) fn has_seen(self, dot: Dot) -> bool {
        let mut has_seen = false;
        self.for_each_seen(|origin, entry| has_seen |= entry.contains(origin, dot));
        has_seen
    }

    /// Returns `true` if the tombstone cuts the run that `replica` began with the event `start`.
    pub(crate) fn cuts_run(self, replica: ReplicaId, start: u64) -> bool {
        self.cuts()
            .any(|cut| (cut.replica, cut.start) == (replica, start))
    }

    /// Returns `true` if the tombstone cuts a run of a replica that `is_wanted` accepts.
    pub(crate) fn cuts_run_of(self, is_wanted: impl Fn(ReplicaId) -> bool) -> bool {
        self.cuts().any(|cut| is_wanted(cut.replica))
    }

    /// Returns the number of cuts and their packed size, without reading them.
    pub(crate) fn cuts_size(self) -> CutsSize {
        let (count, packed) = self.packed_cuts().unwrap_or_default();
        let bytes = packed.len();
        CutsSize { count, bytes }
    }

    /// Returns `true` if `other`, which is at or above this tombstone, makes it redundant.
    pub(crate) fn is_covered_by(self, other: &Tombstone) -> bool {
        // Successive resets of a counter cut different runs, so the first cut usually decides.
        let may_be_covered = self.cuts().next().is_none_or(|first| {
            let path = self.path.iter().map(Name::as_bytes).chain(first.names());
            other.cuts.has_run(path, first.replica, first.start)
        });
        may_be_covered && self.decode().is_covered_by(&other.seen, &other.cuts)
    }

    /// Returns `true` if this tombstone makes `other`, which is at or below it, redundant.
    pub(crate) fn covers(self, other: &Tombstone) -> bool {
        let cuts_first_run = || {
            let first_run = other.cuts.keys().next();
            first_run.is_none_or(|run| self.cuts_run(run.replica, run.start))
        };
        // `other` is usually the newer one, so either test fails. Start with the shorter one.
        let origins = other.seen.origins();
        let may_cover = match origins > FEW_ORIGINS && origins > self.cuts_size().count {
            true => cuts_first_run() && self.has_seen_newest_of(&other.seen),
            false => self.has_seen_newest_of(&other.seen) && cuts_first_run(),
        };
        may_cover && {
            let Tombstone { seen, cuts, .. } = self.decode();
            other.is_covered_by(&seen, &cuts)
        }
    }

    /// Returns `true` if the removal saw the newest event of each origin in `events`.
    fn has_seen_newest_of(self, events: &Context) -> bool {
        // Both are sorted by origin, so one pass is enough.
        let mut newest = events
            .iter()
            .map(|(origin, seqs)| Dot::new(origin, seqs.max()));
        let mut wanted = newest.next();
        self.for_each_seen(|origin, entry| {
            // A seal can cover several origins.
            while wanted.is_some_and(|dot| entry.contains(origin, dot)) {
                wanted = newest.next();
            }
        });
        wanted.is_none()
    }

    /// Returns the number of cuts, and the bytes that hold them.
    fn packed_cuts(self) -> Option<(usize, &'a [u8])> {
        let (Removal::Packed(packed) | Removal::Heir(packed)) = self.removal else {
            return None;
        };
        let mut rest = packed;
        if read_varint(&mut rest)? > FEW_ORIGINS as u64 {
            bytes(&mut rest)?;
        } else {
            rest = read_seen(packed, |_, _| {})?;
        }
        Some((read_varint(&mut rest)? as usize, rest))
    }

    fn cuts(self) -> impl Iterator<Item = PackedCut<'a>> {
        let (_, mut rest) = self.packed_cuts().unwrap_or_default();
        core::iter::from_fn(move || {
            let depth = read_varint(&mut rest)?;
            let names = rest;
            for _ in 0..depth {
                bytes(&mut rest)?;
            }
            Some(PackedCut {
                names: &names[..names.len() - rest.len()],
                replica: self.tables.origin(read_varint(&mut rest)?),
                start: read_varint(&mut rest)?,
                cut: Cut {
                    newest: read_varint(&mut rest)?,
                    total: signed(&mut rest)?,
                },
            })
        })
    }
}

/// Calls `each` with the origin index and entry of every context entry at the front of `packed`.
/// Returns the bytes that follow.
fn read_seen(packed: &[u8], mut each: impl FnMut(u64, ContextEntry)) -> Option<&[u8]> {
    let mut r = Reader::new(packed);
    let count = r.varint().ok()?;
    if count > FEW_ORIGINS as u64 {
        r.varint().ok()?;
    }
    for _ in 0..count {
        each(r.varint().ok()?, ContextEntry::decode(&mut r).ok()?);
    }
    Some(r.rest())
}

/// Packs the tombstone `removal`, whose path has `depth` names. `tables` must already contain every
/// origin that it refers to.
pub(crate) fn pack(removal: &Tombstone, tables: &Tables, depth: usize) -> Vec<u8> {
    let mut w = Writer::new();
    let number = |origin| tables.origin_index(origin).unwrap_or_default();
    w.count(removal.seen.entries());
    let start = w.len();
    removal.seen.for_each_entry(|origin, entry| {
        w.varint(number(origin));
        entry.encode(&mut w);
    });
    if removal.seen.entries() > FEW_ORIGINS {
        w.varint_before(start, (w.len() - start) as u64);
    }
    w.count(removal.cuts.len());
    for (key, cut) in removal.cuts.iter() {
        let below = key.path.get(depth..).unwrap_or_default();
        w.count(below.len());
        below.iter().for_each(|name| w.bytes(name));
        w.varint(number(key.replica));
        w.varint(key.start);
        w.varint(cut.newest);
        w.signed(cut.total);
    }
    w.finish()
}
