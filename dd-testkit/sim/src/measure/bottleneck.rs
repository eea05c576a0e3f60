//! A link of limited bandwidth between two sites, which all connections between them share.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

/// Bytes that a connection buffers, like the smallest send window and queue of the QUIC transport.
const MIN_BUFFER: u64 = 128 * 1024;

/// The frames that a connection has yet to send.
#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Bytes>,
    bytes: u64,
    /// Its position for fair queueing, in bytes. The connection with the lowest sends next.
    served: u64,
}

#[derive(Debug, Default)]
struct Direction {
    is_busy: bool,
    /// The position of the connection that sent last, before it did.
    served: u64,
}

/// A frame that has started to cross the link.
pub(crate) struct Crossing {
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) frame: Bytes,
    /// For how long it occupies the link.
    pub(crate) time: Duration,
}

#[derive(Debug)]
pub(crate) struct Bottleneck {
    /// The nodes from this index on are at the far site.
    first_far: usize,
    round_trip: Duration,
    /// The bandwidth of each direction.
    pub(crate) bytes_per_sec: u64,
    /// A node that sends to the other site without using this link.
    pub(crate) bridge: Option<usize>,
    /// Bytes that have crossed to the far site.
    pub(crate) bytes_to_far: u64,
    queues: BTreeMap<(usize, usize), Queue>,
    /// To the far site, and back.
    directions: [Direction; 2],
}

impl Bottleneck {
    pub(crate) fn new(first_far: usize, round_trip: Duration, bytes_per_sec: u64) -> Self {
        Self {
            first_far,
            round_trip,
            bytes_per_sec,
            bridge: None,
            bytes_to_far: 0,
            queues: BTreeMap::new(),
            directions: Default::default(),
        }
    }

    /// Returns the direction in which frames from `from` to `to` cross the link, if they do.
    pub(crate) fn direction(&self, from: usize, to: usize) -> Option<usize> {
        let is_from_far = from >= self.first_far;
        let crosses = is_from_far != (to >= self.first_far) && self.bridge != Some(from);
        crosses.then_some(usize::from(is_from_far))
    }

    /// Returns whether the connection takes another frame.
    pub(crate) fn has_room(&self, from: usize, to: usize) -> bool {
        let in_flight = self.bytes_per_sec * self.round_trip.as_millis() as u64 / 1000;
        let queue = self.queues.get(&(from, to));
        queue.is_none_or(|queue| queue.bytes < in_flight.max(MIN_BUFFER))
    }

    pub(crate) fn enqueue(&mut self, from: usize, to: usize, frame: Bytes) {
        let queue = self.queues.entry((from, to)).or_default();
        queue.bytes += frame.len() as u64;
        queue.frames.push_back(frame);
    }

    /// Removes and returns the frames that the connection has yet to send.
    pub(crate) fn take_queue(&mut self, from: usize, to: usize) -> VecDeque<Bytes> {
        self.queues.remove(&(from, to)).unwrap_or_default().frames
    }

    /// Records that the frame in `direction` has left.
    pub(crate) fn release(&mut self, direction: usize) {
        self.directions[direction].is_busy = false;
    }

    /// Starts to send the next frame in `direction`, unless it is busy. Nothing goes to `paused`.
    pub(crate) fn send(&mut self, direction: usize, paused: Option<usize>) -> Option<Crossing> {
        let Direction { is_busy, served } = self.directions[direction];
        let waiting = self.queues.iter().filter(|&(&(from, to), queue)| {
            !is_busy
                && !queue.frames.is_empty()
                && self.direction(from, to) == Some(direction)
                && paused != Some(to)
        });
        let (served, (from, to)) = waiting.map(|(of, it)| (it.served.max(served), *of)).min()?;
        let queue = self.queues.get_mut(&(from, to))?;
        let frame = queue.frames.pop_front()?;
        let bytes = frame.len() as u64;
        queue.bytes -= bytes;
        queue.served = served + bytes;
        self.directions[direction] = Direction {
            is_busy: true,
            served,
        };
        self.bytes_to_far += if direction == 0 { bytes } else { 0 };
        Some(Crossing {
            from,
            to,
            frame,
            time: Duration::from_nanos(bytes * 1_000_000_000 / self.bytes_per_sec),
        })
    }
}
