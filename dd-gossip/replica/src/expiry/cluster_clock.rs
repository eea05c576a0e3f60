//! The cluster clock, which decides when keys expire and gives writes their timestamps. It is the
//! median of the members' wall clocks.
//!
//! * The cluster clock is *confirmed* once it has been compared with the clocks of a majority
//!   without a dispute, here or on a peer that passed it on. It stays confirmed until it jumps.
//! * It is *disputed* while the number of clocks is even and the two in the middle differ. The one
//!   nearer to a confirmed clock is used, so a node that restarts adopts the time of the others.
//!
//! Any clock hides expired keys, because that can be undone. Only a confirmed, undisputed clock
//! deletes them.
//!
//! If the local clock jumps forward, the cluster clock does not follow until peers have measured
//! the jump. Timestamps do, because a machine that was suspended sees the same jump, and its writes
//! would otherwise lose to much older ones. They return once all peers have measured the jump, or
//! one has refuted it.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_keyspace::ReadTime;
use dd_gossip_keyspace::expiry_record::ClockOffset;
use dd_gossip_types::{NodeId, Side, Time};

use crate::core::peer::Peer;
use crate::core::peer::clock::{Reading, agree, clamped, is_forward_jump};
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peers::Peers;
use crate::core::read_replicas::Role;

/// How long a new process waits for other clocks before it expires keys by its own clock.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the remaining members to report their clocks, after our clock was first
/// compared with a majority.
const SETTLING_DELAY: Duration = Duration::from_secs(10);
/// Delay before asking a peer for another clock reading, when its last one was behind and may just
/// have been delayed in transit. Each reading causes at most one request, so a peer that ignores
/// requests is not asked repeatedly.
const RECHECK_DELAY: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterClock {
    /// The local wall clock minus the monotonic time, in milliseconds.
    origin: Option<i128>,
    /// The local wall clock as it was last set.
    latest: u64,
    offset: ClockOffset,
    /// How far the local clock has jumped past the cluster clock since peers last measured it, in
    /// milliseconds.
    unmeasured_jump: i64,
    /// When the clock was first compared with a majority, or adopted from a peer.
    compared: Option<Time>,
    is_confirmed: bool,
    /// Whether a majority of all members have had clocks that match the cluster clock since it last
    /// jumped. This is stricter than `is_confirmed`, which only needs an undisputed median of a
    /// majority's clocks.
    has_majority_agreed: bool,
    is_disputed: bool,
    /// When we stop waiting for other members' clocks and start expiring keys by the local clock.
    comparison_deadline: Time,
    /// When to request new clock readings from peers whose last reading may have been delayed.
    recheck_at: Option<Time>,
}

/// The clocks that the cluster clock is chosen from.
pub(crate) struct ClockReadings {
    /// The readings of the connected members.
    pub(crate) readings: Vec<Reading>,
    /// The number of members, including this node.
    pub(crate) nodes: usize,
    /// Whether this node is a read replica. A read replica leaves its own clock out of the median,
    /// and follows the cluster clock reported by the node that it replicates from.
    pub(crate) is_reader: bool,
}

impl ClusterClock {
    /// Starts the timeout after which keys expire even if no other member has reported its clock.
    pub(crate) fn start(&mut self, now: Time) {
        self.comparison_deadline = now + COMPARISON_TIMEOUT;
    }

    /// Returns the local wall clock, if it has been set.
    pub(crate) fn wall(&self, now: Time) -> Option<u64> {
        u64::try_from(self.origin? + now.since_start().as_millis() as i128).ok()
    }

    /// Returns the local wall clock as it was last set.
    pub(crate) fn latest(&self) -> u64 {
        self.latest
    }

    /// Returns the conversion between local time and cluster time.
    pub(crate) fn offset(&self) -> ClockOffset {
        self.offset
    }

    /// Converts the local wall clock `wall` to the time for a write's timestamp.
    #[inline]
    pub(crate) fn write_time(&self, wall: u64) -> u64 {
        let time = self.offset.to_cluster_time(wall);
        time.saturating_add_signed(self.unmeasured_jump)
    }

    /// Returns how far the time for timestamps is ahead of the local clock, in milliseconds.
    pub(crate) fn write_offset(&self) -> i64 {
        self.offset.ahead.saturating_add(self.unmeasured_jump)
    }

    /// Converts the local wall clock `wall` to the cluster time that reads use to hide expired
    /// keys.
    #[inline]
    pub(crate) fn read_time(&self, wall: u64) -> ReadTime {
        ReadTime {
            wall: self.offset.to_cluster_time(wall).max(1),
            clock: self.offset,
            ..ReadTime::default()
        }
    }

    /// Returns how far the cluster clock is ahead of the local clock, if a majority has confirmed
    /// it.
    pub(crate) fn confirmed_offset(&self) -> Option<i64> {
        self.is_confirmed.then_some(self.offset.ahead)
    }

    /// Returns the monotonic time at which the cluster clock reaches `deadline`.
    pub(crate) fn time_of(&self, deadline: u64) -> Option<Time> {
        let since = i128::from(self.offset.to_local_time(deadline)) - self.origin?;
        let since = u64::try_from(since).unwrap_or(0);
        Some(Time::from_start(Duration::from_millis(since)))
    }

    /// Returns the cluster time by which keys are hidden, whether or not it is
    /// [known](Self::is_known).
    pub(crate) fn estimate(&self, now: Time) -> Option<u64> {
        Some(self.offset.to_cluster_time(self.wall(now)?))
    }

    fn is_compared(&self) -> bool {
        self.compared.is_some()
    }

    pub(crate) fn is_disputed(&self) -> bool {
        self.is_disputed
    }

    pub(crate) fn has_majority_agreed(&self) -> bool {
        self.has_majority_agreed
    }

    /// Returns whether a majority has confirmed the cluster clock, and the members' clocks
    /// currently have an unambiguous median.
    pub(crate) fn is_trusted(&self) -> bool {
        self.is_confirmed && !self.is_disputed
    }

    /// Returns whether the cluster clock is trusted, and all members have had time to report
    /// theirs.
    pub(crate) fn is_established(&self, now: Time) -> bool {
        let has_waited = self.compared.is_some_and(|at| now >= at + SETTLING_DELAY);
        has_waited && self.is_trusted()
    }

    /// Returns whether the local clock matches the cluster clock, and no further correction is
    /// expected.
    pub(crate) fn is_settled(&self, now: Time) -> bool {
        self.is_established(now) && self.offset.ahead == 0
    }

    /// Sets the local wall clock, and returns by how many milliseconds it jumped. After a jump, the
    /// caller must call [`update`](Self::update).
    pub(crate) fn set_wall(&mut self, now: Time, wall: u64) -> i64 {
        let origin = i128::from(wall) - now.since_start().as_millis() as i128;
        self.latest = wall;
        let previous = self.origin.replace(origin);
        previous.map_or(0, |previous| clamped(origin - previous))
    }

    /// Returns true if `wall` shows that the local clock has been set back since it was last set.
    #[inline]
    pub(crate) fn has_stepped_back(&self, now: Time, wall: u64) -> bool {
        let origin = i128::from(wall) - now.since_start().as_millis() as i128;
        (self.origin)
            .is_some_and(|previous| origin < previous && !agree(clamped(origin - previous), 0))
    }

    /// Recomputes the cluster clock from the readings in `poll`. `step` is how far the local wall
    /// clock has just jumped, in milliseconds.
    pub(crate) fn update(&mut self, now: Time, poll: &ClockReadings, step: i64) {
        let step = if agree(step, 0) { 0 } else { step };
        // The offset that cancels out the local clock's step, so that the cluster clock does not
        // jump.
        let steady = self.offset.ahead.saturating_sub(step);
        let chosen = if !poll.readings.is_empty() {
            self.compare(now, poll, steady)
        } else if self.is_compared() && poll.nodes > 1 {
            // No peer's clock is available any more. Stop treating the clocks as disagreeing only
            // if a majority had confirmed our cluster clock earlier.
            self.is_disputed &= !self.is_confirmed;
            steady
        } else {
            self.is_confirmed &= step == 0;
            self.has_majority_agreed &= step == 0;
            self.is_disputed = false;
            self.offset.ahead
        };
        // Ignore small changes, or clients would see a different deadline on each read.
        if agree(chosen, 0) {
            self.offset.ahead = 0;
        } else if !agree(chosen, self.offset.ahead) {
            self.offset.ahead = chosen;
        }

        let is_measured =
            !poll.readings.is_empty() && poll.readings.iter().all(|it| !it.predates_jump);
        // Only the part of a jump that the cluster clock has not followed is added to timestamps. A
        // jump that brings the local clock closer to the cluster clock corrects it, and adds
        // nothing.
        let followed = self.offset.ahead.saturating_sub(steady);
        let jump = self.unmeasured_jump.saturating_add(step);
        let has_jumped = self.unmeasured_jump > 0 || is_forward_jump(step);
        let is_refuted = poll.readings.iter().any(|it| it.refutes_jump(jump, steady));
        self.unmeasured_jump =
            match has_jumped && !is_measured && !is_refuted && self.offset.ahead < 0 {
                true => jump.saturating_sub(followed).max(0),
                false => 0,
            };
    }

    /// Returns the median of the clocks in `poll`, as an offset from the local clock. Also records
    /// whether a majority confirms that median or the clocks disagree.
    fn compare(&mut self, now: Time, poll: &ClockReadings, steady: i64) -> i64 {
        let skews = poll.readings.iter().map(|reading| reading.skew);
        let own = (!poll.is_reader || !holds!("read-replica-follows-cluster-clock")).then_some(0);
        let clocks: Vec<i64> = skews.chain(own).collect();
        let is_majority = poll.is_reader || Side::new(clocks.len(), poll.nodes).is_majority();
        let (slower, faster) = middle(clocks.clone()).unwrap_or((steady, steady));

        // With an even number of clocks there are two medians. Choose the one nearer to the clocks
        // that a majority has confirmed, so that all nodes choose the same one.
        let confirmed = || poll.readings.iter().filter_map(|reading| reading.confirmed);
        let anchors = confirmed().chain(self.is_confirmed.then_some(steady));
        let anchor = middle(anchors.collect()).map(|(slower, _)| slower);
        let anchor = anchor.or(self.is_compared().then_some(steady));
        let prefers_faster = |anchor: i64| anchor.abs_diff(faster) < anchor.abs_diff(slower);
        let chosen =
            match anchor.is_some_and(prefers_faster) && holds!("clock-tie-prefers-previous-time") {
                true => faster,
                false => slower,
            };

        self.is_disputed = !agree(slower, faster);
        self.is_confirmed = is_majority && !self.is_disputed
            || self.is_confirmed && agree(chosen, steady)
            || confirmed().any(|clock| agree(chosen, clock));
        let agreeing = clocks.iter().filter(|clock| agree(**clock, chosen)).count();
        self.has_majority_agreed = Side::new(agreeing, poll.nodes).is_majority()
            || self.has_majority_agreed && agree(chosen, steady);
        if is_majority || self.is_confirmed {
            self.compared.get_or_insert(now);
        }
        chosen
    }

    /// Returns whether the cluster time is known, because we have compared clocks with other
    /// members or are the only member. Until then, the local clock may be wrong.
    pub(crate) fn is_known(&self, peers: &Peers) -> bool {
        self.is_compared() || needs_no_comparison(peers)
    }

    /// Returns whether we trust the time enough to expire any key. Until then, only keys whose
    /// deadlines this process wrote can expire. The others are only hidden.
    pub(crate) fn knows_time(&self, now: Time, peers: &Peers) -> bool {
        self.is_known(peers)
            || now >= self.comparison_deadline && holds!("isolated-node-trusts-own-clock")
    }

    /// Returns whether the cluster clock is reliable enough to delete expired keys.
    pub(crate) fn allows_deletion(&self, peers: &Peers) -> bool {
        self.is_trusted() || needs_no_comparison(peers)
    }

    /// Returns the offset of the cluster clock that peers may adopt.
    pub(crate) fn offset_to_announce(&self, role: Role) -> Option<i64> {
        let offset = self.confirmed_offset();
        offset.filter(|_| !role.is_reader())
    }

    /// Returns the cluster time, in milliseconds since 1970, once it is known.
    pub(crate) fn cluster_time(&self, now: Time, peers: &Peers) -> Option<u64> {
        self.estimate(now).filter(|_| self.is_known(peers))
    }

    /// Schedules a request for new clock readings from peers whose last reading may have been
    /// delayed. Does nothing if one is already scheduled.
    pub(crate) fn schedule_recheck(&mut self, now: Time) {
        self.recheck_at.get_or_insert(now + RECHECK_DELAY);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.recheck_at
    }

    /// Requests a new clock reading from each peer whose last one may have been delayed, if the
    /// recheck is due.
    pub(crate) fn handle_timeout(&mut self, now: Time, peers: &mut Peers) {
        if self.recheck_at.take_if(|at| now >= *at).is_some() {
            for process in peers.processes_mut() {
                let asks = process.clock.request_if_behind();
                process.control.add_if(asks, ControlFrame::Features);
            }
        }
    }

    /// Returns the reading to send to `node`, or 0 if there is none. Members receive the local
    /// clock, and read replicas receive the cluster clock.
    pub(crate) fn reading_for(&self, now: Time, node: &NodeId, peers: &Peers) -> u64 {
        let is_reader = peers.get(node).is_some_and(Peer::is_reader);
        let wall = match is_reader {
            true if holds!("read-replica-follows-cluster-clock") => self.cluster_time(now, peers),
            _ => self.wall(now),
        };
        wall.unwrap_or(0)
    }
}

/// Returns the lower and the upper median.
fn middle(mut values: Vec<i64>) -> Option<(i64, i64)> {
    values.sort_unstable();
    let lower = values.len().checked_sub(1)? / 2;
    Some((values[lower], values[values.len() / 2]))
}

/// Returns whether this node is the only member, so that its own clock is the cluster clock.
fn needs_no_comparison(peers: &Peers) -> bool {
    peers.other_members().next().is_none() || !holds!("expiry-needs-compared-clock")
}
