//! Measures each peer's replication lag, and derives how many events writers may create.
//!
//! This works like delay-based congestion control. Each peer has a window of unacknowledged events
//! that grows while acknowledgements are quick, and shrinks when they are late. Writers stop at the
//! end of the smallest window. A link with a long round trip therefore gets a large window, and a
//! slow link or peer gets a small one.
//!
//! An event with a large payload counts as several: all event numbers here are
//! [weights](weight_written), and those that peers acknowledge are converted.
//!
//! Only a peer that can catch up limits writers: a member of this region that gets our
//! pushes, is making progress, and was healthy recently.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::{MAX_PUSH_EVENTS, NodeId, PushProgress, Replica, Time};

use crate::state::backpressure::weight_written;

/// Number of events that writers may create between two driver ticks. Writers and the driver may
/// share a thread, and pipelining clients would otherwise write more than fits in a push.
pub(super) const MAX_EVENTS_PER_TICK: u64 = MAX_PUSH_EVENTS / 4;
/// Maximum number of unsent events per peer before writers have to wait. A peer that falls behind
/// by more than `MAX_PUSH_EVENTS` needs a sync, which costs several times as much as a push.
/// Stopping at half of that leaves room for writes that are already in progress.
const MAX_UNSENT: u64 = MAX_PUSH_EVENTS / 2;
/// The number of unacknowledged events that a newly connected peer is allowed.
const INITIAL_WINDOW: u64 = 1024;
/// The minimum size of a peer's window: the number of unacknowledged events that it is allowed.
const MIN_WINDOW: u64 = 64;
/// Target queueing delay. A peer's window of unacknowledged events shrinks above this delay, and
/// grows below half of it.
const TARGET_DELAY: Duration = Duration::from_millis(250);
/// Maximum round-trip time that is attributed to network latency. Any excess counts as queueing
/// delay.
const MAX_BASE_DELAY: Duration = Duration::from_millis(500);
/// Time without progress after which a peer no longer limits writers.
const STALL_TIMEOUT: Duration = Duration::from_millis(750);
/// Maximum lag of a healthy peer.
const HEALTHY_LAG: Duration = Duration::from_secs(1);
/// How long after a stall a peer counts as unhealthy. Otherwise a peer that responds only now and
/// then would slow writers forever.
const STALL_PENALTY: Duration = Duration::from_secs(5);
/// How long an unhealthy peer may limit writers in order to catch up.
const MAX_CATCH_UP: Duration = Duration::from_secs(20);
/// Number of events that writers may create per [`PULSE_INTERVAL`], however slow a peer is.
const MIN_EVENTS_PER_PULSE: u64 = 32;
/// Interval at which the driver wakes while a peer is behind or a writer is waiting.
pub(super) const PULSE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which all peers are examined while writers have plenty of room.
const SCAN_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum number of entries in a [`WriteTimes`]. At this limit, entries that are close in time are
/// merged, which leaves about 200 even for a year of lag.
const MAX_WRITE_TIMES: usize = 512;

/// Computes how many events the local replica may create before writers have to wait for peers.
/// Only valid for one replica ID.
#[derive(Debug, Default)]
pub(super) struct Pacer {
    times: WriteTimes,
    peers: BTreeMap<NodeId, PeerWindow>,
    /// The time and the number of events written at the last scan of the peers.
    scanned: (Time, u64),
    /// The event count at which writers must wait for the slowest peer, or `None` if no peer limits
    /// them.
    peer_limit: Option<u64>,
    /// The event count that writers may always reach, however slow the peers are.
    guaranteed: u64,
    /// The number of events written at the last update.
    written: u64,
}

impl Pacer {
    /// Returns `true` if a peer was missing events when the peers were last scanned, or if events
    /// have been written since.
    pub(super) fn has_backlog(&self) -> bool {
        !self.times.runs.is_empty()
    }

    /// Returns `true` if a peer that can catch up has all the events in flight that it may have.
    pub(super) fn is_window_full(&self) -> bool {
        self.peer_limit.is_some_and(|limit| self.written >= limit)
    }

    /// Records that the transport has delivered queued frames to `node`. This is the only sign of
    /// progress during a long transfer.
    pub(super) fn record_drained(&mut self, now: Time, node: &NodeId) {
        if let Some(peer) = self.peers.get_mut(node) {
            peer.progress_at = now;
        }
    }

    /// Allows writers another `MIN_EVENTS_PER_PULSE` events, however slow the peers are. Unused
    /// allowance does not accumulate, and events written beyond it count against later calls.
    pub(super) fn pulse(&mut self) {
        self.guaranteed = self.guaranteed.min(self.written) + MIN_EVENTS_PER_PULSE;
    }

    /// Returns the number of locally created events at which writers have to wait.
    pub(super) fn limit(&self) -> u64 {
        let for_peers = self.peer_limit.unwrap_or(u64::MAX).max(self.guaranteed);
        for_peers.min(self.written + MAX_EVENTS_PER_TICK)
    }

    /// Like [`limit`](Self::limit), but only allows the guaranteed minimum rate.
    pub(super) fn minimum_limit(&self) -> u64 {
        self.limit().min(self.guaranteed)
    }

    /// Processes new writes and acknowledgements, and stores each peer's lag in `replica`. Returns
    /// `true` if the replica now has a frame to send.
    pub(super) fn update(&mut self, now: Time, replica: &mut Replica) -> bool {
        let written = weight_written(replica);
        if written > self.written {
            self.written = written;
            self.times.record(now, replica.events_written(), written);
        }
        let peer_limit = self.peer_limit.unwrap_or(u64::MAX);
        self.guaranteed = self.guaranteed.max(written.min(peer_limit));
        // With hundreds of peers, a scan after every frame would cost more than the frame.
        let is_recent = now < self.scanned.0 + SCAN_INTERVAL;
        if !self.has_backlog() || is_recent && written + MAX_UNSENT / 4 <= peer_limit {
            return false;
        }
        let untracked = self.scan(now, replica);
        let mut is_frame_due = false;
        // Their last lag would otherwise be reported for as long as they stay connected.
        for node in untracked.filter(|_| holds!("untracked-peer-has-no-lag")) {
            is_frame_due |= replica.set_peer_lag(&node, Duration::ZERO);
        }
        for (node, peer) in &self.peers {
            is_frame_due |= replica.set_peer_lag(node, peer.lag);
        }
        is_frame_due
    }

    /// Updates the windows. Returns the peers that no longer have one, such as a new node that has
    /// turned out to be in another region.
    fn scan(&mut self, now: Time, replica: &Replica) -> impl Iterator<Item = NodeId> + use<> {
        let (_, written_before) = std::mem::replace(&mut self.scanned, (now, self.written));
        let mut previous = std::mem::take(&mut self.peers);
        self.peer_limit = None;
        for (node, mut progress) in replica.peer_progress() {
            progress.acknowledged = self.times.weight_up_to(progress.acknowledged);
            progress.sent = self.times.weight_up_to(progress.sent);
            let peer = previous.remove(node);
            let mut peer = peer
                .filter(|peer| peer.since == progress.since)
                .unwrap_or_else(|| PeerWindow::new(now, progress.since, written_before));
            let limit = peer.update(now, progress, self.written, &self.times);
            self.peer_limit = self.peer_limit.into_iter().chain(limit).min();
            self.peers.insert(node.clone(), peer);
        }
        let slowest = self.peers.values().map(|peer| peer.acknowledged).min();
        self.times.forget_up_to(slowest.unwrap_or(self.written));
        previous.into_keys()
    }
}

/// The write times and weights of the events that some peer is missing.
#[derive(Debug, Default)]
struct WriteTimes {
    runs: VecDeque<Run>,
    /// The part of the weight of all earlier events that stems from their payloads.
    earlier_payloads: u64,
}

/// Consecutive events.
#[derive(Clone, Copy, Debug)]
struct Run {
    /// When the first event was written.
    at: Time,
    /// The sequence number of the last event.
    last: u64,
    /// The weight of all events up to that one.
    weight: u64,
}

impl WriteTimes {
    fn record(&mut self, at: Time, last: u64, weight: u64) {
        if self.runs.len() >= MAX_WRITE_TIMES {
            // Merge entries whose times differ by little compared with their age, so that the
            // relative error in the measured lag stays small.
            let mut runs = Vec::from(std::mem::take(&mut self.runs));
            runs.dedup_by(|run, kept| {
                let tolerance = at.since(run.at) / 8 + Duration::from_millis(1);
                let is_close = run.at.since(kept.at) <= tolerance;
                if is_close {
                    (kept.last, kept.weight) = (run.last, run.weight);
                }
                is_close
            });
            self.runs = runs.into();
        }
        self.runs.push_back(Run { at, last, weight });
    }

    /// Returns the weight of the events up to `event`. Counts only the payloads of complete runs.
    fn weight_up_to(&self, event: u64) -> u64 {
        let complete = self.runs.partition_point(|run| run.last <= event);
        let run = complete.checked_sub(1).map(|index| self.runs[index]);
        event.saturating_add(run.map_or(self.earlier_payloads, |run| run.weight - run.last))
    }

    /// Returns the age of the event after the weight `acknowledged`, or zero if there is none.
    fn age_after(&self, now: Time, acknowledged: u64) -> Duration {
        let index = self.runs.partition_point(|run| run.weight <= acknowledged);
        let run = self.runs.get(index);
        run.map_or(Duration::ZERO, |run| now.since(run.at))
    }

    fn forget_up_to(&mut self, weight: u64) {
        let count = self.runs.partition_point(|run| run.weight <= weight);
        if let Some(run) = self.runs.drain(..count).next_back() {
            self.earlier_payloads = run.weight - run.last;
        }
    }
}

/// The window and health of one peer, for one connection.
#[derive(Debug)]
struct PeerWindow {
    /// Identifies the connection. See [`PushProgress::since`].
    since: Time,
    /// The newest event that the peer has. Events from before the connection are not tracked.
    acknowledged: u64,
    /// The age of the oldest event that the peer is missing.
    lag: Duration,
    /// Maximum number of unacknowledged events.
    window: u64,
    /// The newest event at the time the window last shrank. Events up to this one were written
    /// under the old window, so their delay must not shrink it again.
    shrunk_at: u64,
    /// The shortest time from a write to its acknowledgement.
    base_delay: Duration,
    progress_at: Time,
    stalled_at: Option<Time>,
    healthy_at: Time,
}

impl PeerWindow {
    fn new(now: Time, since: Time, acknowledged: u64) -> Self {
        Self {
            since,
            acknowledged,
            lag: Duration::ZERO,
            window: INITIAL_WINDOW,
            shrunk_at: 0,
            base_delay: MAX_BASE_DELAY,
            progress_at: now,
            stalled_at: None,
            healthy_at: now,
        }
    }

    /// Updates this peer's window. Returns the number of locally created events at which writers
    /// have to wait for the peer, or `None` if it does not limit them.
    fn update(
        &mut self,
        now: Time,
        progress: PushProgress,
        written: u64,
        times: &WriteTimes,
    ) -> Option<u64> {
        // We hold events back for the push interval to batch them, so that time does not count as
        // the peer's lag.
        let batching = progress.push_interval;
        let acknowledged = progress.acknowledged.min(written);
        if acknowledged > self.acknowledged {
            let delay = times.age_after(now, self.acknowledged);
            self.resize(delay, batching, acknowledged, written);
            self.acknowledged = acknowledged;
            self.progress_at = now;
        }
        self.lag = times.age_after(now, self.acknowledged);
        if !progress.is_synced_member {
            self.healthy_at = now;
            return None;
        }
        if self.lag.min(now.since(self.progress_at)) >= STALL_TIMEOUT + batching {
            self.stalled_at = Some(now);
            return None;
        }
        let is_steady = self.stalled_at.is_none_or(|at| now >= at + STALL_PENALTY);
        if is_steady && self.lag <= HEALTHY_LAG + batching {
            self.healthy_at = now;
        }
        let sent = progress.sent.max(self.acknowledged);
        let limit = (self.acknowledged + self.window).min(sent + MAX_UNSENT);
        (now < self.healthy_at + MAX_CATCH_UP).then_some(limit)
    }

    /// Adjusts the window after an acknowledgement whose oldest event was written `delay` ago.
    fn resize(&mut self, delay: Duration, batching: Duration, acknowledged: u64, written: u64) {
        self.base_delay = self.base_delay.min(delay);
        let unavoidable = self.base_delay + batching;
        let in_flight = written - self.acknowledged;
        if delay <= unavoidable + TARGET_DELAY / 2 {
            // Only grow the window if writers use at least half of it. Otherwise we have no
            // evidence that the peer can handle more.
            if in_flight >= self.window / 2 {
                self.window += acknowledged - self.acknowledged;
            }
        } else if delay > unavoidable + TARGET_DELAY
            && in_flight >= MIN_WINDOW
            && self.acknowledged >= self.shrunk_at
        {
            let share = (unavoidable + TARGET_DELAY).div_duration_f64(delay);
            self.window = ((in_flight as f64 * share) as u64).clamp(MIN_WINDOW, self.window);
            self.shrunk_at = written;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate of an unimpeded writer, in events per millisecond.
    const WRITE_RATE: u64 = 100;

    fn at(millis: u64) -> Time {
        Time::from_start(Duration::from_millis(millis))
    }

    /// A writer and one peer, simulated in steps of a millisecond.
    struct Link {
        now: u64,
        written: u64,
        progress: PushProgress,
        /// The newest delivered event at each past step.
        delivered: Vec<u64>,
        times: WriteTimes,
        peer: PeerWindow,
    }

    impl Link {
        fn new() -> Self {
            let mut progress = PushProgress::default();
            progress.is_synced_member = true;
            Self {
                now: 0,
                written: 0,
                progress,
                delivered: Vec::new(),
                times: WriteTimes::default(),
                peer: PeerWindow::new(at(0), at(0), 0),
            }
        }

        /// Runs for `millis` on a link that carries `rate(now)` events per millisecond. Returns the
        /// writer's share of its unimpeded rate, in percent, and the highest lag.
        fn run(
            &mut self,
            millis: u64,
            round_trip: usize,
            rate: impl Fn(u64) -> u64,
        ) -> (u64, Duration) {
            let (before, mut lag) = (self.written, Duration::ZERO);
            for _ in 0..millis {
                self.now += 1;
                let now = at(self.now);
                self.progress.sent = self.written.min(self.progress.sent + rate(self.now));
                self.delivered.push(self.progress.sent);
                let acknowledged = self.delivered.iter().rev().nth(round_trip);
                self.progress.acknowledged = acknowledged.copied().unwrap_or(0);
                let limit = (self.peer).update(now, self.progress, self.written, &self.times);
                self.times.forget_up_to(self.peer.acknowledged);
                lag = lag.max(self.peer.lag);
                let room = limit.unwrap_or(u64::MAX).saturating_sub(self.written);
                if room > 0 {
                    self.written += room.min(WRITE_RATE);
                    self.times.record(now, self.written, self.written);
                }
            }
            ((self.written - before) * 100 / (millis * WRITE_RATE), lag)
        }
    }

    #[test]
    fn writer_gets_the_rate_of_a_slow_link_with_little_lag() {
        for rate in [1, 10, 50] {
            let mut link = Link::new();
            link.run(3000, 1, |_| rate);
            let (share, lag) = link.run(30_000, 1, |_| rate);
            assert!(share.abs_diff(rate) <= 1, "{rate}: {share}");
            assert!(lag < 2 * TARGET_DELAY, "{rate}: {lag:?}");
        }
    }

    #[test]
    fn long_round_trip_does_not_limit_the_rate() {
        for round_trip in [50, 400] {
            let mut link = Link::new();
            link.run(5000, round_trip, |_| 1000);
            assert_eq!(link.run(5000, round_trip, |_| 1000).0, 100);
        }
    }

    #[test]
    fn stalled_peer_is_ignored_and_may_then_catch_up() {
        let mut link = Link::new();
        link.run(1000, 1, |_| 50);
        link.run(800, 1, |_| 0);
        assert_eq!(link.run(2000, 1, |_| 0).0, 100);
        link.run(6000, 1, |_| 50);
        assert!(link.run(30_000, 1, |_| 50).1 < HEALTHY_LAG);
    }

    #[test]
    fn peer_that_cannot_catch_up_limits_writers_for_a_bounded_time() {
        let crawls = |now: u64| u64::from(now.is_multiple_of(500));
        let stutters = |now: u64| u64::from(now.is_multiple_of(900)) * 1_000_000;
        for rate in [&crawls as &dyn Fn(u64) -> u64, &stutters] {
            let mut link = Link::new();
            assert!(link.run(10_000, 1, rate).0 < 50);
            link.run(12_000, 1, rate);
            assert_eq!(link.run(5000, 1, rate).0, 100);
        }
    }

    #[test]
    fn read_replica_or_first_sync_limits_nobody_but_has_a_lag() {
        let mut link = Link::new();
        link.progress.is_synced_member = false;
        let (share, lag) = link.run(10_000, 1, |_| 1);
        assert_eq!(share, 100);
        assert!(lag > Duration::from_secs(9));
    }

    #[test]
    fn write_times_are_bounded_and_stay_accurate() {
        let mut times = WriteTimes::default();
        for event in 1..=100_000 {
            times.record(at(event), event, event);
            assert!(times.runs.len() <= MAX_WRITE_TIMES);
        }
        for age in [10, 1000, 50_000] {
            let measured = times.age_after(at(100_001), 100_000 - age).as_millis() as u64;
            assert!((age..age * 3 / 2).contains(&measured), "{age}: {measured}");
        }
    }
}
