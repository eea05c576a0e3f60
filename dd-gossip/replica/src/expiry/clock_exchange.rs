//! Exchanges clock readings with peers, and applies changes of the cluster clock to the replica.

use crdt_core::{HybridClock, Timestamp, holds};
use dd_gossip_sync::wire::node_state::{ClockResponse, ClockState};
use dd_gossip_types::{FrameError, NodeId, Time};

use crate::core::Core;
use crate::core::peer::clock::{Reading, Sample, agree, clamped, is_forward_jump};
use crate::core::peer::control_queue::ControlFrame;
use crate::core::peer::{Peer, Process};
use crate::expiry::Expiry;
use crate::expiry::cluster_clock::ClockReadings;
use crate::expiry::local_deadlines::LocalDeadlines;

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::replica::clock_exchange";

impl Expiry {
    /// Implements [`Replica::set_wall`](crate::Replica::set_wall).
    pub(crate) fn set_wall(&mut self, core: &mut Core, now: Time, wall: u64) {
        let step = self.cluster_clock.set_wall(now, wall);
        if step != 0 {
            // A jump may be a suspension of the machine. The cluster clock then seems to move, but
            // the deadlines that we derived from it earlier were right.
            if !agree(step, 0)
                && self.cluster_clock.is_established(now)
                && holds!("suspension-keeps-deadlines")
            {
                *self.deadlines.local_mut() = LocalDeadlines::default();
            }
            self.deadlines.local_mut().record_clock_shift(step);
            // Adjusting the peers' clock readings creates no timers or frames, so the peers need
            // not be marked as dirty.
            for process in core.peers.untouched_mut() {
                process.clock.handle_local_step(step);
            }
            if !agree(step, 0) {
                core.peers.queue_for_all(&ControlFrame::Clock);
                if is_forward_jump(step) {
                    // These frames request the readings that confirm or refute the jump.
                    core.peers.queue_for_all(&ControlFrame::Features);
                }
                if step < 0 {
                    // The wall clock jumped back, so reset the hybrid clock. Otherwise our
                    // timestamps would stay in the future and win over later writes from other
                    // nodes.
                    core.clock = HybridClock::default();
                }
            }
            self.update_cluster_clock(core, now, step);
        }
        core.keys.set_read_time(self.latest_read_time());
    }

    /// Implements [`Replica::check_wall`](crate::Replica::check_wall).
    #[inline]
    pub(crate) fn check_wall(&mut self, core: &mut Core, now: Time, wall: u64) {
        if self.cluster_clock.has_stepped_back(now, wall) {
            self.set_wall(core, now, wall);
        }
    }

    /// Implements [`Replica::cluster_time`](crate::Replica::cluster_time).
    pub(crate) fn cluster_time(&self, core: &Core, now: Time) -> Option<u64> {
        self.cluster_clock.cluster_time(now, &core.peers)
    }

    /// Returns the timestamp for a write at the local time `wall`. It follows the cluster clock, or
    /// a node whose clock is ahead would win against writes that other nodes make after its own.
    #[inline]
    pub(crate) fn timestamp(&self, core: &mut Core, wall: u64) -> Timestamp {
        let time = match holds!("writes-use-cluster-clock") {
            true => self.cluster_clock.write_time(wall),
            false => wall,
        };
        core.clock.read(&mut || time)
    }

    /// Recomputes the cluster clock from the members' latest clock readings. `step` is how far the
    /// local wall clock has just jumped, in milliseconds.
    pub(crate) fn update_cluster_clock(&mut self, core: &mut Core, now: Time, step: i64) {
        let reading = |peer: &Peer| {
            let process = peer.process.as_ref().filter(|_| peer.member)?;
            // Take every member's clock into account. Otherwise one node with a wrong clock would
            // expire keys on all nodes.
            process
                .clock
                .reading()
                .filter(|_| holds!("members-share-cluster-clock"))
        };
        let poll = ClockReadings {
            readings: core.peers.values().filter_map(reading).collect(),
            nodes: core.peers.member_count(),
            is_reader: core.is_reader(),
        };
        let before = self.cluster_clock.clone();
        self.cluster_clock.update(now, &poll, step);
        let clock = &self.cluster_clock;

        let (ahead, node) = (clock.offset().ahead, &core.config.node);
        let moved = ahead.saturating_sub(before.offset().ahead);
        if moved != 0 && ahead != 0 {
            tracing::warn!(target: LOG_TARGET,
                %node,
                milliseconds = ahead.saturating_neg(),
                "the local clock is ahead of the cluster clock (behind, if negative) and should be corrected; keys expire by the cluster clock"
            );
        }
        if moved != 0 {
            // Mark all keys as changed, because every deadline now falls at a different time on the
            // local clock.
            core.keys.versions().bump_all();
        }
        if clock.write_offset() < before.write_offset() && holds!("correction-resets-hybrid-clock")
        {
            // Our timestamps would otherwise stay in the future until the cluster clock gets there.
            core.clock = HybridClock::default();
        }
        if clock.is_disputed() && !before.is_disputed() {
            tracing::warn!(target: LOG_TARGET,
                %node,
                "the members' clocks disagree; expired keys are hidden but not deleted until they agree"
            );
        }
        if (clock.is_trusted(), clock.is_disputed()) != (before.is_trusted(), before.is_disputed())
        {
            self.expired_keys.rescan_expired();
        }
        if clock.confirmed_offset() != before.confirmed_offset() {
            announce_clock_offset(core, before.confirmed_offset().is_none());
        }
        self.deadlines.local_mut().record_clock_shift(moved);
        // Re-evaluate all deadlines. If the clock moved back, expired keys may be live again.
        if moved != 0 || step < 0 && !agree(step, 0) {
            self.reindex_all_expiry(core, now);
        }
    }

    /// Sends our clock to a process that has just said hello.
    pub(crate) fn handle_new_process(
        &self,
        core: &mut Core,
        node: &NodeId,
    ) -> Result<(), FrameError> {
        let announces = self.cluster_clock.offset_to_announce(core.role).is_some();
        let control = &mut core.peers.process_mut(node)?.control;
        control.add_if(announces, ControlFrame::Features);
        control.add_if(holds!("expiry-needs-compared-clock"), ControlFrame::Clock);
        Ok(())
    }

    /// Requests new readings from the peers whose last one may have been delayed, if that is due.
    pub(crate) fn recheck_clocks(&mut self, core: &mut Core, now: Time) {
        self.cluster_clock.handle_timeout(now, &mut core.peers);
    }

    /// Returns the clock reading to send to `node`, or 0 if there is none.
    pub(crate) fn clock_reading_for(&self, core: &Core, now: Time, node: &NodeId) -> u64 {
        self.cluster_clock.reading_for(now, node, &core.peers)
    }

    /// Returns the clock fields of the next features frame for `node`.
    pub(crate) fn take_clock_state(
        &mut self,
        core: &mut Core,
        now: Time,
        node: &NodeId,
    ) -> Option<ClockState> {
        let reading = self.cluster_clock.reading_for(now, node, &core.peers);
        let clock = &mut core.peers.process_mut(node).ok()?.clock;
        let wants_reading = clock.take_request();
        let peer_request = clock.take_peer_request();
        Some(ClockState {
            confirmed_offset: self.cluster_clock.offset_to_announce(core.role),
            wants_reading,
            asked_at: self.cluster_clock.wall(now).filter(|_| wants_reading),
            response: peer_request.map(|asked_at| ClockResponse { asked_at, reading }),
        })
    }

    /// Handles the clock fields of a features frame.
    pub(crate) fn handle_clock_state(
        &mut self,
        core: &mut Core,
        now: Time,
        node: &NodeId,
        state: ClockState,
    ) {
        // A read replica ignores the offset, because the clock readings that it receives are
        // already in cluster time.
        let offset = state.confirmed_offset.filter(|_| !core.is_reader());
        let Ok(process) = core.peers.process_mut(node) else {
            return;
        };
        process.clock.handle_offset(offset);
        if let Some(asked_at) = state.asked_at {
            process.clock.handle_peer_request(asked_at);
            process.control.add(ControlFrame::Features);
        } else if state.wants_reading {
            process.control.add(ControlFrame::Clock);
        }
        if let Some(ClockResponse { asked_at, reading }) = state.response {
            self.handle_clock_reading(core, now, node, reading, Some(asked_at));
        }
    }

    /// Handles a reading of a peer's clock. `asked_at` is our wall clock at the request that it
    /// responds to, if any.
    pub(crate) fn handle_clock_reading(
        &mut self,
        core: &mut Core,
        now: Time,
        node: &NodeId,
        theirs: u64,
        asked_at: Option<u64>,
    ) {
        let Some(own) = self.cluster_clock.wall(now).filter(|_| theirs > 0) else {
            return;
        };
        let expected = self.cluster_clock.offset().ahead;
        let announces = self.cluster_clock.offset_to_announce(core.role).is_some();
        let Some(peer) = core.peers.get_mut(node) else {
            return;
        };
        let age = now.since(peer.connected_at).as_millis();
        let sample = Sample {
            skew: clamped(i128::from(theirs) - i128::from(own)),
            // Use the wall clock, because the monotonic clock stands still during a suspension. If
            // ours was set back since the request, the round trip is unknown.
            round_trip: asked_at.and_then(|asked_at| own.checked_sub(asked_at)),
            connection_age: u64::try_from(age).unwrap_or(u64::MAX),
        };
        let Some(process) = &mut peer.process else {
            return;
        };
        let is_accepted = process.clock.handle_reading(now, sample, expected);
        if process.clock.is_behind() {
            self.cluster_clock.schedule_recheck(now);
        }
        if is_accepted {
            // While the peer's clock differs from ours, keep resending our cluster clock offset in
            // case a frame was lost.
            let repeats = announces && !agree(sample.skew, 0);
            process.control.add_if(repeats, ControlFrame::Features);
            self.update_cluster_clock(core, now, 0);
        }
    }
}

/// Sends each peer the new offset between our local clock and the cluster clock, followed by a
/// reading of the local clock.
fn announce_clock_offset(core: &mut Core, is_first: bool) {
    if core.is_reader() {
        return;
    }
    // Skip the announcement if a majority has just confirmed our cluster clock for the first
    // time, and all peers' clocks agree with ours anyway.
    let differs = |reading: Reading| !agree(reading.skew, 0);
    let needs_offset = |process: &Process| process.clock.reading().is_some_and(differs);
    if is_first && !core.peers.processes().any(needs_offset) {
        return;
    }
    for process in core.peers.processes_mut() {
        process.control.add(ControlFrame::Features);
        process.control.add(ControlFrame::Clock);
    }
}
