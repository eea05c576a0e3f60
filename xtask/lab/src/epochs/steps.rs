//! The steps that a node can take in a state.

use super::rules::{Case, Goal, Rule};
use super::world::{
    CLAIMS, FIRST_EPOCH, LOCAL, Node, STARTS, Tenure, WRITES, World, each, epoch, has, of, slot,
    term,
};

/// What a node has done, its index, and that of the other node involved, or its own.
pub(super) type Step = (&'static str, usize, usize);

/// Passes each step from `from`, with its result, to `emit`.
pub(super) fn successors(case: &Case, from: &World, emit: &mut dyn FnMut(Step, World)) {
    for at in 0..case.nodes {
        let mut steps = Steps {
            case,
            from,
            at,
            node: from.nodes[at],
            emit,
        };
        steps.claim();
        steps.serve();
        steps.fence();
        for other in (0..case.nodes).filter(|other| *other != at) {
            steps.ask(other);
            steps.receive(other);
        }
        steps.suffer_faults();
    }
}

/// Finds the steps of the node `at`.
struct Steps<'a> {
    case: &'a Case,
    from: &'a World,
    at: usize,
    node: Node,
    emit: &'a mut dyn FnMut(Step, World),
}

impl Steps<'_> {
    fn take(&mut self, change: impl FnOnce(&mut World) -> &'static str) {
        self.take_between((self.at, self.at), change);
    }

    /// Emits the result of `change`, without what can have no further effect.
    fn take_between(
        &mut self,
        (at, other): (usize, usize),
        change: impl FnOnce(&mut World) -> &'static str,
    ) {
        let (case, mut world) = (self.case, *self.from);
        let name = change(&mut world);
        let Node { tenure, memory, .. } = world.nodes[at];
        if tenure.term > 0 && tenure.term < term(memory) {
            match tenure.serves && world.budget.writes > 0 {
                true => world.end_check(at),
                false => world.end_tenure(at),
            }
        }
        world.nodes[at].tenure.needs &= !memory;
        for Node { tenure, .. } in world.nodes {
            if usize::from(tenure.answers) > case.nodes / 2 {
                world.forget_answers(tenure.term);
            }
        }
        let restarts = world.budget.crashes + world.budget.version_changes + case.budget.returns;
        if restarts == 0 && case.goal != Goal::Heals {
            for node in &mut world.nodes {
                (node.disk, node.disk_votes) = (0, false);
            }
        }
        if world.nodes != self.from.nodes || world.is_wrong {
            (self.emit)((name, at, other), world);
        }
    }

    fn holds_term(&self) -> bool {
        self.node.tenure.term > 0 && self.node.tenure.term == term(self.node.memory)
    }

    fn is_answered(&self) -> bool {
        usize::from(self.node.tenure.answers) > self.case.nodes / 2
    }

    fn claim(&mut self) {
        let Self { case, at, node, .. } = *self;
        for next in term(node.memory) + 1..=case.terms {
            if self.from.claimed & of(next) != 0 || node.floor > 0 {
                continue;
            }
            self.take(|world| {
                world.end_tenure(at);
                world.claimed |= of(next);
                if node.is_old_version {
                    world.not_strict |= of(next);
                }
                // The term is a maximum, so it stands for the earlier claims too.
                world.nodes[at].memory |= CLAIMS >> (16 - 4 * next);
                world.nodes[at].tenure = Tenure {
                    term: next,
                    may_start: !case.has(Rule::FirstFence),
                    ..Tenure::default()
                };
                ["claims term 2", "claims term 3", "claims term 4"][usize::from(next) - 2]
            });
        }
    }

    fn serve(&mut self) {
        let Self { at, node, .. } = *self;
        let (tenure, own) = (node.tenure, of(node.tenure.term));
        if self.holds_term() && tenure.may_start && !tenure.serves {
            self.take(|world| {
                if !node.is_old_version {
                    world.nodes[at].memory |= own & STARTS;
                    world.basis[usize::from(tenure.term)] = world.nodes[at].memory;
                }
                world.nodes[at].tenure.serves = true;
                "starts its epoch"
            });
        }
        let may_write = tenure.serves && self.from.budget.writes > 0;
        if let Some(write) = each(own & WRITES & !node.memory).find(|_| may_write) {
            self.take(|world| {
                world.saw[slot(write)] = node.memory & WRITES;
                world.nodes[at].memory |= write;
                world.budget.writes -= 1;
                "writes"
            });
        }
    }

    /// Has a majority confirm a fence, or passes the fence once its check is answered.
    fn fence(&mut self) {
        let Self {
            case,
            from,
            at,
            node,
            ..
        } = *self;
        let tenure = node.tenure;
        if self.holds_term() && tenure.fence == 0 && tenure.may_start == tenure.serves {
            // The fence may have begun before the latest writes.
            let fresh = node.memory & of(tenure.term) & WRITES & !from.shown;
            for omitted in each(fresh).map(|first| fresh & !(first - 1)).chain([0]) {
                let fence = node.memory & !omitted;
                let confirms =
                    |it: usize| has(from.nodes[it].memory, fence) && from.nodes[it].floor == 0;
                for set in case
                    .majorities()
                    .filter(|set| case.members(*set).all(confirms))
                {
                    self.take(|world| {
                        case.members(set).for_each(|it| world.commit(it));
                        world.nodes[at].tenure = Tenure {
                            fence,
                            owes: if tenure.serves { world.shown } else { 0 },
                            answers: node.votes.into(),
                            ..tenure
                        };
                        "is confirmed"
                    });
                }
            }
        }
        if self.holds_term() && self.is_answered() && has(node.memory, tenure.needs) {
            self.take(|world| pass_fence(case, world, at));
        }
    }

    /// Lets `other` answer the node's check.
    fn ask(&mut self, other: usize) {
        let Self { at, node, .. } = *self;
        let (tenure, peer) = (node.tenure, self.from.nodes[other]);
        let is_asked = self.holds_term() && tenure.fence != 0 && !self.is_answered();
        let has_answered = peer.answered >> tenure.term & 1 == 1;
        if is_asked && peer.votes && !has_answered && term(peer.memory) <= tenure.term {
            self.take_between((other, at), |world| {
                world.nodes[other].answered |= 1 << tenure.term;
                world.nodes[at].tenure.needs |= peer.memory & !node.memory;
                world.nodes[at].tenure.answers += 1;
                "answers"
            });
        }
    }

    fn receive(&mut self, other: usize) {
        let Self {
            case,
            from,
            at,
            node,
            ..
        } = *self;
        let (pair, peer) = ((at, other), from.nodes[other]);
        self.take_between(pair, |it| case.receive(it, pair, peer.memory, peer.memory));
        let is_later = epoch(peer.memory) > epoch(node.memory);
        // The code can't always tell the primary's internal events from its clients' writes.
        if is_later
            && epoch(node.memory) > 0
            && node.floor == 0
            && case.uses_epochs(from, at, node.memory)
            && case.uses_epochs(from, other, peer.memory)
            && case.may_discard(from, at, epoch(peer.memory))
        {
            self.take_between(pair, |world| {
                case.discard(world, at);
                "discards needlessly because of"
            });
        }
        let whole_sync = match is_later {
            true => Rule::WholeSyncAcross,
            false => Rule::WholeSyncWithin,
        };
        if !case.has(whole_sync) || node.is_old_version && case.has(Rule::Epochs) {
            for part in each(peer.memory & !node.memory) {
                self.take_between(pair, |world| {
                    case.receive(world, pair, peer.memory, part);
                    "gets part of a sync from"
                });
            }
        }
        // A newer announcement of the same process may overtake a transfer.
        let newest = if peer.is_orphan {
            peer.sent
        } else {
            peer.memory
        };
        for announced in [peer.sent, newest].into_iter().filter(|_| peer.sent != 0) {
            self.take_between(pair, |world| {
                case.receive(world, pair, announced, peer.sent);
                (world.nodes[other].sent, world.nodes[other].is_orphan) = (0, false);
                "gets the delayed transfer of"
            });
        }
    }

    fn suffer_faults(&mut self) {
        let Self { case, at, node, .. } = *self;
        let left = self.from.budget;
        let mut step = |is_possible: bool, name, change: &dyn Fn(&mut World)| {
            if is_possible {
                self.take(|world| {
                    change(world);
                    name
                });
            }
        };
        step(!node.votes, "earns its vote", &|world| {
            case.earn_vote(world, at, u32::MAX);
        });
        let may_write = left.local_writes > 0 && node.is_old_version;
        step(may_write, "takes an active-active write", &|world| {
            world.budget.local_writes -= 1;
            world.nodes[at].memory |= LOCAL;
            world.not_strict |= LOCAL;
            world.must_survive |= LOCAL;
            world.commit(at);
        });
        let may_return = left.returns > 0 && node.floor > 0 && case.has(Rule::ReturnToDisk);
        step(may_return, "returns to its disk", &|world| {
            world.budget.returns -= 1;
            world.restart(at);
        });
        step(left.delays > 0, "begins a transfer", &|world| {
            world.budget.delays -= 1;
            world.nodes[at].sent = node.memory;
        });
        step(left.crashes > 0, "crashes", &|world| {
            world.budget.crashes -= 1;
            world.restart(at);
        });
        step(left.crashes > 0, "commits and crashes", &|world| {
            world.budget.crashes -= 1;
            world.commit(at);
            world.restart(at);
        });
        step(left.lost_disks > 0, "loses its disk", &|world| {
            world.budget.lost_disks -= 1;
            world.start_process(at, 0, false);
            world.commit(at);
        });
        step(left.version_changes > 0, "changes its version", &|world| {
            world.budget.version_changes -= 1;
            world.commit(at);
            world.restart(at);
            world.nodes[at].is_old_version ^= true;
        });
        let has_records = left.old_images > 0 && node.recorded != 0;
        step(
            has_records,
            "stays while the others start from old images",
            &|world| {
                world.budget.old_images -= 1;
                for other in (0..case.nodes).filter(|other| *other != at) {
                    world.start_process(other, FIRST_EPOCH, true);
                    world.commit(other);
                }
                world.must_survive |= node.recorded;
            },
        );
    }
}

fn pass_fence(case: &Case, world: &mut World, at: usize) -> &'static str {
    let tenure = world.nodes[at].tenure;
    world.end_check(at);
    world.nodes[at].tenure.may_start = true;
    if !tenure.serves && case.has(Rule::SecondFence) {
        return "passes its first fence";
    }
    let reply = tenure.fence & WRITES;
    match case.goal {
        // The old images take back what the replies have shown, so only the records count.
        Goal::KeepsRecorded => {
            world.nodes[at].recorded |= reply;
            return "records its confirmed writes";
        }
        Goal::AvailableOnceServed => world.served = world.served.max(tenure.term),
        _ => {}
    }
    world.shown |= reply;
    let is_serial = world.is_serial(reply) && world.is_serial(world.shown);
    let is_complete = has(reply, tenure.owes);
    world.is_wrong = !is_complete || case.goal == Goal::Linearizable && !is_serial;
    match is_complete {
        true => "replies",
        false => "replies without an acknowledged write",
    }
}
