//! Lets the [candidates](super::admission) that have loaded join one at a time.
//!
//! A new member has no vote until it has heard from enough voters. If one of three members has just
//! failed, the other two are enough for one new member, but not for two. Two candidates that joined
//! together would end the majority.
//!
//! So a candidate tells the members when it is waiting, and the first voter by name gives the turn to
//! the next one as soon as all running members have a vote. The turn is only advice. A candidate that
//! gets none, for example from an older version, decides by itself a little later. It only waits
//! for a turn if it can reach the member that gives them.
//!
//! A candidate only says that it no longer waits in reply to a turn. If it said so earlier, that turn
//! could still reach it after the next one was given.
//!
//! ```text
//! waiting = 17 (0 | 1)
//! turn    = 18
//! ```

use crdt_core::holds;
use crdt_core::kernel::codec::Writer;
use dd_gossip_types::{NodeId, Side};

use super::Swim;

pub(super) const WAITING: u8 = 17;
pub(super) const TURN: u8 = 18;

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The connected candidates that are waiting, in the order in which they said so.
    queue: Vec<NodeId>,
    /// Whether the first of them has been given its turn.
    is_given: bool,
}

impl Turns {
    pub(super) fn remove(&mut self, node: &NodeId) {
        self.is_given &= self.queue.first() != Some(node);
        self.queue.retain(|other| other != node);
    }
}

impl Swim {
    pub(super) fn send_waiting(&mut self, peer: &NodeId, is_waiting: bool) {
        let mut w = Writer::new();
        w.byte(WAITING);
        w.byte(is_waiting.into());
        self.send(peer, w);
    }

    pub(super) fn handle_waiting(&mut self, from: &NodeId, body: &[u8]) {
        if body.first() != Some(&1) {
            self.turns.remove(from);
        } else if self.candidates.contains_key(from) && !self.turns.queue.contains(from) {
            self.turns.queue.push(from.clone());
        }
    }

    /// Returns whether all running members have a vote, and are a majority. The next member can then
    /// get its vote from them.
    pub(super) fn is_ready_for_next_member(&self) -> bool {
        let has_vote = |node| self.replacement.voters.contains_key(node);
        let side = Side::new(self.live_members().count(), self.states.members.len());
        side.is_majority() && self.live_members().all(has_vote)
    }

    /// Returns the first running member by name.
    fn turn_giver(&self) -> Option<&NodeId> {
        self.live_members().min()
    }

    pub(super) fn gives_turns(&self) -> bool {
        !self.stage.is_candidate() && self.turn_giver() == Some(&self.local)
    }

    pub(super) fn can_get_turn(&self) -> bool {
        let is_connected = |giver| self.connected.contains_key(giver);
        self.turn_giver().is_none_or(is_connected) || !holds!("turn-needs-connection")
    }

    /// Gives the next candidate its turn, if that is up to this node and the cluster is ready.
    pub(super) fn give_turn_if_due(&mut self) {
        let Some(next) = self.turns.queue.first().filter(|_| !self.turns.is_given) else {
            return;
        };
        if self.gives_turns() && self.is_ready_for_next_member() && holds!("candidates-take-turns")
        {
            let (next, mut w) = (next.clone(), Writer::new());
            w.byte(TURN);
            self.send(&next, w);
            self.turns.is_given = true;
        }
    }
}
