//! Processes that run apart from the cluster, or from an outdated data directory.
//!
//! Such a *stray* serves stale data and may take itself for a majority, so the workloads don't use
//! it, and their checks treat its node as down. The other nodes must keep all their promises, also
//! when it reaches them. It then has to merge with them, or report that they refuse it.

use std::rc::Rc;
use std::time::Duration;

use dd_gossip::{Damage, Timing};
use dd_store::types::Context;
use dd_store::{ProblemKind, Repair, Store};
use tokio::time::sleep;

use crate::monitor::RESET;
use crate::process::Process;
use crate::world::World;

/// The interval between the seals of a node that runs alone. It is shortened so that the workloads
/// need not run for minutes meanwhile.
const SEAL_INTERVAL: Duration = Duration::from_secs(1);
/// Time in which a node that runs alone seals whatever it is going to seal.
pub(crate) const SEAL_TIME: Duration = Duration::from_secs(4);
/// Time in which a stray on a healthy network merges or is refused.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const STUCK: &str = "a stray neither merged nor went out of service";

pub(crate) const CHECKS: &[&str] = &[STUCK];

/// The options with which a process starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Launch {
    /// With `--nodes`, and all regular members as seeds.
    Member,
    /// Like `Member`, with `--join-only`.
    JoinOnly,
    /// Like `Member`, with `--bootstrap-until`.
    WithMajority,
    /// Without seeds, so that it creates a cluster. For sealing, each second counts as a minute.
    Alone,
    /// Like `Alone`, but the day for which sealing waits for other members also takes a second.
    AloneForDays,
    /// As a staging copy: at a new address that no other node knows, with only itself as seed.
    Clone,
}

impl Launch {
    pub(crate) fn adjust(self, timing: &mut Timing) {
        if matches!(self, Self::Alone | Self::AloneForDays) {
            timing.seal = SEAL_INTERVAL;
        }
        if self == Self::AloneForDays {
            timing.away = SEAL_INTERVAL;
        }
    }
}

impl World {
    pub(crate) fn stray(&self, node: usize) -> Option<Rc<Process>> {
        self.machines[node].stray.borrow().clone()
    }

    /// Starts a stray on `node`, which is not running.
    pub(crate) fn start_stray(self: &Rc<Self>, node: usize, launch: Launch) -> Rc<Process> {
        self.log(format!("n{node} starts as a stray: {launch:?}"));
        let process = self.launch(node, 0, launch);
        self.machines[node].stray.replace(Some(Rc::clone(&process)));
        process
    }

    /// Turns the spare nodes that have loaded nothing yet into strays, because they may load from
    /// one. Returns those nodes.
    pub(crate) fn let_empty_spares_stray(&self) -> Vec<usize> {
        let is_empty =
            |store: &Store| !store.is_ready() && store.by_bytes().context().origins() == 0;
        let mut spares = self.running_nodes();
        spares.retain(|node| {
            let process = self.process(*node).filter(|_| *node >= self.size);
            process.is_some_and(|it| it.store().is_some_and(is_empty))
        });
        spares.iter().for_each(|spare| self.exclude(*spare));
        spares
    }

    /// Waits until the stray on `node` has caught up with the members. Returns `false` if it
    /// reports that they refuse it. It must then stop being ready, unless other nodes have followed
    /// it, which makes the two sides look alike.
    pub(crate) async fn await_return(&self, node: usize) -> bool {
        let process = self.stray(node).expect("the node has a stray");
        let members = self.running_nodes();
        let latest: Vec<_> = members
            .iter()
            .filter_map(|it| self.latest_event(*it))
            .collect();
        let outcome = |store: &Store| {
            if self.is_refused(node) {
                let has_followers =
                    (0..self.machines.len()).any(|it| it != node && self.is_refused(it));
                return (!store.is_ready() || has_followers).then_some(false);
            }
            let peers = store.status().ok()?.replica.peers;
            let is_up = |of: &usize| peers.iter().any(|it| it.up && it.node == *self.name(*of));
            let context = store.by_bytes().context();
            let has_merged = store.is_ready()
                && members.iter().all(is_up)
                && self.converged.borrow().is_subset(&context)
                && latest.iter().all(|event| context.contains(*event));
            has_merged.then_some(true)
        };
        let end = self.now() + RETURN_TIMEOUT;
        // Sealed events count as seen, so a stray looks merged until it has compared contexts.
        let mut previous = None;
        let has_merged = loop {
            let current = process.store().and_then(outcome);
            if current.is_some() && current == previous || self.now() >= end {
                break current;
            }
            previous = current;
            sleep(POLL_INTERVAL).await;
        };
        let state = process.store().map(|it| (it.is_ready(), it.problems()));
        self.expect(has_merged.is_some(), STUCK, (node, state));
        self.log(format!("n{node} has merged: {has_merged:?}"));
        has_merged == Some(true)
    }

    /// Returns `true` if `node` has a stray which reports that a regular process refuses it.
    fn is_refused(&self, node: usize) -> bool {
        let problems = self.stray(node).and_then(|it| it.store()?.problems().ok());
        let members = self.running_nodes();
        problems.iter().flatten().any(|problem| {
            let is_about = |member: &usize| problem.node.as_ref() == Some(self.name(*member));
            problem.kind == ProblemKind::ForeignData && members.iter().any(is_about)
        })
    }

    /// Checks that the stray on `node` has kept its replica.
    pub(crate) fn check_stray_is_intact(&self, node: usize) {
        let repairs = self.repairs_of_stray(node);
        self.expect(repairs.is_empty(), RESET, (node, &repairs));
    }

    /// Checks the stray on `node`, which started from an old copy with `events`. If the members
    /// have sealed more than those, it has to load everything again. That loses nothing, because
    /// the members had all that is in the copy.
    pub(crate) fn check_old_copy(&self, node: usize, events: &Context) {
        let repairs = self.repairs_of_stray(node);
        let is_outdated = self.member_contexts().any(|it| events.contradicts(&it));
        let was_sealed = matches!(&repairs[..], [repair] if repair.damage == Damage::Sealed);
        let is_justified = repairs.is_empty() || is_outdated && was_sealed;
        self.count("old copies reloaded", repairs.len() as u64);
        self.expect(is_justified, RESET, (node, &repairs));
    }

    /// Returns `true` if a member has a seal that disagrees with the stray on `node`.
    pub(crate) fn has_sealed_without(&self, node: usize) -> bool {
        let stray = self.stray(node);
        let Some(store) = stray.as_ref().and_then(|it| it.store()) else {
            return false;
        };
        let context = store.by_bytes().context();
        self.member_contexts()
            .any(|theirs| context.contradicts(&theirs) || theirs.is_sealed(store.replica_id()))
    }

    fn repairs_of_stray(&self, node: usize) -> Vec<Repair> {
        let status = self.stray(node).and_then(|it| it.store()?.status().ok());
        status.map(|status| status.repairs).unwrap_or_default()
    }

    fn member_contexts(&self) -> impl Iterator<Item = Context> {
        (0..self.size).filter_map(|node| Some(self.process(node)?.store()?.by_bytes().context()))
    }
}
