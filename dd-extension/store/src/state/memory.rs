//! Measures the memory use of the process and enforces the memory limit.

use std::collections::BTreeMap;
use std::ptr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use dd_gossip::{NodeId, Replica, Time};
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::state::{Inner, nanos};

/// Interval between measurements while below the limit. A measurement takes a few microseconds.
const MEASURE_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which the driver rechecks when out of memory. Freeing memory does not always wake
/// it.
const OUT_OF_MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A memory limit for the process. See [`StoreConfig::max_memory`](crate::StoreConfig::max_memory).
///
/// With a counting allocator, the limit can apply to the memory *in use* rather than to all the
/// memory that the allocator retains:
///
/// ```
/// use std::alloc::System;
///
/// use cap::Cap;
/// use dd_extension::{MaxMemory, StoreConfig};
///
/// #[global_allocator]
/// static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);
///
/// let mut config = StoreConfig::default();
/// let max = MaxMemory::new(2_000_000_000);
/// config.max_memory = Some(max.counted_by(|| ALLOCATOR.allocated() as u64));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct MaxMemory {
    bytes: u64,
    in_use: Option<fn() -> u64>,
}

impl MaxMemory {
    /// Creates a limit of `bytes` bytes.
    ///
    /// Without [`counted_by`](Self::counted_by), the limit applies to the anonymous resident memory
    /// that Linux reports, and has no effect on other systems. That figure only drops after deletes
    /// if the allocator returns memory to the OS, which glibc's rarely does.
    pub const fn new(bytes: u64) -> Self {
        let in_use = None;
        Self { bytes, in_use }
    }

    /// Measures memory with `in_use`, which returns the number of allocated bytes.
    ///
    /// It is called up to 100 times per second, and on every update while out of memory. Resident
    /// memory may exceed the limit by a fifth, to allow for fragmentation after deletes.
    #[must_use]
    pub const fn counted_by(self, in_use: fn() -> u64) -> Self {
        let in_use = Some(in_use);
        Self { in_use, ..self }
    }

    /// Returns the limit in bytes.
    pub const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Returns the bytes that count towards the limit. Resident memory always matters, because the
    /// kernel kills a process based on it, however little of it is in use.
    fn counted(self) -> u64 {
        let kept = read_proc_status("RssAnon:").unwrap_or(0);
        match self.in_use {
            Some(in_use) => in_use().max(kept / 6 * 5),
            None => kept,
        }
    }
}

impl PartialEq for MaxMemory {
    fn eq(&self, other: &Self) -> bool {
        let is_same = match (self.in_use, other.in_use) {
            (Some(local), Some(other)) => ptr::fn_addr_eq(local, other),
            (local, other) => local.is_none() && other.is_none(),
        };
        self.bytes == other.bytes && is_same
    }
}

impl Eq for MaxMemory {}

/// Returns the resident memory of the process in bytes, including mapped files.
pub(crate) fn resident() -> Option<u64> {
    read_proc_status("VmRSS:")
}

/// Reads a field of the form `VmRSS:   1234 kB` from `/proc/self/status`, in bytes.
fn read_proc_status(name: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kib * 1024)
}

/// Tracks whether this node or another member is out of memory.
#[derive(Debug)]
pub(crate) struct Memory {
    max: Option<MaxMemory>,
    /// A read replica accepts no writes, so it has none to reject.
    is_reader: bool,
    /// Updates skip the full check until this time, in nanoseconds since startup. It is 0 while any
    /// member is out of memory.
    next_check_at: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    local: Level,
    /// The highest level logged since usage was last at or below 75% of the limit.
    logged: Level,
    /// Another member that is out of memory, if any.
    other: Option<NodeId>,
    /// When each member that is out of memory ran out.
    out_since: BTreeMap<NodeId, SystemTime>,
    /// When the next measurement is due.
    measure_at: Time,
    /// The highest measured usage, in bytes.
    peak: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    #[default]
    Enough,
    /// More than 80% of the limit is in use.
    Scarce,
    /// The limit has been exceeded.
    Out,
}

impl State {
    /// Updates the level from a measurement. Returns the level if it should be logged.
    fn record(&mut self, in_use: u64, max: u64) -> Option<Level> {
        let percent = (u128::from(in_use) * 100).div_ceil(u128::from(max.max(1)));
        self.local = match percent {
            // Hysteresis: the state would otherwise flap with each request, and be broadcast each
            // time.
            100 if self.local == Level::Out => Level::Out,
            ..=80 => Level::Enough,
            81..=100 => Level::Scarce,
            _ => Level::Out,
        };
        if percent <= 75 {
            self.logged = Level::Enough;
        }
        let is_new = self.local > self.logged;
        self.logged = self.logged.max(self.local);
        is_new.then_some(self.local)
    }
}

impl Memory {
    pub(crate) fn new(max: Option<MaxMemory>, is_reader: bool) -> Self {
        Self {
            max,
            is_reader,
            next_check_at: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    pub(crate) fn limit(&self) -> Option<u64> {
        self.max.map(MaxMemory::bytes)
    }

    /// Returns the current usage in bytes, measured the same way as for the limit.
    pub(crate) fn in_use(&self) -> Option<u64> {
        self.max.map_or_else(resident, |max| Some(max.counted()))
    }

    /// Returns the peak usage since startup in bytes, measured the same way as for the limit.
    pub(crate) fn peak(&self) -> Option<u64> {
        let Some(max) = self.max else {
            return read_proc_status("VmHWM:");
        };
        let mut state = self.state.lock();
        state.peak = state.peak.max(max.counted());
        Some(state.peak)
    }

    /// Returns the members that are out of memory, and when each ran out.
    pub(crate) fn out_since(&self) -> BTreeMap<NodeId, SystemTime> {
        self.state.lock().out_since.clone()
    }

    /// Returns when the driver must recheck memory even if nothing else wakes it.
    pub(crate) fn next_check(&self, now: Time) -> Option<Time> {
        let is_out = self.state.lock().local == Level::Out;
        is_out.then(|| now + OUT_OF_MEMORY_POLL_INTERVAL)
    }

    fn measure(&self, node: &NodeId, now: Time, state: &mut State) {
        let Some(limit) = self.max else { return };
        state.measure_at = now + MEASURE_INTERVAL;
        let (in_use, max) = (limit.counted(), limit.bytes);
        state.peak = state.peak.max(in_use);
        let counted = if self.is_reader {
            in_use.min(max)
        } else {
            in_use
        };
        match state.record(counted, max) {
            Some(Level::Scarce) => log!(
                warn, %node, in_use, max,
                "memory is running low: delete data, or raise this node's memory limit"
            ),
            Some(Level::Out) => log!(
                warn, %node, in_use, max,
                "memory limit reached: all nodes reject writes that grow the store until data is \
                 deleted or this node's limit is raised"
            ),
            Some(Level::Enough) | None => {}
        }
    }

    fn schedule_check(&self, state: &State) {
        let next_check_at = match self.max {
            _ if state.local == Level::Out || state.other.is_some() => 0,
            Some(_) => nanos(state.measure_at),
            None => u64::MAX,
        };
        self.next_check_at.store(next_check_at, Ordering::Relaxed);
    }
}

impl Inner {
    /// Rejects a write that grows the store if any member is out of memory.
    pub(crate) fn check_memory(&self, now: Time) -> Result<(), StoreError> {
        let memory = &self.memory;
        if nanos(now) < memory.next_check_at.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut state = memory.state.lock();
        let before = state.local;
        // While out of memory, measure on every call, because a delete may just have freed some.
        if now >= state.measure_at || before == Level::Out {
            memory.measure(&self.node, now, &mut state);
            memory.schedule_check(&state);
        }
        if state.local != before {
            self.driver.wake();
        }
        let local = (state.local == Level::Out).then_some(&self.node);
        match local.or(state.other.as_ref()).cloned() {
            Some(node) => Err(StoreError::OutOfMemory { node }),
            None => Ok(()),
        }
    }

    /// Publishes whether this node is out of memory, and records which other members are.
    pub(crate) fn publish_memory_state(&self, now: Time, replica: &mut Replica) {
        let memory = &self.memory;
        let mut state = memory.state.lock();
        if now >= state.measure_at {
            memory.measure(&self.node, now, &mut state);
        }
        if let Err(error) = replica.tell_out_of_memory(now, state.local == Level::Out) {
            log!(debug, %error, "failed to publish this node's memory state");
        }
        let is_out = |node: &NodeId| replica.out_of_memory().any(|out| out == node);
        state.out_since.retain(|node, _| is_out(node));
        for node in replica.out_of_memory() {
            if !state.out_since.contains_key(node) {
                state.out_since.insert(node.clone(), SystemTime::now());
            }
        }
        let mut out = replica.out_of_memory().filter(|_| !memory.is_reader);
        state.other = out.find(|node| **node != self.node).cloned();
        memory.schedule_check(&state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_is_logged_once_until_usage_recovers() {
        let mut state = State::default();
        let mut note = |in_use| {
            let to_log = state.record(in_use, 1000);
            (state.local, to_log)
        };
        let (scarce, out) = (Level::Scarce, Level::Out);
        assert_eq!(note(800), (Level::Enough, None));
        assert_eq!(note(801), (scarce, Some(scarce)));
        assert_eq!(note(790), (Level::Enough, None));
        assert_eq!(note(1000), (scarce, None));
        assert_eq!(note(1001), (out, Some(out)));
        assert_eq!(
            note(991),
            (out, None),
            "the level must not flap near the limit"
        );
        assert_eq!(note(990), (scarce, None));
        assert_eq!(note(1001), (out, None));
        assert_eq!(note(750), (Level::Enough, None));
        assert_eq!(note(900), (scarce, Some(scarce)));
        assert_eq!(state.record(u64::MAX, u64::MAX), None);
    }
}
