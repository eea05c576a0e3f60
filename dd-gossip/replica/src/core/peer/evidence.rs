//! What we know about whether a peer is running. Each predicate is named for its evidence.
//!
//! There are three sources, and any two can disagree for seconds:
//!
//! | Source | Predicates | How it misleads |
//! | --- | --- | --- |
//! | The connection | `has_said_hello`, `is_unconnected_member` | It outlives a crash or a partition until it times out. Two members may also lack one, and still get each other's events through a third. |
//! | The failure detector | `answers_probes`, `has_missed_probe`, `is_declared_down`, `is_presumed_alive` | It lags behind a heal, and repeats the stale reports of other nodes. |
//! | Arriving frames | `is_silent_for` | An idle peer sends none for seconds. |
//!
//! The other predicates combine two sources. Before a decision that can't be undone, such as a
//! replicated delete, check what happens if the chosen evidence is wrong.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{NodeId, Time};
use dd_membership::MemberState;

use crate::core::peer::Peer;
use crate::core::peers::Peers;

/// How long a peer that has missed a probe must also be silent to count as unresponsive.
const MAX_SILENCE: Duration = Duration::from_secs(1);

/// How long a member must have been unreachable before we stop expecting its response. A dropped
/// connection recovers in less time than this.
pub(crate) const PARTITION_THRESHOLD: Duration = Duration::from_secs(1);

/// Evidence from the connection.
impl Peer {
    /// Returns `true` if the peer is connected, and a store there has identified its process.
    pub(crate) fn has_said_hello(&self) -> bool {
        self.process.is_some()
    }

    /// Returns `true` if irreversible decisions [must wait](Self::must_answer) for this peer, but
    /// it has not said hello. A read replica that connects under the peer's name does not count.
    pub(crate) fn is_unconnected_member(&self) -> bool {
        self.must_answer() && (!self.has_said_hello() || self.is_reader())
    }

    /// Returns `true` if the peer gets our events and can pass them on to a member, although no
    /// decision waits for it. That is usually a new node that is not a member yet.
    pub(crate) fn is_guest(&self) -> bool {
        self.has_said_hello() && !self.must_answer() && !self.is_reader()
    }
}

/// Evidence from the failure detector. All are `false` for a peer that is not in the member list.
impl Peer {
    /// Returns `true` if the peer is up, and not even suspected.
    pub(crate) fn answers_probes(&self) -> bool {
        self.state == Some(MemberState::Up)
    }

    /// Returns `true` if the peer is suspected or down.
    pub(crate) fn has_missed_probe(&self) -> bool {
        matches!(self.state, Some(MemberState::Suspect | MemberState::Down))
    }

    /// Returns `true` if the peer has not refuted a suspicion in time.
    pub(crate) fn is_declared_down(&self) -> bool {
        self.state == Some(MemberState::Down)
    }

    /// Returns `true` if the peer is up or only suspected, and we don't refuse its data.
    pub(crate) fn is_presumed_alive(&self) -> bool {
        self.state.is_some_and(MemberState::is_alive)
            && (self.foreign.is_none() || !holds!("refused-peer-is-not-awaited"))
    }
}

/// Evidence from arriving frames, alone or with another source.
impl Peer {
    /// Returns `true` if no frame has arrived for `time`, and no connection has opened or closed.
    pub(crate) fn is_silent_for(&self, now: Time, time: Duration) -> bool {
        now.since(self.seen) >= time
    }

    /// Returns `true` if the peer has probably crashed or been cut off, even if its connection has
    /// not timed out yet. A peer that is merely busy still answers probes.
    pub(crate) fn has_missed_probe_in_silence(&self, now: Time) -> bool {
        self.has_missed_probe() && self.is_silent_for(now, MAX_SILENCE)
    }

    /// Returns `true` if the peer is disconnected or down, and has been silent for longer than a
    /// dropped connection takes to recover.
    pub(crate) fn is_lost_in_silence(&self, now: Time) -> bool {
        // A node that returns from a partition can declare a healthy member down, which refutes
        // that at once.
        let stays_down = self.is_declared_down()
            && (now.since(self.up_until) >= PARTITION_THRESHOLD
                || !holds!("down-member-has-time-to-refute"));
        (!self.connected || stays_down) && self.is_silent_for(now, PARTITION_THRESHOLD)
    }
}

impl Peers {
    /// Returns `true` if `node` is a peer that [has said hello](Peer::has_said_hello).
    pub(crate) fn has_said_hello(&self, node: &NodeId) -> bool {
        self.get(node).is_some_and(Peer::has_said_hello)
    }

    /// Returns `true` if a member, or a removed node that may return, is not connected. Its events
    /// could invalidate a decision.
    pub(crate) fn any_unconnected_member(&self) -> bool {
        self.values().any(Peer::is_unconnected_member)
    }
}
