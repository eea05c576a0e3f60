//! The encoding of the changes in a sync message.
//!
//! This is the kernel's encoding of a [`Unit`], without what the receiver can look up in the
//! sender's context. A tombstone lists all earlier writers of its path, nearly always with the same
//! events as that context, and would otherwise grow by 20 bytes with each of them.
//!
//! ```text
//! changes = base events
//! base    = context: the events that the receiver must already have
//! events  = origins unit implied*
//! origins = positions, count id*: the unit's list of origins
//! unit    = the encoded unit after its list of origins
//! implied = positions, for each tombstone: the entries to add to the events that it saw
//! ```
//!
//! [`crate::context_index`] defines `context` and `positions`. The records of a saved file have
//! `events` too, so their encoding and limits must stay readable.

use alloc::vec::Vec;
use core::cell::LazyCell;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};
use dd_crdt_kernel::{Limits, MAX_DECODED_TOMBSTONES, Tombstone, Unit};

use crate::context_index::{ContextIndex, heap_bytes};
use crate::delta::{check_unit_with, is_too_large};
use crate::guard::Guard;
use crate::{Context, ReplicaId};

/// Maximum heap size in bytes of the implied entries of one message, beyond one copy of the
/// sender's context. Three bytes can imply all of it, so a small message could otherwise exhaust
/// the memory. A sender writes further tombstones in full.
const MAX_IMPLIED_BYTES: usize = 2 * 1024 * 1024;

/// The events that bring a replica from `base` to the sender's context.
pub(super) struct Changes {
    pub(super) base: Context,
    pub(super) unit: Unit,
}

impl Changes {
    /// Encodes the changes for a receiver that knows the sender's `context`. Returns `None` if they
    /// are too many to decode at once.
    pub(super) fn encode(self, context: &Context) -> Option<Vec<u8>> {
        let index = ContextIndex::new(context);
        let mut w = Writer::new();
        index.encode_context(&self.base, &mut w);
        encode_events(self.unit, &index, &mut w)?;
        Some(w.finish())
    }

    /// Decodes the changes of a sender with the given `context`, and passes them to `each` in
    /// [parts](decode_events), with their base.
    pub(super) fn decode(
        bytes: &[u8],
        context: &Context,
        guard: &mut dyn Guard,
        each: &mut dyn FnMut(&Context, Unit) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let index = ContextIndex::new(context);
        let mut r = Reader::new(bytes);
        let base = index.decode_context(&mut r)?;
        decode_events(r, &index, guard, &mut |unit| {
            if !unit.dots().all(|dot| context.contains(dot)) {
                return Err(DecodeError::Invalid("an event outside of the context"));
            }
            each(&base, unit)
        })
    }
}

/// Encodes `unit` for a reader that has the context of `index`. Returns `None` if it is too large
/// to decode.
pub(crate) fn encode_events(
    mut unit: Unit,
    index: &ContextIndex<'_>,
    w: &mut Writer,
) -> Option<()> {
    if is_too_large(&unit) {
        return None;
    }
    let mut implied = Writer::new();
    let mut budget = MAX_IMPLIED_BYTES + heap_bytes(index.context);
    for (_, tombstone) in &mut unit.tombstones {
        let mut positions = Vec::new();
        if let Some(left) = budget.checked_sub(heap_bytes(&tombstone.seen)) {
            budget = left;
            positions = take_implied(&mut tombstone.seen, index);
        }
        ContextIndex::encode_positions(&positions, &mut implied);
    }
    let mut encoded = Writer::new();
    unit.encode(&mut encoded);
    let mut encoded = Reader::new(encoded.written());
    let mut known = Vec::new();
    let mut unknown = Vec::new();
    for id in decode_ids(&mut encoded).ok()? {
        match index.find(id) {
            Some((at, _)) => known.push(at),
            None => unknown.push(id),
        }
    }

    ContextIndex::encode_positions(&known, w);
    encode_ids(&unknown, w);
    w.raw(encoded.rest());
    w.raw(implied.written());
    Some(())
}

/// Decodes the output of [`encode_events`], which must be all that is left in `r`, and passes it to
/// `each`.
///
/// Many removals are passed in parts of their own, before the other events. After an error, the caller
/// has to discard the earlier parts.
pub(crate) fn decode_events(
    mut r: Reader<'_>,
    index: &ContextIndex<'_>,
    guard: &mut dyn Guard,
    each: &mut dyn FnMut(Unit) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let known = index.decode_positions(&mut r)?;
    let mut origins = decode_ids(&mut r)?;
    origins.extend(known.into_iter().map(|(id, _)| id));
    origins.sort_unstable();
    let mut rest = Writer::new();
    encode_ids(&origins, &mut rest);
    rest.raw(r.rest());

    let mut r = Reader::new(rest.written());
    guard.check_unit(r.clone())?;
    let (mut unit, skipped) = Unit::decode_or_skip(&mut r, &Limits::default())?;
    let (mut used, one_copy) = (0, LazyCell::new(|| heap_bytes(index.context)));
    let mut add_implied = |tombstone: &mut Tombstone| {
        let implied = index.decode_part(&mut r)?;
        used += heap_bytes(&implied);
        if used > MAX_IMPLIED_BYTES && used > MAX_IMPLIED_BYTES + *one_copy {
            return Err(DecodeError::Limit("replica ids in tombstones"));
        }
        tombstone.seen.union(&implied);
        Ok(())
    };
    let (mut part, mut skipped_events) = (Unit::default(), Vec::new());
    let mut decoded = unit.tombstones.iter_mut().peekable();
    skipped.for_each(&mut |path, mut tombstone| {
        let dot = tombstone.dot;
        while let Some((_, earlier)) = decoded.next_if(|(at, it)| (at, it.dot) < (&path, dot)) {
            add_implied(earlier)?;
        }
        add_implied(&mut tombstone)?;
        // The tombstones at one path are much cheaper to apply together.
        let is_new_path = part.tombstones.last().is_some_and(|(at, _)| *at != path);
        if is_new_path && part.tombstones.len() >= MAX_DECODED_TOMBSTONES {
            each(core::mem::take(&mut part))?;
        }
        part.tombstones.push((path, tombstone));
        skipped_events.push(dot);
        Ok(())
    })?;
    decoded.try_for_each(|(_, tombstone)| add_implied(tombstone))?;
    r.finish()?;
    check_unit_with(&unit, skipped_events)?;
    if !part.is_empty() {
        each(part)?;
    }
    each(unit)
}

/// Removes the entries of `seen` that equal those of `index`, and returns their positions.
fn take_implied(seen: &mut Context, index: &ContextIndex<'_>) -> Vec<usize> {
    let mut positions = Vec::new();
    let mut kept = Context::new().with_seals_of(seen);
    for (id, seqs) in seen.iter() {
        match index.find(id) {
            Some((at, indexed)) if indexed == seqs => positions.push(at),
            _ => kept.set(id, seqs.clone()),
        }
    }
    *seen = kept;
    positions
}

fn encode_ids(ids: &[ReplicaId], w: &mut Writer) {
    w.count(ids.len());
    for id in ids {
        w.raw(&id.to_bytes());
    }
}

fn decode_ids(r: &mut Reader<'_>) -> Result<Vec<ReplicaId>, DecodeError> {
    (0..r.count()?)
        .map(|_| r.array().map(ReplicaId::from_bytes))
        .collect()
}

#[cfg(test)]
mod tests {
    use dd_crdt_kernel::Cuts;

    use super::*;
    use crate::{Dot, Name};

    const IDS: usize = 1024;
    /// The number of tombstones that may imply the whole context.
    const ALLOWED: usize = MAX_IMPLIED_BYTES / (32 * IDS) + 1;

    fn dot(n: usize) -> Dot {
        Dot::new(ReplicaId::new(n as u64, 1), 1)
    }

    fn removals(count: usize, seen: &Context) -> Changes {
        let mut unit = Unit::default();
        for n in 0..count {
            let tombstone = Tombstone {
                dot: dot(n),
                seen: seen.clone(),
                cuts: Cuts::default(),
            };
            unit.tombstones
                .push(([Name::new(&n.to_be_bytes())].into(), tombstone));
        }
        Changes {
            base: Context::new(),
            unit,
        }
    }

    fn decode(bytes: &[u8], context: &Context) -> Result<Vec<Unit>, DecodeError> {
        let mut parts = Vec::new();
        let mut add = |_: &Context, unit| {
            parts.push(unit);
            Ok(())
        };
        Changes::decode(bytes, context, &mut (), &mut add).map(|()| parts)
    }

    #[test]
    fn many_removals_are_decoded_in_parts() {
        let count = 2 * MAX_DECODED_TOMBSTONES + 1;
        let context = (0..count).map(dot).collect();
        let mut changes = removals(count, &Context::new());
        let parts = decode(
            &removals(count, &Context::new()).encode(&context).unwrap(),
            &context,
        );
        let parts = Vec::from_iter(parts.unwrap().into_iter().map(|it| it.tombstones));
        assert!(parts.iter().all(|it| it.len() <= MAX_DECODED_TOMBSTONES));
        assert!(parts.concat() == changes.unit.tombstones);

        changes.unit.tombstones[count - 1].1.dot = dot(0);
        let error = decode(&changes.encode(&context).unwrap(), &context).err();
        assert_eq!(error, Some(DecodeError::Invalid("one event at two paths")));
    }

    #[test]
    fn a_sender_writes_tombstones_beyond_the_limit_in_full() {
        let context = (0..IDS).map(dot).collect();
        let bytes = removals(ALLOWED + 1, &context).encode(&context).unwrap();
        assert!(decode(&bytes, &context).unwrap() == [removals(ALLOWED + 1, &context).unit]);
    }

    #[test]
    fn a_small_message_cannot_imply_more_than_the_limit() {
        let context = (0..IDS).map(dot).collect();
        let mut all = Writer::new();
        ContextIndex::encode_positions(&Vec::from_iter(0..IDS), &mut all);
        let error = DecodeError::Limit("replica ids in tombstones");
        for (count, expected) in [(ALLOWED, None), (ALLOWED + 1, Some(error))] {
            let mut bytes = removals(count, &Context::new()).encode(&context).unwrap();
            bytes.truncate(bytes.len() - count);
            bytes.extend(all.written().repeat(count));
            assert_eq!(decode(&bytes, &context).err(), expected);
        }
    }
}
