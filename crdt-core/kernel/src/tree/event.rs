//! The packed in-memory encoding of the events at one path.
//!
//! An event is kept while its value is live, or until every replica has seen its removal. Value and
//! removal share one record, so an overwritten register takes no more space than a new one. Events
//! are concatenated in dot order.
//!
//! An *overwrite* is a live event that removed the earlier events of its own origin and nothing
//! else. Its tombstone is a single bit, which stays set after it has been
//! [collected](crate::DotStore::collect_overwrites).
//!
//! ```text
//! event   = kind origin seq [removal] [value]
//! kind    = the sum of
//!             the value:   0 none, 1 unit, 2 bytes, 3 counter run
//!             the removal: 0 none, 4 explicit, 8 all earlier events of the same origin,
//!                          16 explicit, from an event that started an heir's run
//!             32 if the run has a cut
//! origin  = index into the origin table
//! removal = length, and the bytes that `packed_tombstone.rs` describes
//! value   = length bytes, or for a run: start, total, [cut_seq, cut_total]
//! ```

use dd_crdt_causality::Dot;
use dd_crdt_encoding::Name;
use dd_crdt_encoding::codec::{Reader, Writer};

use crate::tree::packed_tombstone::PackedTombstone;
use crate::tree::tables::Tables;
use crate::value::{EntryRef, Run, ValueRef};

const LIVE: u8 = 3;
const UNIT: u8 = 1;
const BYTES: u8 = 2;
const RUN: u8 = 3;
const REMOVES: u8 = 4;
const REMOVES_OWN: u8 = 8;
const HEIR: u8 = 16;
const CUT: u8 = 32;

/// A decoded event, borrowing from the packed bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Event<'a> {
    /// Index into the origin table.
    pub(crate) origin: u64,
    pub(crate) seq: u64,
    /// The value that the event wrote, if it is still live.
    pub(crate) value: Option<ValueRef<'a>>,
    pub(crate) removal: Option<Removal<'a>>,
}

/// Describes what an event removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Removal<'a> {
    /// All earlier events from the same origin, and nothing else.
    OwnOrigin,
    Packed(&'a [u8]),
    /// Like `Packed`, for an event that inherited the counter runs (per-replica totals) of earlier
    /// incarnations.
    Heir(&'a [u8]),
}

impl Removal<'_> {
    /// Returns `true` if the event started an heir's run, which takes over the counter runs of
    /// earlier incarnations.
    pub(crate) fn starts_heir_run(&self) -> bool {
        matches!(self, Self::Heir(_))
    }
}

impl<'a> Event<'a> {
    /// Returns `true` if the event has a live value or a removal, and so must be kept.
    pub(crate) fn is_needed(&self) -> bool {
        self.value.is_some() || self.removal.is_some()
    }

    /// Returns `true` if the event is not a counter run and removed no events from other origins. A
    /// later overwrite from the same origin then replaces it completely.
    pub(crate) fn is_plain(&self) -> bool {
        !matches!(self.value, Some(ValueRef::Run(_)))
            && matches!(self.removal, None | Some(Removal::OwnOrigin))
    }

    /// Returns `true` if the event is live and removed exactly the earlier events of its origin.
    #[inline]
    pub(crate) fn is_overwrite(&self) -> bool {
        self.value.is_some() && matches!(self.removal, Some(Removal::OwnOrigin))
    }

    /// Drops the removal of an overwrite that has been collected. Call this before dropping the
    /// value, or the removal would become a tombstone again.
    #[inline]
    pub(crate) fn without_collected(mut self, tables: &Tables) -> Self {
        if self.is_overwrite() && self.seq <= tables.collected(self.origin) {
            self.removal = None;
        }
        self
    }

    /// Returns the event's entry, if its value is live.
    #[inline]
    pub(crate) fn entry(&self, tables: &Tables) -> Option<EntryRef<'a>> {
        let dot = || self.dot(tables);
        self.value.map(|value| EntryRef { dot: dot(), value })
    }

    /// Returns the event and its counter run (one replica's total), or `None` if its value is not a
    /// run.
    pub(crate) fn with_run(self) -> Option<(Self, Run)> {
        match self.value {
            Some(ValueRef::Run(run)) => Some((self, run)),
            _ => None,
        }
    }

    /// Fills in a missing value or removal from `other`, another record of the same event.
    pub(crate) fn merged_with(self, other: Option<Self>) -> Self {
        Self {
            value: self.value.or(other.and_then(|other| other.value)),
            removal: self.removal.or(other.and_then(|other| other.removal)),
            ..self
        }
    }

    pub(crate) fn write(&self, w: &mut Writer) {
        let value = match self.value {
            None => 0,
            Some(ValueRef::Unit) => UNIT,
            Some(ValueRef::Bytes(_)) => BYTES,
            Some(ValueRef::Run(run)) if (run.cut_seq, run.cut_total) == (0, 0) => RUN,
            Some(ValueRef::Run(_)) => RUN | CUT,
        };
        let removal = match self.removal {
            None => 0,
            Some(Removal::OwnOrigin) => REMOVES_OWN,
            Some(Removal::Packed(_)) => REMOVES,
            Some(Removal::Heir(_)) => HEIR,
        };
        w.byte(value | removal);
        w.varint(self.origin);
        w.varint(self.seq);
        if let Some(Removal::Packed(bytes) | Removal::Heir(bytes)) = self.removal {
            w.bytes(bytes);
        }
        match self.value {
            None | Some(ValueRef::Unit) => {}
            Some(ValueRef::Bytes(bytes)) => w.bytes(bytes),
            Some(ValueRef::Run(run)) => {
                w.varint(run.start);
                w.signed(run.total);
                if value & CUT != 0 {
                    w.varint(run.cut_seq);
                    w.signed(run.cut_total);
                }
            }
        }
    }

    /// Writes the event, unless it has neither a value nor a removal.
    pub(crate) fn write_if_needed(&self, w: &mut Writer) {
        if self.is_needed() {
            self.write(w);
        }
    }

    #[inline]
    pub(crate) fn dot(&self, tables: &Tables) -> Dot {
        tables.dot(self.origin, self.seq)
    }

    /// Returns the event's tombstone, unless it has none or that has been collected. `path` is
    /// the path of this event.
    pub(crate) fn tombstone(
        &self,
        tables: &'a Tables,
        path: &'a [Name],
    ) -> Option<PackedTombstone<'a>> {
        Some(PackedTombstone {
            removal: self.without_collected(tables).removal?,
            dot: self.dot(tables),
            tables,
            path,
        })
    }
}

/// An iterator that decodes the packed events at one path, in dot order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Events<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Events<'a> {
    type Item = Event<'a>;

    #[inline]
    fn next(&mut self) -> Option<Event<'a>> {
        let (kind, rest) = self.0.split_first()?;
        self.decode(*kind, rest)
    }
}

impl<'a> Events<'a> {
    /// Decodes the event of `kind` at the front of `rest`, and advances past it. Kept out of `next`
    /// so that reaching the end costs no call.
    fn decode(&mut self, kind: u8, mut rest: &'a [u8]) -> Option<Event<'a>> {
        let origin = read_varint(&mut rest)?;
        let seq = read_varint(&mut rest)?;
        let removal = match kind & (REMOVES | REMOVES_OWN | HEIR) {
            0 => None,
            REMOVES_OWN => Some(Removal::OwnOrigin),
            REMOVES => Some(Removal::Packed(bytes(&mut rest)?)),
            _ => Some(Removal::Heir(bytes(&mut rest)?)),
        };
        let value = match kind & LIVE {
            0 => None,
            UNIT => Some(ValueRef::Unit),
            BYTES => Some(ValueRef::Bytes(bytes(&mut rest)?)),
            _ => {
                let start = read_varint(&mut rest)?;
                let total = signed(&mut rest)?;
                let (mut cut_seq, mut cut_total) = (0, 0);
                if kind & CUT != 0 {
                    (cut_seq, cut_total) = (read_varint(&mut rest)?, signed(&mut rest)?);
                }
                Some(ValueRef::Run(Run {
                    start,
                    total,
                    cut_seq,
                    cut_total,
                }))
            }
        };
        self.0 = rest;
        Some(Event {
            origin,
            seq,
            value,
            removal,
        })
    }
}

/// The header of an event: its kind and dot, without the value and removal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventHeader {
    kind: u8,
    /// Index into the origin table.
    pub(crate) origin: u64,
    pub(crate) seq: u64,
}

impl EventHeader {
    pub(crate) fn is_live(&self) -> bool {
        self.kind & LIVE != 0
    }

    pub(crate) fn has_run(&self) -> bool {
        self.kind & LIVE == RUN
    }

    pub(crate) fn removes(&self) -> bool {
        self.kind & (REMOVES | REMOVES_OWN | HEIR) != 0
    }

    /// Returns `true` if the event is live and removed exactly the earlier events of its origin.
    pub(crate) fn is_overwrite(&self) -> bool {
        self.is_live() && self.kind & REMOVES_OWN != 0
    }

    /// Returns `true` if the event has a tombstone that takes space, unlike that of an overwrite.
    pub(crate) fn has_counted_tombstone(&self) -> bool {
        self.removes() && !self.is_overwrite()
    }

    /// Returns `true` if the event inherited the counter runs of earlier incarnations.
    pub(crate) fn starts_heir_run(&self) -> bool {
        self.kind & HEIR != 0
    }

    pub(crate) fn dot(&self, tables: &Tables) -> Dot {
        tables.dot(self.origin, self.seq)
    }
}

/// An iterator over the headers of the packed events at one path. Cheaper than `Events`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventHeaders<'a>(pub(crate) &'a [u8]);

impl EventHeaders<'_> {
    /// Returns `true` if the next event is a counter run from `origin`.
    #[inline]
    pub(crate) fn begins_with_run_of(&self, origin: u64) -> bool {
        let next = self.0.split_first();
        next.is_some_and(|(kind, mut rest)| {
            kind & LIVE == RUN && read_varint(&mut rest) == Some(origin)
        })
    }
}

impl Iterator for EventHeaders<'_> {
    type Item = EventHeader;

    #[inline(always)]
    fn next(&mut self) -> Option<EventHeader> {
        let (kind, mut rest) = self.0.split_first()?;
        let head = EventHeader {
            kind: *kind,
            origin: read_varint(&mut rest)?,
            seq: read_varint(&mut rest)?,
        };
        if kind & (REMOVES | HEIR) != 0 {
            bytes(&mut rest)?;
        }
        match kind & LIVE {
            0 | UNIT => {}
            BYTES => _ = bytes(&mut rest)?,
            _ => {
                let numbers = if kind & CUT == 0 { 2 } else { 4 };
                for _ in 0..numbers {
                    let last = rest.iter().position(|byte| byte & 0x80 == 0)?;
                    rest = &rest[last + 1..];
                }
            }
        }
        self.0 = rest;
        Some(head)
    }
}

/// Writes an event that is live but has no payload (`Value::Unit`) and no removal.
#[inline]
pub(crate) fn write_unit_event(origin: u64, seq: u64, w: &mut Writer) {
    w.byte(UNIT);
    w.varint(origin);
    w.varint(seq);
}

/// Reads the total of the counter run at the front of `rest`. Returns `None` for any other event,
/// and for a run that has a cut or a removal.
#[inline(always)]
pub(crate) fn read_plain_total(rest: &mut &[u8]) -> Option<i128> {
    let (&RUN, mut tail) = rest.split_first()? else {
        return None;
    };
    // Skip the origin, the sequence number and the start of the run.
    read_varint(&mut tail)?;
    read_varint(&mut tail)?;
    read_varint(&mut tail)?;
    let total = signed(&mut tail)?;
    *rest = tail;
    Some(total)
}

/// An iterator over the `(origin, seq)` of events that are live and have neither a payload nor a
/// removal, such as set insertions. Stops at the first event of any other kind.
#[derive(Clone, Debug)]
pub(crate) struct UnitEvents<'a>(pub(crate) &'a [u8]);

impl Iterator for UnitEvents<'_> {
    type Item = (u64, u64);

    #[inline]
    fn next(&mut self) -> Option<(u64, u64)> {
        let (kind, mut rest) = self.0.split_first()?;
        if *kind != UNIT {
            return None;
        }
        let unit = (read_varint(&mut rest)?, read_varint(&mut rest)?);
        self.0 = rest;
        Some(unit)
    }
}

/// Returns `(origin, seq)` if `events` is a single live event with no payload and no removal.
#[inline]
pub(crate) fn only_unit(events: &[u8]) -> Option<(u64, u64)> {
    let mut units = UnitEvents(events);
    units.next().filter(|_| units.0.is_empty())
}

/// Returns `true` if any of `events` has a live value.
#[inline]
pub(crate) fn any_live(events: &[u8]) -> bool {
    match events.first() {
        None => false,
        // Usually the first event is live.
        Some(kind) => kind & LIVE != 0 || EventHeaders(events).any(|event| event.is_live()),
    }
}

/// Reads a varint from the front of `rest`. Unlike a [`Reader`], it skips validation, because we
/// wrote the bytes ourselves and this is a hot path.
#[inline]
pub(crate) fn read_varint(rest: &mut &[u8]) -> Option<u64> {
    let (first, mut tail) = rest.split_first()?;
    let mut n = u64::from(first & 0x7f);
    let (mut byte, mut shift) = (*first, 7);
    while byte & 0x80 != 0 {
        (byte, tail) = tail.split_first().map(|(byte, tail)| (*byte, tail))?;
        n |= u64::from(byte & 0x7f) << shift;
        shift += 7;
    }
    *rest = tail;
    Some(n)
}

/// Reads a length-prefixed byte string from the front of `rest`.
#[inline]
pub(crate) fn bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = read_varint(rest)? as usize;
    let (bytes, tail) = rest.split_at_checked(len)?;
    *rest = tail;
    Some(bytes)
}

#[inline(always)]
pub(crate) fn signed(rest: &mut &[u8]) -> Option<i128> {
    // Fast path: most totals take one byte, and nearly all fit in 63 bits.
    let is_last = |byte: &u8| byte & 0x80 == 0;
    if rest.first().is_some_and(is_last) || rest.iter().take(9).any(is_last) {
        let n = read_varint(rest)?;
        return Some(i128::from((n >> 1) as i64 ^ -((n & 1) as i64)));
    }
    wide_signed(rest)
}

#[cold]
fn wide_signed(rest: &mut &[u8]) -> Option<i128> {
    let mut r = Reader::new(rest);
    let n = r.signed().ok()?;
    *rest = r.rest();
    Some(n)
}
