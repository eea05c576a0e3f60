//! Enforces the memory limit.
//!
//! Only stored data can stop writes across the cluster: a node whose data exceeds its limit
//! announces that, and all members then reject writes that grow the store. The memory of the whole
//! process is a local matter. See [`resident`].

pub(crate) mod limit;
mod pressure;
pub(crate) mod resident;

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use dd_gossip::{NodeId, Replica, Time};
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::state::memory::limit::MaxMemory;
use crate::state::memory::pressure::Pressure;
use crate::state::memory::resident::{Ceiling, MEASURE_INTERVAL, Reclaimable};
use crate::state::{Inner, nanos};

/// Interval at which the driver rechecks when out of memory. Freeing memory does not always wake
/// it.
const OUT_OF_MEMORY_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks whether this node or another member is out of memory.
#[derive(Debug)]
pub(crate) struct Memory {
    max: Option<MaxMemory>,
    /// Whether the node started with more data than its limit, so that the fallback limit applies.
    uses_fallback: AtomicBool,
    /// Whether this node is a read replica. It accepts no writes, so it never counts as out of
    /// memory.
    is_reader: bool,
    /// The size of the stored data after the last local write or driver tick.
    data: AtomicU64,
    /// Updates skip the full check until this time, in nanoseconds since startup. It is 0 while
    /// writes are rejected.
    next_check_at: AtomicU64,
    pub(crate) pressure: Pressure,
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
    ceiling: Option<Ceiling>,
    /// Whether the process was close to its ceiling at the last measurement.
    is_critical: bool,
    /// Whether the first catch-up has ended, after which the limit no longer changes.
    is_limit_final: bool,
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
    pub(crate) fn new(max: Option<MaxMemory>, replica: &Replica) -> Self {
        let ceiling = max.and_then(|max| Some(Ceiling::new(max.ceiling()?, max.release)));
        let memory = Self {
            max,
            uses_fallback: AtomicBool::new(false),
            is_reader: replica.is_reader(),
            data: AtomicU64::new(replica.data_bytes()),
            next_check_at: AtomicU64::new(0),
            pressure: Pressure::default(),
            state: Mutex::new(State {
                ceiling,
                ..State::default()
            }),
        };
        memory.choose_limit(replica, &mut memory.state.lock());
        memory
    }

    /// Switches to the fallback limit if the data that the node starts with exceeds its limit.
    fn choose_limit(&self, replica: &Replica, state: &mut State) {
        if state.is_limit_final {
            return;
        }
        state.is_limit_final = replica.is_caught_up();
        let Some(max) = self.max else { return };
        if let Some(fallback) = max.fallback
            && replica.data_bytes() > max.bytes()
        {
            state.is_limit_final = true;
            self.uses_fallback.store(true, Ordering::Relaxed);
            log!(
                warn, node = %replica.node(), limit = max.bytes(), fallback,
                "this node started with more data than its memory limit, so a higher limit applies \
                 until it stops: give it more memory, or reduce the data"
            );
        }
    }

    /// Returns the limit that is in effect.
    pub(crate) fn limit(&self) -> Option<u64> {
        match self.uses_fallback.load(Ordering::Relaxed) {
            true => self.max?.fallback,
            false => self.max.map(MaxMemory::bytes),
        }
    }

    /// Returns the configured limit if the fallback limit has replaced it.
    pub(crate) fn limit_raised_from(&self) -> Option<u64> {
        let is_raised = self.uses_fallback.load(Ordering::Relaxed);
        self.max.filter(|_| is_raised).map(MaxMemory::bytes)
    }

    pub(crate) fn ceiling(&self) -> Option<u64> {
        self.max?.ceiling()
    }

    /// Records the size of the stored data. Call this before releasing the lock after a write.
    pub(crate) fn record_data(&self, replica: &Replica) {
        self.data.store(replica.data_bytes(), Ordering::Relaxed);
        self.pressure.record_replica(replica);
    }

    /// Returns the bytes that count towards the limit.
    pub(crate) fn in_use(&self) -> u64 {
        match self.max.and_then(|max| max.in_use) {
            // Use the resident memory as a lower bound, because the kernel's OOM killer acts on it
            // even if the allocator reports little in use.
            Some(in_use) => in_use().max(resident::resident().unwrap_or(0) / 6 * 5),
            None => self.data.load(Ordering::Relaxed),
        }
    }

    /// Returns the highest value of [`in_use`](Self::in_use) that has been measured.
    pub(crate) fn peak(&self) -> u64 {
        let mut state = self.state.lock();
        state.peak = state.peak.max(self.in_use());
        state.peak
    }

    /// Returns true if the process is so close to its ceiling that it must shed load.
    pub(crate) fn is_critical(&self, now: Time) -> bool {
        let ceiling = &mut self.state.lock().ceiling;
        ceiling
            .as_mut()
            .is_some_and(|ceiling| ceiling.is_critical(now))
    }

    /// Checks that the process has room for `bytes` that a client is about to allocate.
    pub(crate) fn reserve(&self, now: Time, bytes: u64) -> Result<(), StoreError> {
        let ceiling = &mut self.state.lock().ceiling;
        match ceiling
            .as_mut()
            .is_none_or(|ceiling| ceiling.reserve(now, bytes))
        {
            true => Ok(()),
            false => Err(StoreError::MemoryCeiling),
        }
    }

    /// Returns the size of the largest reservation that would succeed.
    pub(crate) fn reservable(&self, now: Time) -> u64 {
        let ceiling = &mut self.state.lock().ceiling;
        ceiling
            .as_mut()
            .map_or(u64::MAX, |ceiling| ceiling.reservable(now))
    }

    /// Registers a cache to clear when the process is close to its ceiling, if it has one.
    pub(crate) fn register_cache(&self, cache: Weak<dyn Reclaimable>) {
        if let Some(ceiling) = &mut self.state.lock().ceiling {
            ceiling.register_cache(cache);
        }
    }

    /// Clears the registered caches, and returns whether any had contents.
    pub(crate) fn reclaim_caches(&self, now: Time) -> bool {
        let ceiling = &mut self.state.lock().ceiling;
        ceiling.as_mut().is_some_and(|ceiling| ceiling.release(now))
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
        state.measure_at = now + MEASURE_INTERVAL;
        let in_use = self.in_use();
        state.peak = state.peak.max(in_use);
        let Some(max) = self.limit() else { return };
        let ceiling = state.ceiling.as_mut();
        state.is_critical = ceiling.is_some_and(|ceiling| ceiling.is_critical(now));
        let is_process_large = state.ceiling.as_ref().is_some_and(Ceiling::is_half_used);
        self.pressure.record_usage(in_use, max, is_process_large);
        let counted = if self.is_reader {
            in_use.min(max)
        } else if self.pressure.can_evict() {
            // This node can evict keys to make room, so cap the usage below the levels that log a
            // warning or reject writes.
            in_use.min(max / 5 * 4)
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
            _ if state.local == Level::Out || state.other.is_some() || state.is_critical => 0,
            Some(_) => nanos(state.measure_at),
            None => u64::MAX,
        };
        self.next_check_at.store(next_check_at, Ordering::Relaxed);
    }
}

impl Inner {
    /// Rejects a write that grows the store if any member is out of memory, or if this process is
    /// close to its ceiling.
    pub(crate) fn check_memory(&self, now: Time) -> Result<(), StoreError> {
        let memory = &self.memory;
        let data = memory.data.load(Ordering::Relaxed);
        let is_over = memory.limit().is_some_and(|limit| data > limit);
        if !is_over && nanos(now) < memory.next_check_at.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut state = memory.state.lock();
        let before = state.local;
        // While out of memory, measure on every call, because a delete may just have freed some.
        if now >= state.measure_at || before == Level::Out || is_over {
            memory.measure(&self.node, now, &mut state);
            memory.schedule_check(&state);
        }
        if state.local != before {
            self.driver.wake();
        }
        let local = (state.local == Level::Out).then_some(&self.node);
        match local.or(state.other.as_ref()).cloned() {
            Some(node) => Err(StoreError::OutOfMemory { node }),
            None if state.is_critical && !memory.is_reader => Err(StoreError::MemoryCeiling),
            None => Ok(()),
        }
    }

    /// Publishes whether this node is out of memory, and records which other members are.
    pub(crate) fn publish_memory_state(&self, now: Time, replica: &mut Replica) {
        let memory = &self.memory;
        memory.record_data(replica);
        let mut state = memory.state.lock();
        memory.choose_limit(replica, &mut state);
        // If the limit applies to the stored data, measure on every call, because that is cheap.
        // The application's own measuring function is only called periodically.
        if now >= state.measure_at || memory.ceiling().is_some() {
            memory.measure(&self.node, now, &mut state);
        }
        replica.set_memory_pressure(now, memory.pressure.is_on());
        if let Some(disk) = &self.disk
            && state.local == Level::Out
            && memory.pressure.take_commit(now, replica)
        {
            disk.request_commit();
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
