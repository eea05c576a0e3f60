//! Checks the quorum guarantee: a majority read includes every write that a majority confirmed
//! before the read began, provided that some process has held the write at all times.
//!
//! With dynamic membership, each process counts over the members it knows, and fixes the quorum
//! size when an operation starts. The guarantee for a confirmed write then applies as follows:
//!
//! * While no member list changes, it holds for all processes with the same members as the writer.
//! * After a change, it holds for all processes if the nodes missing the write are not a majority
//!   of any process's members. This is true if all nodes see members change one at a time, and the
//!   write reaches a majority of the remaining members before the next departure or process exit.
//!   Otherwise the guarantee is withdrawn, because counting responses cannot provide it.
//!
//! A read is only checked if its own process's members did not change while it was in progress.

use std::collections::BTreeSet;

use crdt_core::Context;
use dd_gossip::{Confirm, Refresh, Replica};

/// A quorum operation in progress on one process.
struct Barrier<B> {
    node: usize,
    incarnation: u64,
    barrier: B,
    /// The quorum size.
    needed: usize,
    /// Number of membership changes when the operation began: cluster-wide for a write, local for a
    /// read.
    changes: u64,
}

/// A write that was confirmed by a majority.
struct Confirmed {
    events: Context,
    promise: Guarantee,
    /// The node that confirmed the write, and whether all member lists stayed unchanged while it
    /// did. `None` once `promise` has been determined.
    fresh: Option<(usize, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Guarantee {
    /// Every majority read must include the write, even after restarts: a restarted node receives
    /// the write before it counts towards a quorum.
    Holds,
    /// Every majority read must include the write, but only until a process exits. The nodes that
    /// lack the write are too many for `Holds`, although they are not a majority.
    UntilNextExit,
    /// Majority reads may miss the write, because at some point no process had it, or the
    /// membership changed too quickly.
    Withdrawn,
}

/// A replica and the members it computes majorities over.
pub(super) struct View<'w> {
    pub(super) node: usize,
    pub(super) replica: &'w Replica,
    pub(super) members: &'w BTreeSet<usize>,
}

/// Pending quorum operations and confirmed writes.
#[derive(Default)]
pub(super) struct Quorum {
    writes: Vec<(Barrier<Confirm>, Context)>,
    /// Pending reads, each with the number of writes confirmed before it began.
    reads: Vec<(Barrier<Refresh>, usize)>,
    confirmed: Vec<Confirmed>,
}

/// Numbers of operations that completed in one call to `poll_barriers`.
#[derive(Default)]
pub(super) struct Done {
    pub(super) writes: u64,
    pub(super) reads: u64,
}

impl Quorum {
    pub(super) fn write(
        &mut self,
        node: usize,
        replica: &mut Replica,
        needed: usize,
        changes: (u64, u64),
    ) {
        let own = replica.replica_id();
        let events = replica.state().context().restrict([own]);
        if let Ok(barrier) = replica.begin_confirm(needed) {
            let incarnation = own.incarnation();
            let barrier = Barrier {
                node,
                incarnation,
                barrier,
                needed,
                changes: changes.0,
            };
            self.writes.push((barrier, events));
        }
    }

    pub(super) fn read(
        &mut self,
        node: usize,
        replica: &mut Replica,
        needed: usize,
        changes: (u64, u64),
    ) {
        if let Ok(barrier) = replica.begin_refresh() {
            let barrier = Barrier {
                node,
                incarnation: replica.replica_id().incarnation(),
                barrier,
                needed,
                changes: changes.1,
            };
            self.reads.push((barrier, self.confirmed.len()));
        }
    }

    /// Completes the operations of `node` that have reached their quorum, and checks its reads.
    /// `changes` holds the cluster-wide and local numbers of membership changes.
    pub(super) fn poll_barriers(
        &mut self,
        node: usize,
        replica: &mut Replica,
        changes: (u64, u64),
    ) -> Result<Done, String> {
        let mut done = Done::default();
        let incarnation = replica.replica_id().incarnation();
        let (confirmed, reads) = (&mut self.confirmed, &mut self.reads);
        self.writes.retain(|(write, events)| {
            if write.node != node {
                return true;
            }
            let reached = write.incarnation == incarnation
                && replica.confirmed_by(write.barrier).len() >= write.needed;
            if reached {
                done.writes += 1;
                replica.end_confirm(write.barrier);
                confirmed.push(Confirmed {
                    events: events.clone(),
                    promise: Guarantee::Holds,
                    fresh: Some((node, write.changes == changes.0)),
                });
            }
            !reached && write.incarnation == incarnation
        });
        let mut missed = None;
        reads.retain(|(read, before)| {
            if read.node != node {
                return true;
            }
            let reached = read.incarnation == incarnation
                && replica.refreshed_by(read.barrier).len() >= read.needed;
            if reached {
                done.reads += 1;
                replica.end_refresh(read.barrier);
                let before = &confirmed[..*before];
                let checked = read.changes == changes.1;
                let promised = before
                    .iter()
                    .filter(|write| checked && write.promise != Guarantee::Withdrawn);
                let mut missing = promised.filter(|write| !replica.has_seen(&write.events));
                missed = missed
                    .take()
                    .or(missing.next().map(|write| write.events.clone()));
            }
            !reached && read.incarnation == incarnation
        });
        match missed {
            Some(events) => Err(format!(
                "a majority read on node {node} is missing {events:?}, which a majority had \
                 confirmed"
            )),
            None => Ok(done),
        }
    }

    /// Updates the guarantees after a process exits. Writes that no other process has are lost.
    /// `views` is empty with static membership.
    pub(super) fn ended<'r>(
        &mut self,
        running: impl Iterator<Item = &'r Replica>,
        views: &[View<'_>],
    ) {
        let running: Vec<&Replica> = running.collect();
        for write in &mut self.confirmed {
            let has = |replica: &&Replica| replica.has_seen(&write.events);
            if !running.iter().any(has) {
                write.promise = Guarantee::Withdrawn;
            }
            if write.promise == Guarantee::UntilNextExit {
                write.promise = evaluate(&write.events, views, None);
            }
        }
    }

    /// Re-evaluates the guarantees after a membership change, and returns how many were withdrawn.
    pub(super) fn members_changed(&mut self, views: &[View<'_>]) -> u64 {
        let mut withdrawn = 0;
        for write in &mut self.confirmed {
            if write.promise != Guarantee::Withdrawn && write.fresh.is_none() {
                write.promise = evaluate(&write.events, views, None);
                withdrawn += u64::from(write.promise == Guarantee::Withdrawn);
            }
        }
        withdrawn
    }

    /// Evaluates newly confirmed writes. If no member list has changed, checks that the nodes that
    /// count towards quorums but are missing a write do not form a majority.
    pub(super) fn evaluate_new(&mut self, views: &[View<'_>]) -> Result<(), String> {
        for write in &mut self.confirmed {
            let Some((node, steady)) = write.fresh.take() else {
                continue;
            };
            let own = views.iter().find(|view| view.node == node);
            let own = own.filter(|_| steady).map(|view| view.members);
            if let Some(own) = own {
                let voters = views.iter().filter(|view| own.contains(&view.node));
                let missing = voters
                    .filter(|view| view.replica.votes() && !view.replica.has_seen(&write.events));
                let (missing, max) = (missing.count(), own.len() - majority(own.len()));
                if missing > max {
                    return Err(format!(
                        "{:?} is confirmed, but {missing} voters among {own:?} are missing it",
                        write.events
                    ));
                }
            }
            write.promise = evaluate(&write.events, views, own);
        }
        Ok(())
    }
}

pub(super) fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Determines whether future majority reads must include the write `events`. `sure` is a member set
/// for which this is already known to hold.
fn evaluate(events: &Context, views: &[View<'_>], sure: Option<&BTreeSet<usize>>) -> Guarantee {
    let find = |node: &usize| views.iter().find(|view| view.node == *node);
    let has = |view: &View<'_>| view.replica.has_seen(events);
    let mut promise = Guarantee::Holds;
    for members in views.iter().map(|view| view.members) {
        let running = members.iter().filter_map(find);
        let running_without = running.filter(|view| !has(view)).count();
        let with = members.iter().filter_map(find).filter(|view| has(view));
        let without = members.len() - with.count();
        let majority = majority(members.len());
        if sure == Some(members) || running_without <= members.len() - majority {
            continue;
        }
        if without >= majority {
            return Guarantee::Withdrawn;
        }
        promise = Guarantee::UntilNextExit;
    }
    promise
}
