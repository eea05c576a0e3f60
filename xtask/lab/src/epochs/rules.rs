//! The rules of epochs and votes, and the goals that they have to reach.

use super::world::{Budget, CLAIMS, Events, World, epoch, has, last, of};

/// The rounds in which connected nodes must settle. Stalled discards are abandoned halfway.
const ROUNDS: usize = 6;

/// A rule that a case can leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// All of them, as in 0.1.8.
    Epochs,
    FirstFence,
    SecondFence,
    Refusal,
    Discard,
    /// A sync from a later epoch is applied in one step.
    WholeSyncAcross,
    /// So is one within an epoch.
    WholeSyncWithin,
    /// A later epoch ends the commands of an earlier primary.
    Closing,
    Floor,
    /// A discarding node answers no query.
    Silence,
    VoteLoss,
    CarriedTerm,
    VoteReturn,
    Basis,
    /// Only the events of strict processes are discarded.
    Provenance,
    ReturnToDisk,
    /// Writes that are recorded as confirmed are not discarded.
    Records,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    Linearizable,
    /// A reply shows all that earlier replies did.
    Durable,
    /// Once the latest claimant has replied, any minority may die, and the rest can elect.
    AvailableOnceServed,
    AlwaysAvailable,
    /// If all nodes are connected, they get votes and equal data.
    Heals,
    /// A majority that starts from old disk images erases nothing that the other node has on record.
    KeepsRecorded,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) nodes: usize,
    pub(super) terms: u8,
    pub(super) budget: Budget,
    pub(super) without: Option<Rule>,
    pub(super) goal: Goal,
    /// Whether the second node runs 0.1.8 at first.
    pub(super) starts_mixed: bool,
}

impl Case {
    pub(super) fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Returns the smallest majorities, as bits.
    pub(super) fn majorities(&self) -> impl Iterator<Item = u32> {
        (0..1_u32 << self.nodes).filter(|set| set.count_ones() as usize == self.nodes / 2 + 1)
    }

    pub(super) fn members(&self, set: u32) -> impl Iterator<Item = usize> {
        (0..self.nodes).filter(move |at| set >> at & 1 == 1)
    }

    pub(super) fn discard(&self, world: &mut World, at: usize) {
        let old = world.nodes[at];
        world.start_process(at, 0, old.votes && !self.has(Rule::VoteLoss));
        let node = &mut world.nodes[at];
        node.had_vote = old.votes && self.has(Rule::VoteReturn);
        if self.has(Rule::Floor) {
            node.floor = epoch(old.memory);
        }
        if self.has(Rule::CarriedTerm) {
            node.carried = old.memory & CLAIMS;
        }
    }

    /// Returns whether the node `at` announces the epoch of `data`.
    pub(super) fn uses_epochs(&self, world: &World, at: usize, data: Events) -> bool {
        let needs_basis = self.has(Rule::Basis) && self.has(Rule::WholeSyncAcross);
        !world.nodes[at].is_old_version
            && (has(data, world.basis[usize::from(epoch(data))]) || !needs_basis)
    }

    pub(super) fn may_discard(&self, world: &World, at: usize, later: u8) -> bool {
        let (node, basis) = (world.nodes[at], world.basis[usize::from(later)]);
        (has(basis, node.memory & world.not_strict) || !self.has(Rule::Provenance))
            && (has(basis, node.recorded) || !self.has(Rule::Records))
    }

    /// Gives the node `to` the `data` of `from`, whose last announcement described `announced`. Returns
    /// what the receiver does.
    pub(super) fn receive(
        &self,
        world: &mut World,
        (to, from): (usize, usize),
        announced: Events,
        data: Events,
    ) -> &'static str {
        let node = world.nodes[to];
        let (ours, theirs) = (epoch(node.memory), epoch(announced));
        let is_announced = self.uses_epochs(world, from, announced);
        if node.floor > 0 && (theirs <= node.floor || !is_announced) {
            return "refuses";
        }
        if is_announced && self.uses_epochs(world, to, node.memory) {
            if theirs < ours && self.has(Rule::Refusal) {
                return "refuses";
            }
            if theirs > ours && node.tenure.serves && self.has(Rule::Closing) {
                world.end_tenure(to);
            }
            let is_late = !has(world.basis[usize::from(theirs)], node.memory & of(ours));
            if theirs > ours
                && is_late
                && self.may_discard(world, to, theirs)
                && self.has(Rule::Discard)
            {
                self.discard(world, to);
                return "discards its data because of";
            }
        }
        let recorded = world.nodes[from].recorded & data;
        let node = &mut world.nodes[to];
        node.memory |= data;
        node.recorded |= recorded;
        if epoch(node.memory) > node.floor {
            node.memory |= node.carried;
            node.votes |= node.had_vote;
            (node.floor, node.had_vote, node.carried) = (0, false, 0);
        }
        "merges from"
    }

    /// Gives the node `at` a vote, if the answers of the `reached` nodes allow that.
    pub(super) fn earn_vote(&self, world: &mut World, at: usize, reached: u32) {
        let (node, others) = (world.nodes[at], self.nodes - 1);
        let peers = self.members(reached).filter(|it| *it != at);
        let covered = peers.map(|it| world.nodes[it]).filter(|peer| {
            (peer.floor == 0 || !self.has(Rule::Silence)) && has(node.memory, peer.memory)
        });
        let (all, voters) = covered.fold((0, 0), |(all, voters), peer| {
            (all + 1, voters + usize::from(peer.votes))
        });
        if node.floor == 0 && (all == others || voters > others / 2) {
            (world.nodes[at].votes, world.nodes[at].had_vote) = (true, false);
        }
    }

    fn abandon_discards(&self, world: &mut World, set: u32) {
        for at in self.members(set) {
            if world.nodes[at].floor > 0 {
                world.restart(at);
            }
        }
    }

    /// Lets the nodes in `set` talk, and returns whether they end with votes and equal data.
    fn settles(&self, world: &mut World, set: u32) -> bool {
        (0..ROUNDS).any(|round| {
            if round == ROUNDS / 2 && self.budget.returns > 0 && self.has(Rule::ReturnToDisk) {
                self.abandon_discards(world, set);
            }
            for to in self.members(set) {
                for from in self.members(set) {
                    let data = world.nodes[from].memory;
                    self.receive(world, (to, from), data, data);
                }
                self.earn_vote(world, to, set);
            }
            let first = world.nodes[set.trailing_zeros() as usize].memory;
            let mut nodes = self.members(set).map(|at| world.nodes[at]);
            nodes.all(|node| node.votes && node.memory == first)
        })
    }

    /// Returns whether `world` misses the goal, or has lost a write.
    pub(super) fn is_bad(&self, world: &World) -> bool {
        // A node that waits for a later epoch still has its old data on disk.
        let kept = world.nodes.iter().fold(0, |all, node| match node.floor {
            0 => all | node.memory | node.disk,
            _ => Events::MAX,
        });
        let is_stuck = || (self.majorities()).any(|set| !self.settles(&mut { *world }, set));
        world.is_wrong
            || !has(kept, world.shown | world.must_survive)
            || match self.goal {
                Goal::Linearizable | Goal::Durable | Goal::KeepsRecorded => false,
                Goal::AlwaysAvailable => is_stuck(),
                Goal::AvailableOnceServed => world.served == last(world.claimed) && is_stuck(),
                Goal::Heals => {
                    let (mut world, all) = (*world, (1 << self.nodes) - 1);
                    self.settles(&mut world, all);
                    self.abandon_discards(&mut world, all);
                    !self.settles(&mut world, all)
                }
            }
    }
}
