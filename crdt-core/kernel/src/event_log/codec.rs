//! The wire encoding of event logs. It shares `origin` and `removal` with the
//! [encoding of units](crate::delta::codec).
//!
//! ```text
//! log    = count origin*  count record*
//! record = kind step count name* [removal] [payload]
//! kind   = 0 no value, 1 unit, 2 bytes, 3 run (start total cut_seq cut_total)
//!          + 4 if the event also removed something here; a removal follows
//!          + 8 instead if it saw all earlier events of its origin and nothing else
//! step   = the sequence number, minus that of the previous record, minus 1
//! name   = 0 if the previous record has the same name at this depth,
//!          1 if the record before that has, else length + 2, bytes
//! ```
//!
//! The origins are those that the removals name. The origin of the events is not encoded.

use alloc::vec;

use dd_crdt_causality::{Dot, MAX_SEQ, ReplicaId, holds};
use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};
use dd_crdt_encoding::{Name, Path};

use crate::delta::reader::{MAX_ITEMS, UnitReader};
use crate::delta::writer::{Origins, write_removal, write_value};
use crate::event_log::{
    EventLog, LoggedRemoval, MAX_BYTES, MAX_EVENTS, Record, RemovalKind, Span, ValueKind,
    size_of_event,
};
use crate::size_limits::Limits;
use crate::value::ValueRef;

const VALUE_MASK: u8 = 3;
const UNIT: u8 = 1;
const BYTES: u8 = 2;
const RUN: u8 = 3;
const WITH_REMOVAL: u8 = 4;
const WITH_OWN: u8 = 8;
/// Number of previous records whose names a record can refer to.
const RECENT_RECORDS: usize = 2;
const TOO_LARGE: DecodeError = DecodeError::Limit("size of a log");

impl EventLog {
    /// Encodes the events after the sequence number `seen`, except for those that later ones have
    /// replaced. Returns `None` if the log no longer has them all, or if they take more than about
    /// `max_bytes`.
    pub fn encode_after(&self, seen: u64, max_bytes: usize) -> Option<Writer> {
        if !self.has_all_after(seen) && holds!("log-push-has-all-events") {
            return None;
        }
        let records = &self.records[self.index_of(seen + 1)..];
        let start = records.first().map_or(self.lengths(), |first| first.start);
        let bytes = self.heap_bytes - start.heap_bytes as usize;
        if bytes > max_bytes {
            return None;
        }
        let mut is_replaced = vec![false; records.len()];
        for record in records.iter().filter(|record| record.replaces > seen) {
            let at = records.binary_search_by_key(&record.replaces, |other| other.seq);
            if let Some(at) = at.ok().filter(|_| holds!("log-push-skips-replaced-events")) {
                is_replaced[at] = true;
            }
        }

        let mut w = Writer::with_room(bytes / 2);
        let mut origins = Origins::default();
        for tombstone in &self.tombstones[start.tombstones as usize..] {
            origins.add_removal(tombstone);
        }
        origins.encode(&mut w);
        w.count(is_replaced.iter().filter(|is| !**is).count());
        let (mut last_seq, mut recent) = (0, [&[][..]; RECENT_RECORDS]);
        for (record, _) in records.iter().zip(is_replaced).filter(|(_, is)| !is) {
            let event = self.event(record);
            w.byte(kind_of(record));
            w.varint(record.seq - last_seq - 1);
            w.count(event.names.len());
            for (depth, name) in event.names.iter().enumerate() {
                match recent.iter().position(|it| it.get(depth) == Some(name)) {
                    Some(back) => w.count(back),
                    None => {
                        let name = name.of(&self.bytes);
                        w.count(name.len() + RECENT_RECORDS);
                        w.raw(name);
                    }
                }
            }
            if let LoggedRemoval::Explicit(tombstone) = event.removal {
                write_removal(&mut w, &origins, event.names.len(), tombstone);
            }
            if let Some(value) = event.value {
                write_value(&mut w, value);
            }
            last_seq = record.seq;
            recent = [event.names, recent[0]];
        }
        Some(w)
    }

    /// Decodes the events of `origin` from all of `bytes`.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the input is malformed, exceeds `limits`, or has more than
    /// a log can hold. Repeated names count in full, because the store does not share them.
    pub fn decode(bytes: &[u8], origin: ReplicaId, limits: &Limits) -> Result<Self, DecodeError> {
        if u32::try_from(bytes.len()).is_err() {
            return Err(TOO_LARGE);
        }
        let mut r = Reader::new(bytes);
        let mut reader = UnitReader::new(&mut r, limits, MAX_ITEMS)?;
        let count = reader.r.count()?;
        if count > MAX_EVENTS {
            return Err(TOO_LARGE);
        }
        let mut log = Self::new(Dot::new(origin, 1));
        log.records.reserve_exact(count);
        log.names.reserve(2 * count);
        log.bytes.reserve_exact(bytes.len());
        for _ in 0..count {
            log.decode_record(&mut reader, limits)?;
        }
        r.finish()?;
        Ok(log)
    }

    fn decode_record(
        &mut self,
        reader: &mut UnitReader<'_, '_>,
        limits: &Limits,
    ) -> Result<(), DecodeError> {
        let (start, kind) = (self.lengths(), reader.r.byte()?);
        let seq = self.seqs.end.saturating_add(reader.r.varint()?);
        if seq > MAX_SEQ {
            return Err(DecodeError::Limit("sequence number"));
        }
        let depth = u16::try_from(reader.r.count()?).ok();
        let depth = depth.filter(|depth| usize::from(*depth) <= limits.depth);
        let depth = depth.ok_or(DecodeError::Limit("depth of a path"))?;
        let mut name_bytes = 0_usize;
        for depth in 0..usize::from(depth) {
            let name = self.decode_name(reader.r, depth, limits)?;
            name_bytes = name_bytes.saturating_add(name.of(&self.bytes).len());
            self.names.push(name);
        }
        if name_bytes > MAX_BYTES {
            return Err(TOO_LARGE);
        }
        let removal = match kind & !VALUE_MASK {
            0 if kind != 0 => RemovalKind::None,
            WITH_OWN if seq > 1 => RemovalKind::OwnOrigin,
            WITH_REMOVAL => {
                let names = self.names[start.names as usize..].iter();
                let path: Path = names.map(|name| Name::new(name.of(&self.bytes))).collect();
                let tombstone = reader.removal(&path, Dot::new(self.origin, seq))?;
                if tombstone.saw_all_before() {
                    return Err(DecodeError::NotCanonical);
                }
                self.push_tombstone(tombstone)
            }
            _ => return Err(DecodeError::Invalid("kind of an event")),
        };
        let value = match kind & VALUE_MASK {
            UNIT => Some(ValueRef::Unit),
            BYTES => Some(ValueRef::Bytes(reader.payload()?)),
            RUN => Some(ValueRef::Run(reader.run(seq)?)),
            _ => None,
        };
        self.heap_bytes += size_of_event(depth.into(), name_bytes, value);
        if self.heap_bytes > MAX_BYTES {
            return Err(TOO_LARGE);
        }
        let (value, payload) = self.push_value(value);
        self.seqs.end = seq + 1;
        self.records.push(Record {
            seq,
            replaces: 0,
            start,
            payload,
            depth,
            value,
            removal,
        });
        Ok(())
    }

    #[inline]
    fn decode_name(
        &mut self,
        r: &mut Reader<'_>,
        depth: usize,
        limits: &Limits,
    ) -> Result<Span, DecodeError> {
        let head = usize::try_from(r.varint()?).unwrap_or(usize::MAX);
        match head.checked_sub(RECENT_RECORDS) {
            Some(len) if len <= limits.element => Ok(self.push_bytes(r.raw(len)?)),
            Some(_) => Err(DecodeError::Limit("length of a path component")),
            None => {
                let name = self.recent_name(head + 1, depth);
                name.ok_or(DecodeError::Invalid("repeated component"))
            }
        }
    }
}

fn kind_of(record: &Record) -> u8 {
    let value = match record.value {
        ValueKind::None => 0,
        ValueKind::Unit => UNIT,
        ValueKind::Bytes => BYTES,
        ValueKind::Run => RUN,
    };
    match record.removal {
        RemovalKind::None => value,
        RemovalKind::OwnOrigin => value | WITH_OWN,
        RemovalKind::Explicit => value | WITH_REMOVAL,
    }
}
