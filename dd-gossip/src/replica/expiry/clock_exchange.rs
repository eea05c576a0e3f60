//! Exchanges clock readings with peers, and applies changes of the cluster clock to the replica.

use std::time::Duration;

use crdt_core::{HybridClock, holds};

use crate::NodeId;
use crate::replica::Replica;
use crate::replica::expiry::cluster_clock::{Poll, agree, clamped};
use crate::replica::peer::clock::Reading;
use crate::replica::peer::due::Due;
use crate::replica::peer::{Peer, Process};
use crate::time::Time;
use crate::wire::node_state::ClockState;

/// Log filters refer to this name, so it does not follow the module path.
const LOG_TARGET: &str = "dd_gossip::replica::clock_exchange";

/// How long after a reading was held back its sender is asked for another. Each reading causes at
/// most one request, so a peer that ignores requests is not asked over and over.
const RECHECK: Duration = Duration::from_millis(1_500);

impl Replica {
    /// Sets the wall clock, in milliseconds since 1970. Call it whenever the clock may have been
    /// stepped, ideally with every input. Without it no deadline passes.
    ///
    /// Read `now` and `wall` together: any delay between the two looks like a step.
    pub fn set_wall(&mut self, now: Time, wall: u64) {
        let step = self.cluster_clock.set_wall(now, wall);
        if step != 0 {
            self.note_off(step);
            // This adjustment affects neither the peers' timers nor their frames.
            for process in self.peers.untouched_mut() {
                process.clock.handle_local_step(step);
            }
            if !agree(step, 0) {
                for process in self.peers.processes_mut() {
                    process.due.add(Due::Clock);
                }
                if step < 0 {
                    // Otherwise the replica's timestamps would stay in the future, and later writes
                    // from other nodes would lose.
                    self.clock = HybridClock::default();
                }
            }
            self.update_cluster_clock(now, step);
        }
        self.keys.set_moment(self.latest_moment());
    }

    /// Returns the cluster clock, in milliseconds since 1970, once it is known.
    pub fn members_wall(&self, now: Time) -> Option<u64> {
        let wall = self.cluster_clock.wall(now)?;
        let wall = self.cluster_clock.offset().to_members(wall);
        self.has_compared().then_some(wall)
    }

    /// Returns whether the cluster clock is known. A new process may start with a wrong clock.
    pub(crate) fn has_compared(&self) -> bool {
        self.cluster_clock.is_compared() || self.needs_no_comparison()
    }

    /// Returns whether any deadline may pass, and not only those that this process wrote.
    pub(crate) fn knows_time(&self, now: Time) -> bool {
        self.has_compared()
            || now >= self.cluster_clock.alone_at() && holds!("isolated-node-trusts-own-clock")
    }

    /// Returns whether expired keys may be deleted by the cluster clock.
    pub(crate) fn trusts_clock(&self) -> bool {
        self.cluster_clock.is_trusted() || self.needs_no_comparison()
    }

    fn needs_no_comparison(&self) -> bool {
        self.others().next().is_none() || !holds!("expiry-needs-compared-clock")
    }

    /// Chooses the cluster clock from the current readings. `step` is how far the local clock has
    /// just stepped.
    pub(crate) fn update_cluster_clock(&mut self, now: Time, step: i64) {
        let reading = |peer: &Peer| {
            let process = peer.process.as_ref().filter(|_| peer.member)?;
            // Otherwise one wrong clock would expire keys on all nodes.
            process
                .clock
                .reading()
                .filter(|_| holds!("members-share-cluster-clock"))
        };
        let poll = Poll {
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
                "the clock of this machine is ahead of those of the other members by so much: set it right. Keys end by theirs"
            );
        }
        if clock.is_disputed() && !before.is_disputed() {
            tracing::warn!(target: LOG_TARGET,
                %node,
                "the members' clocks disagree; expired keys are hidden but not deleted until they agree"
            );
        }
        if (clock.is_trusted(), clock.is_disputed()) != (before.is_trusted(), before.is_disputed())
        {
            self.expiry.expired_keys.look_at_expired_keys_again();
        }
        if clock.confirmed_offset() != before.confirmed_offset() {
            self.announce_offset(before.confirmed_offset().is_none());
        }
        self.note_off(moved);
        // After a step back, keys that had expired may be live again.
        if moved != 0 || step < 0 && !agree(step, 0) {
            self.note_all_words(now);
        }
    }

    /// Sends peers the changed offset, followed by the reading that it applies to.
    fn announce_offset(&mut self, is_first: bool) {
        if self.is_reader() {
            return;
        }
        // While all clocks agree, peers don't need to hear about the first confirmation.
        let differs = |reading: Reading| !agree(reading.skew, 0);
        let is_news = |process: &Process| process.clock.reading().is_some_and(differs);
        if is_first && !self.peers.processes().any(is_news) {
            return;
        }
        for process in self.peers.processes_mut() {
            process.due.add(Due::Features);
            process.due.add(Due::Clock);
        }
    }

    /// Returns the offset of the cluster clock that peers may adopt.
    pub(crate) fn offset_to_announce(&self) -> Option<i64> {
        let offset = self.cluster_clock.confirmed_offset();
        offset.filter(|_| !self.is_reader())
    }

    /// Returns the clock fields of the next features frame for `node`.
    pub(crate) fn take_clock_state(&mut self, node: &NodeId) -> ClockState {
        let process = self.process(node);
        ClockState {
            wants_reading: process.is_ok_and(|process| process.clock.take_request()),
            confirmed_offset: self.offset_to_announce(),
        }
    }

    /// Handles the clock fields of a features frame.
    pub(crate) fn note_clock_state(&mut self, node: &NodeId, state: ClockState) {
        // The readings that a read replica receives are already in cluster time.
        let offset = state.confirmed_offset.filter(|_| !self.is_reader());
        if let Ok(process) = self.process(node) {
            process.clock.handle_offset(offset);
            process.due.add_if(state.wants_reading, Due::Clock);
        }
    }

    /// Returns the reading to send to `node`, or 0 if there is none. Members receive the local
    /// clock, and read replicas receive the cluster clock.
    pub(crate) fn stated_wall(&self, now: Time, node: &NodeId) -> u64 {
        let is_reader = self.peers.get(node).is_some_and(Peer::is_reader);
        let wall = match is_reader {
            true if holds!("read-replica-follows-cluster-clock") => self.members_wall(now),
            _ => self.cluster_clock.wall(now),
        };
        wall.unwrap_or(0)
    }

    /// Handles a reading of a peer's clock.
    pub(crate) fn note_wall(&mut self, now: Time, node: &NodeId, theirs: u64) {
        let Some(own) = self.cluster_clock.wall(now).filter(|_| theirs > 0) else {
            return;
        };
        let skew = clamped(i128::from(theirs) - i128::from(own));
        let expected = self.cluster_clock.offset().ahead;
        let announces = self.offset_to_announce().is_some();
        let Some(peer) = self.peers.get_mut(node) else {
            return;
        };
        let age = now.since(peer.connected_at);
        let Some(process) = &mut peer.process else {
            return;
        };
        if process.clock.handle_reading(now, skew, expected, age) {
            // Repeat the offset while it matters, in case a frame was lost.
            let repeats = announces && !agree(skew, 0);
            process.due.add_if(repeats, Due::Features);
            self.update_cluster_clock(now, 0);
        } else {
            self.recheck_clocks_at.get_or_insert(now + RECHECK);
        }
    }

    /// Asks for another reading from each peer whose last one was held back.
    pub(crate) fn recheck_clocks(&mut self, now: Time) {
        if self.recheck_clocks_at.take_if(|at| now >= *at).is_some() {
            for process in self.peers.processes_mut() {
                let asks = process.clock.request_if_suspect();
                process.due.add_if(asks, Due::Features);
            }
        }
    }
}
