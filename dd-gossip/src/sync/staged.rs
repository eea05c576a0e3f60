//! Holds the parts of an incoming reconciliation until the last one has arrived.
//!
//! The parts of a reconciliation can contain the whole store, and take several times its size when
//! decoded. They are therefore kept as received, and freed while the commit applies them.

use crdt_core::codec::{Reader, Writer};
use crdt_core::kernel::{DotStore, Unit, Value};
use crdt_core::{Context, Dot, Limits, VersionVector};

use crate::FrameError;
use crate::keyspace::dot_set::DotSet;
use crate::keyspace::key_space::KeySpace;
use crate::wire::message::Message;

/// Size in bytes of the buffers that messages are packed into. Once freed, a buffer this large can
/// serve any allocation, whereas the memory of a single message could only be reused for
/// allocations of a similar size.
const SEGMENT_SIZE: usize = 1024 * 1024;
/// Maximum size of the length that precedes a message, in bytes.
const LENGTH_SIZE: usize = 10;

/// The received parts of a reconciliation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Staged {
    /// Our events that are still live on the sender.
    kept: Context,
    segments: Vec<Segment>,
    /// The total size of the messages in `segments`.
    bytes: usize,
    /// All events in the messages received so far.
    events: DotSet,
    /// Those of `events` that came with a value. The others came only as tombstones.
    values: DotSet,
    value_count: u64,
    atomic_groups: usize,
    /// The first validation error. It is only reported at the end, when we have the sender's
    /// context. If the sender has events under our ID that we never created, that context shows
    /// whether it has sealed our incarnation, which marks all its sequence numbers as seen.
    error: Option<FrameError>,
}

/// A sequence of [`Message::Part`]s, each preceded by its length.
#[derive(Clone, Debug)]
struct Segment {
    messages: Vec<u8>,
    /// The limits under which the messages were first decoded.
    limits: Limits,
    has_counters: bool,
}

impl Segment {
    /// Decodes the messages, one at a time.
    fn into_units(self) -> impl Iterator<Item = Unit> {
        let mut offset = 0;
        std::iter::from_fn(move || self.next_unit(&mut offset))
    }

    /// Decodes the message at `offset`, and advances `offset` past it.
    fn next_unit(&self, offset: &mut usize) -> Option<Unit> {
        if *offset == self.messages.len() {
            return None;
        }
        let mut r = Reader::new(&self.messages[*offset..]);
        let message = r.bytes().map(|bytes| Message::decode(bytes, &self.limits));
        *offset = self.messages.len() - r.remaining();
        match message {
            Ok(Ok(Message::Part(part))) => Some(part.unit),
            _ => unreachable!("a staged message was decoded as a part when it arrived"),
        }
    }
}

impl Staged {
    /// Records that `dots` are live on the sender.
    pub(crate) fn keep(&mut self, dots: &Context) {
        self.kept.union(dots);
    }

    pub(crate) fn kept(&self) -> &Context {
        &self.kept
    }

    /// Returns the approximate memory in use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn events(&self) -> impl Iterator<Item = Dot> {
        self.events.iter()
    }

    pub(crate) fn value_count(&self) -> u64 {
        self.value_count
    }

    pub(crate) fn atomic_group_count(&self) -> usize {
        self.atomic_groups
    }

    /// Returns the error of the first invalid part, if any.
    pub(crate) fn check(&self) -> Result<(), FrameError> {
        self.error.clone().map_or(Ok(()), Err)
    }

    /// Stages `message`, which decodes to a part with the delta `unit` under `limits`. `events` is
    /// the result of validating that delta.
    pub(crate) fn stage(
        &mut self,
        message: &[u8],
        limits: Limits,
        unit: &Unit,
        events: Result<Vec<Dot>, FrameError>,
    ) {
        if self.error.is_some() || unit.is_empty() {
            return;
        }
        self.error = events.and_then(|events| self.add_events(&events)).err();
        self.atomic_groups += unit.atomic_groups.len();
        self.bytes += message.len();
        let size = LENGTH_SIZE + message.len();
        let has_room = |last: &Segment| {
            last.limits == limits && last.messages.capacity() - last.messages.len() >= size
        };
        let mut segment = match self.segments.pop() {
            Some(last) if has_room(&last) => last,
            full => {
                self.segments.extend(full);
                // Most reconciliations are small, so start with small segments.
                let capacity = self.bytes.min(SEGMENT_SIZE) / size * size;
                Segment {
                    messages: Vec::with_capacity(capacity.max(size)),
                    limits,
                    has_counters: false,
                }
            }
        };
        let mut w = Writer::with_room(size);
        w.bytes(message);
        segment.messages.extend_from_slice(w.written());
        for entry in unit.adds.iter().flat_map(|(_, entries)| entries) {
            self.values.insert(entry.dot);
            self.value_count += 1;
            segment.has_counters |= matches!(entry.value, Value::Run(_));
        }
        self.segments.push(segment);
    }

    fn add_events(&mut self, events: &[Dot]) -> Result<(), FrameError> {
        // Reject an event that we have already received. It can't be a legitimate repeat, because
        // the sender puts all events at one path into the same message.
        match events.iter().all(|dot| self.events.insert(*dot)) {
            true => Ok(()),
            false => Err(FrameError::Untrue("the same event at two paths")),
        }
    }

    /// Applies the reconciliation to `keys`. `context` and the garbage collection `floor` are the
    /// sender's.
    pub(crate) fn commit(self, keys: &mut KeySpace, context: &Context, floor: &VersionVector) {
        let continued = self.continued_runs(keys.store());
        let is_dead = |dot| {
            context.contains(dot)
                && !self.kept.contains(dot)
                && !self.values.contains(dot)
                && !continued.contains(dot)
        };
        let units = self.segments.into_iter().flat_map(Segment::into_units);
        keys.commit(is_dead, units, context, floor);
    }

    /// Returns the per-replica counter entries in `store` for which the sender has a later version.
    /// We merge them with that version instead of removing them, because our copy may record a
    /// later reset.
    fn continued_runs(&self, store: &DotStore) -> DotSet {
        let mut continued = DotSet::default();
        for segment in self.segments.iter().filter(|segment| segment.has_counters) {
            let mut offset = 0;
            while let Some(unit) = segment.next_unit(&mut offset) {
                for (path, entries) in &unit.adds {
                    let Some(node) = store.root().get(path) else {
                        continue;
                    };
                    for entry in entries {
                        if matches!(entry.value, Value::Run(_))
                            && let Some((local, _)) = node.run(entry.dot.replica)
                            && local.seq < entry.dot.seq
                        {
                            continued.insert(local);
                        }
                    }
                }
            }
        }
        continued
    }
}
