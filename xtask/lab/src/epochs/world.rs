//! The state of the model.

/// A set of events, with four bits per term: its claim, the start of its epoch, and two writes.
pub(super) type Events = u16;

pub(super) const CLAIMS: Events = 0x1111;
pub(super) const STARTS: Events = 0x2222;
pub(super) const WRITES: Events = 0xcccc;
/// An active-active write. It takes a bit of term 4, so such cases have at most three terms.
pub(super) const LOCAL: Events = 0x8000;
/// What all nodes have at first: the claim and the epoch of term 1.
pub(super) const FIRST_EPOCH: Events = 0b11;
pub(super) const MAX_NODES: usize = 5;

/// Returns the events of `term`.
pub(super) fn of(term: u8) -> Events {
    match term {
        0 => 0,
        _ => 0xf << (4 * term - 4),
    }
}

/// Returns the greatest term that has one of `events`, or 0.
pub(super) fn last(events: Events) -> u8 {
    (19 - events.leading_zeros() as u8) / 4
}

pub(super) fn term(events: Events) -> u8 {
    last(events & CLAIMS)
}

pub(super) fn epoch(events: Events) -> u8 {
    last(events & STARTS)
}

pub(super) fn has(all: Events, part: Events) -> bool {
    part & !all == 0
}

pub(super) fn each(events: Events) -> impl Iterator<Item = Events> {
    let bits = (0..Events::BITS).map(|bit| 1 << bit);
    bits.filter(move |event| events & event != 0)
}

/// Returns the index of `write` in [`World::saw`].
pub(super) fn slot(write: Events) -> usize {
    let bit = write.trailing_zeros() as usize;
    bit / 4 * 2 + bit % 2
}

/// How often each kind of step may still happen.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    pub(super) crashes: u8,
    pub(super) lost_disks: u8,
    /// Transfers that arrive after later steps.
    pub(super) delays: u8,
    /// Upgrades from 0.1.8, or rollbacks to it.
    pub(super) version_changes: u8,
    pub(super) local_writes: u8,
    /// Discards that are abandoned.
    pub(super) returns: u8,
    /// Restarts of all nodes but one from their first disk images.
    pub(super) old_images: u8,
}

/// A node's own claim, and the progress of its current fence.
#[derive(Clone, Copy, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tenure {
    pub(super) term: u8,
    /// Whether the first fence has passed.
    pub(super) may_start: bool,
    pub(super) serves: bool,
    /// The events that a majority has confirmed for the fence.
    pub(super) fence: Events,
    /// The events that the answers to its check have reported, and that have not arrived.
    pub(super) needs: Events,
    pub(super) answers: u8,
    /// The writes that replies had shown when the fence began.
    pub(super) owes: Events,
}

#[derive(Clone, Copy, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Node {
    pub(super) memory: Events,
    pub(super) disk: Events,
    pub(super) votes: bool,
    pub(super) disk_votes: bool,
    /// The epoch that this node has discarded, until it has loaded a later one.
    pub(super) floor: u8,
    /// Whether it then gets its vote back.
    pub(super) had_vote: bool,
    /// The claims that it then writes again.
    pub(super) carried: Events,
    /// The terms whose running check it has answered, as bits.
    pub(super) answered: u8,
    /// The data of a transfer that is under way.
    pub(super) sent: Events,
    /// Whether the process that began that transfer has ended.
    pub(super) is_orphan: bool,
    pub(super) is_old_version: bool,
    pub(super) tenure: Tenure,
    /// The writes that its data records as confirmed.
    pub(super) recorded: Events,
}

#[derive(Clone, Copy, Default, Hash)]
pub(super) struct World {
    pub(super) nodes: [Node; MAX_NODES],
    pub(super) budget: Budget,
    pub(super) claimed: Events,
    /// The writes that replies have shown.
    pub(super) shown: Events,
    /// The greatest term that has replied.
    pub(super) served: u8,
    /// The writes that each write has run on.
    pub(super) saw: [Events; 8],
    /// Whether a reply has broken the goal.
    pub(super) is_wrong: bool,
    /// The data with which each epoch began.
    pub(super) basis: [Events; 5],
    /// The events of processes that are not strict.
    pub(super) not_strict: Events,
    /// Writes that must survive, although the port promises nothing for them.
    pub(super) must_survive: Events,
}

impl World {
    /// Returns whether `writes` ran one after the other, each on exactly the writes before it.
    pub(super) fn is_serial(&self, writes: Events) -> bool {
        each(writes).all(|write| self.saw[slot(write)] == writes & (write - 1))
    }

    pub(super) fn forget_answers(&mut self, term: u8) {
        for node in &mut self.nodes {
            node.answered &= !(1 << term);
        }
    }

    pub(super) fn end_check(&mut self, at: usize) {
        let old = self.nodes[at].tenure;
        self.forget_answers(old.term);
        self.nodes[at].tenure = Tenure {
            term: old.term,
            may_start: old.may_start,
            serves: old.serves,
            ..Tenure::default()
        };
    }

    pub(super) fn end_tenure(&mut self, at: usize) {
        self.end_check(at);
        self.nodes[at].tenure = Tenure::default();
    }

    pub(super) fn start_process(&mut self, at: usize, memory: Events, votes: bool) {
        self.end_tenure(at);
        let node = &mut self.nodes[at];
        (node.memory, node.votes, node.is_orphan) = (memory, votes, node.sent != 0);
        (node.floor, node.had_vote, node.carried) = (0, false, 0);
        node.recorded &= memory;
    }

    pub(super) fn restart(&mut self, at: usize) {
        let node = self.nodes[at];
        self.start_process(at, node.disk, node.disk_votes);
    }

    pub(super) fn commit(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if node.floor == 0 {
            (node.disk, node.disk_votes) = (node.memory, node.votes);
        }
    }
}
