//! The positions of recent `XREAD` replies, for readers that change connections.
//!
//! A client continues from the last ID that it received, but entries with lower IDs can arrive late
//! from other nodes. Each connection therefore remembers its exact position. This table is the
//! fallback for a pooled client that sends its next read on another connection. It cannot tell
//! readers apart, so it returns the position that all of them have reached, and entries may be
//! delivered twice.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use dd_redis_types::stream::{Id, Position};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum estimated size of a node's table of stream positions, in bytes. It is also
/// limited to a thirty-second of the memory limit. The oldest positions are dropped first.
pub const MAX_POSITION_BYTES: usize = 16 * 1024 * 1024;
/// Estimated size of a table slot in bytes, excluding the stream name and the position's IDs and ID
/// ranges.
const SLOT_BYTES: usize = 512;
/// Estimated size of each per-writer ID or ID range in a stream position, in bytes.
const RECORD_BYTES: usize = 64;
/// How long a position is kept for slower readers after another reader has passed it. Without a
/// limit, a reader that never returns would make the others repeat entries forever.
const SLOW_READER_GRACE: Duration = Duration::from_secs(10);

/// A stream's store key, and the ID from which a reader continues.
type Key = (Arc<[u8]>, Id);

/// The positions of all connections of a node.
#[derive(Debug, Default)]
pub struct RecentPositions(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    slots: BTreeMap<Key, Slot>,
    /// The keys of `slots`, oldest first.
    order: VecDeque<Key>,
    bytes: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct Slot {
    position: Position,
    /// Number of readers that stopped at this ID and have not moved on.
    readers: usize,
    /// When the readers at this ID began to disagree about which entries they have received.
    ///
    /// While they disagree, `position` holds only the entries that all of them have, so that the
    /// slowest reader misses none. After `SLOW_READER_GRACE`, the next differing position replaces
    /// it and this field is cleared.
    contested_since: Option<Instant>,
}

impl RecentPositions {
    /// Creates a table that holds about `max_bytes` at most.
    pub fn new(max_bytes: usize) -> Self {
        Self(Mutex::new(Table {
            max_bytes,
            ..Table::default()
        }))
    }

    /// Returns the position of a reader that continues from `id` in the stream `name`.
    pub(crate) fn after(&self, name: &[u8], id: Id) -> Position {
        // Always deliver the entries above `id`, because the client may be a new reader and not the
        // one whose position was recorded.
        let by_id = Position::after(id);
        match self.0.lock().slots.get(&(name.into(), id)) {
            Some(slot) => slot.position.intersection(&by_id),
            None => by_id,
        }
    }

    /// Records that a reader of the stream `name` is now at `position`. `from` is the ID that it
    /// read from, and `last` is the last ID in the reply.
    pub(crate) fn record(&self, name: &[u8], from: Option<Id>, last: Id, position: &Position) {
        let name: Arc<[u8]> = name.into();
        let mut table = self.0.lock();
        if let Some(slot) = from.and_then(|id| table.slots.get_mut(&(Arc::clone(&name), id))) {
            slot.readers = slot.readers.saturating_sub(1);
        }
        table.merge((Arc::clone(&name), last), position, true);
        // Also record the position under its greatest ID, because some clients continue from the
        // greatest ID that they have seen and not from the last.
        if position.last() != last {
            table.merge((name, position.last()), position, false);
        }
        while table.bytes > table.max_bytes
            && let Some(key) = table.order.pop_front()
        {
            if let Some(slot) = table.slots.remove(&key) {
                table.bytes -= slot_bytes(&key, &slot.position);
            }
        }
    }
}

impl Table {
    /// Merges `position` into the slot `key`. `adds_reader` is set if the reply ended at the slot's
    /// ID, so that one more reader will resume there.
    fn merge(&mut self, key: Key, position: &Position, adds_reader: bool) {
        let slot = self.slots.entry(key.clone()).or_insert_with(|| {
            self.order.push_back(key.clone());
            self.bytes += slot_bytes(&key, position);
            Slot {
                position: position.clone(),
                readers: 0,
                contested_since: None,
            }
        });
        if slot.position != *position {
            self.bytes -= slot_bytes(&key, &slot.position);
            let since = *slot.contested_since.get_or_insert_with(Instant::now);
            if (adds_reader && slot.readers == 0) || since.elapsed() >= SLOW_READER_GRACE {
                slot.position = position.clone();
                slot.contested_since = None;
            } else {
                slot.position = slot.position.intersection(position);
            }
            self.bytes += slot_bytes(&key, &slot.position);
        }
        slot.readers += usize::from(adds_reader);
    }
}

fn slot_bytes(key: &Key, position: &Position) -> usize {
    SLOT_BYTES + key.0.len() + position.records() * RECORD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_positions_are_dropped_at_the_limit() {
        let (table, position) = (RecentPositions::new(100_000), Position::after(Id(1)));
        let fitting = (100_000 / (SLOT_BYTES + 8)) as u64;
        let record = |stream: u64| table.record(&stream.to_be_bytes(), None, Id(1), &position);
        let is_kept = |stream: u64| {
            table
                .0
                .lock()
                .slots
                .contains_key(&(stream.to_be_bytes().into(), Id(1)))
        };
        (0..fitting).for_each(record);
        assert!(is_kept(0));
        record(fitting);
        assert_eq!([0, 1, fitting].map(is_kept), [false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_never_returns_stops_causing_repeats() {
        let table = RecentPositions::new(MAX_POSITION_BYTES);
        let [slow, fast] = [Id(1), Id(9)].map(Position::after);
        table.record(b"s", None, Id(9), &slow);
        table.record(b"s", None, Id(9), &fast);
        assert_eq!(table.after(b"s", Id(9)), slow);
        tokio::time::advance(SLOW_READER_GRACE).await;
        table.record(b"s", None, Id(9), &fast);
        assert_eq!(table.after(b"s", Id(9)), fast);
    }
}
