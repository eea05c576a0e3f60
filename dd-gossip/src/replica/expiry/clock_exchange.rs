//! Exchanges clock readings with peers, and applies changes of the cluster clock to the replica.

use crdt_core::{HybridClock, holds};

use crate::replica::Replica;
use crate::replica::core::peer::clock::{Reading, Sample};
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::peer::{Peer, Process};
use crate::replica::core::peers::Peers;
use crate::replica::core::read_replicas::Role;
use crate::replica::expiry::cluster_clock::{ClockReadings, agree, clamped};
use crate::replica::expiry::local_deadlines::LocalDeadlines;
use crate::wire::node_state::{ClockResponse, ClockState};
use crate::{NodeId, Time};

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::replica::clock_exchange";

impl Peers {
    /// Sends each peer the new offset between our local clock and the cluster clock, followed by a
    /// reading of the local clock.
    fn announce_clock_offset(&mut self, is_first: bool, role: Role) {
        if role.is_reader() {
            return;
        }
        // Skip the announcement if a majority has just confirmed our cluster clock for the first
        // time, and all peers' clocks agree with ours anyway.
        let differs = |reading: Reading| !agree(reading.skew, 0);
        let is_news = |process: &Process| process.clock.reading().is_some_and(differs);
        if is_first && !self.processes().any(is_news) {
            return;
        }
        for process in self.processes_mut() {
            process.control.add(ControlFrame::Features);
            process.control.add(ControlFrame::Clock);
        }
    }
}

impl Replica {
    /// Sets the wall clock, in milliseconds since 1970. Call this whenever the system clock may
    /// have jumped, ideally with every input. No key expires until the wall clock has been set.
    ///
    /// Read `now` and `wall` together, because any delay between the two looks like a clock jump.
    pub fn set_wall(&mut self, now: Time, wall: u64) {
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
            for process in self.peers.untouched_mut() {
                process.clock.handle_local_step(step);
            }
            if !agree(step, 0) {
                self.peers.queue_for_all(&ControlFrame::Clock);
                if step < 0 {
                    // The wall clock jumped back, so reset the hybrid clock. Otherwise our
                    // timestamps would stay in the future and win over later writes from other
                    // nodes.
                    self.clock = HybridClock::default();
                }
            }
            self.update_cluster_clock(now, step);
        }
        self.keys.set_read_time(self.latest_moment());
    }

    /// Returns the cluster clock, in milliseconds since 1970, once it is known.
    pub fn cluster_time(&self, now: Time) -> Option<u64> {
        self.cluster_clock.cluster_time(now, &self.peers)
    }

    /// Recomputes the cluster clock from the members' latest clock readings. `step` is how far the
    /// local wall clock has just jumped, in milliseconds.
    pub(crate) fn update_cluster_clock(&mut self, now: Time, step: i64) {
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
            readings: self.peers.values().filter_map(reading).collect(),
            nodes: self.nodes(),
            is_reader: self.is_reader(),
        };
        let before = self.cluster_clock.clone();
        self.cluster_clock.update(now, &poll, step);
        let clock = &self.cluster_clock;

        let (ahead, node) = (clock.offset().ahead, &self.config.node);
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
            self.keys.versions().bump_all();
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
            self.peers
                .announce_clock_offset(before.confirmed_offset().is_none(), self.role);
        }
        self.deadlines.local_mut().record_clock_shift(moved);
        // Re-evaluate all deadlines. If the clock moved back, expired keys may be live again.
        if moved != 0 || step < 0 && !agree(step, 0) {
            self.reindex_all_expiry(now);
        }
    }

    /// Returns the clock fields of the next features frame for `node`.
    pub(crate) fn take_clock_state(&mut self, now: Time, node: &NodeId) -> Option<ClockState> {
        let reading = self.cluster_clock.reading_for(now, node, &self.peers);
        let clock = &mut self.peers.process_mut(node).ok()?.clock;
        let wants_reading = clock.take_request();
        let peer_request = clock.take_peer_request();
        Some(ClockState {
            confirmed_offset: self.cluster_clock.offset_to_announce(self.role),
            wants_reading,
            asked_at: self.cluster_clock.wall(now).filter(|_| wants_reading),
            response: peer_request.map(|asked_at| ClockResponse { asked_at, reading }),
        })
    }

    /// Handles the clock fields of a features frame.
    pub(crate) fn handle_clock_state(&mut self, now: Time, node: &NodeId, state: ClockState) {
        // A read replica ignores the offset, because the clock readings that it receives are
        // already in cluster time.
        let offset = state.confirmed_offset.filter(|_| !self.is_reader());
        let Ok(process) = self.peers.process_mut(node) else {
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
            self.handle_clock_reading(now, node, reading, Some(asked_at));
        }
    }

    /// Handles a reading of a peer's clock. `asked_at` is our wall clock at the request that it
    /// responds to, if any.
    pub(crate) fn handle_clock_reading(
        &mut self,
        now: Time,
        node: &NodeId,
        theirs: u64,
        asked_at: Option<u64>,
    ) {
        let Some(own) = self.cluster_clock.wall(now).filter(|_| theirs > 0) else {
            return;
        };
        let expected = self.cluster_clock.offset().ahead;
        let announces = self.cluster_clock.offset_to_announce(self.role).is_some();
        let Some(peer) = self.peers.get_mut(node) else {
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
            self.update_cluster_clock(now, 0);
        }
    }
}
