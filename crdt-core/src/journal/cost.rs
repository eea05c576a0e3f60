//! Decides when a file has so many records that a saved value should replace it.
//!
//! A file may reach twice the size of a plain `save` of the current value, and four times its
//! loading time. Bytes alone are no measure of that time: a short record costs as much as
//! kilobytes of a payload, and more if there are many tombstones above its path.
//!
//! Times are estimates in nanoseconds, of which only the ratios matter. The example `device_costs`
//! measures the result.

use dd_crdt_kernel::{DotStore, Unit};

const MAX_SIZE_FACTOR: u64 = 2;
/// The limit for the estimated time, which leaves room for the error of the estimate.
const MAX_TIME_PERCENT: u64 = 250;

/// Time to check and copy one byte.
const BYTE_TIME: u64 = 1;
/// Time to load one event of a saved value.
const SAVED_EVENT_TIME: u64 = 400;
/// The most time that one byte of a saved value stands for. Set elements are small and fast.
const MAX_SAVED_BYTE_TIME: u64 = 8;
/// Time to open a record.
const RECORD_TIME: u64 = 1000;
/// Time that each replica id in a tombstone adds to a record.
const ID_TIME: u64 = 60;
/// Time to apply one event or cut of a record.
const EVENT_TIME: u64 = 1200;
/// Time that an event takes for each one that is stored above its path. Those at the path are read
/// once for all records.
const STORED_EVENT_TIME: u64 = 60;
/// Time that it takes for each byte of their tombstones.
const TOMBSTONE_BYTE_TIME: u64 = 2;

/// What it costs to keep and to load a file.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    /// The size of the value at the start of the file.
    size: Size,
    saved_bytes: u64,
    saved_time: u64,
    /// These two include the saved value.
    bytes: u64,
    time: u64,
}

/// Two measures of a value that take O(1) time. Neither is 0.
#[derive(Clone, Copy)]
struct Size {
    heap_bytes: u64,
    events: u64,
}

impl Size {
    fn of(store: &DotStore) -> Self {
        let ids = store.context().entries();
        Self {
            heap_bytes: (1 + store.heap_bytes() + 32 * ids) as u64,
            events: (1 + store.dot_count() + store.tombstone_count() + ids) as u64,
        }
    }
}

impl Cost {
    /// Returns the cost of a file that holds `store` in `len` bytes, and has no records.
    pub(super) fn of_saved_value(len: usize, store: &DotStore) -> Self {
        let (size, bytes) = (Size::of(store), len as u64);
        let time = BYTE_TIME * bytes + SAVED_EVENT_TIME * size.events;
        let time = time.min(MAX_SAVED_BYTE_TIME * bytes);
        Self {
            size,
            saved_bytes: bytes,
            saved_time: time,
            bytes,
            time,
        }
    }

    /// Adds a record with the events `unit` for `store`.
    pub(super) fn with_changes(mut self, unit: &Unit, store: &DotStore) -> Self {
        let adds = unit
            .adds
            .iter()
            .map(|(path, entries)| (path, entries.len()));
        let tombstones = unit.tombstones.iter();
        let tombstones = tombstones.map(|(path, tombstone)| (path, 1 + tombstone.cuts.len()));
        let ids = unit.tombstones.iter().map(|(_, it)| it.seen.entries());
        self.time += RECORD_TIME + ID_TIME * ids.sum::<usize>() as u64;
        for (path, events) in adds.chain(tombstones) {
            self.time += EVENT_TIME * events as u64;
            let above = path.split_last().map(|(_, above)| store.events_on(above));
            let (stored, tombstone_bytes) = above.unwrap_or_default();
            self.time += STORED_EVENT_TIME * stored as u64;
            self.time += TOMBSTONE_BYTE_TIME * tombstone_bytes as u64;
        }
        self
    }

    /// Adds `len` bytes of a record.
    pub(super) fn with_bytes(mut self, len: usize) -> Self {
        self.bytes += len as u64;
        self.time += BYTE_TIME * len as u64;
        self
    }

    /// Returns `true` if the file costs too much more than a plain `save` of `store` would.
    pub(super) fn is_excessive(&self, store: &DotStore) -> bool {
        let (then, now) = (self.size, Size::of(store));
        // Scales a cost of the saved value to today's, which we would have to encode to know. Much
        // growth says too little about it.
        let today = |cost: u64| {
            let scaled =
                |now: u64, then: u64| u128::from(cost) * u128::from(now) / u128::from(then);
            let by_bytes = scaled(now.heap_bytes, then.heap_bytes);
            let by_events = scaled(now.events, then.events);
            by_bytes.min(by_events).min(2 * u128::from(cost)) as u64
        };
        self.bytes > MAX_SIZE_FACTOR * today(self.saved_bytes)
            || 100 * self.time > MAX_TIME_PERCENT * today(self.saved_time)
    }
}
