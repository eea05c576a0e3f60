//! Checks that a starting node becomes ready neither too late nor too early.

use std::time::Duration;

use dd_store::Store;

use crate::checks::Excuse;
use crate::nemesis::IDLE_TIMEOUT;
use crate::process::Process;
use crate::waits::MAX_HORIZON_WAIT;
use crate::world::World;

/// Time in which a node that has its data becomes ready next to a majority.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// Number of retry intervals for which a node first waits for a silent member. It does that if it is
/// empty, or has lost contact with the member after the start.
const MEMBER_WAIT_RETRIES: u32 = 2;
/// How long a member is down before the others remove it, if new nodes have replaced it.
const REMOVAL_DELAY: Duration = Duration::from_secs(60);
/// How long a candidate waits for a majority of voters before it joins without one.
const WAIT_FOR_VOTERS: Duration = Duration::from_secs(20);

const TOO_LATE: &str = "a node next to a majority is still starting";
const TOO_EARLY: &str = "a ready node lacks data from before the last convergence";

pub(crate) const CHECKS: &[&str] = &[TOO_LATE, TOO_EARLY];

impl World {
    /// Checks that `node` is ready once its time is up. Call this every `interval`. Other checks
    /// excuse a starting node, so they rely on this one.
    pub(crate) fn check_start_time(&self, node: usize, interval: Duration) {
        let Some(process) = self.process(node) else {
            return;
        };
        let is_ready = process.ready_at.get().is_some();
        let age = self.now() - process.started_at;
        // A node that was ready in time counts once.
        if age < RESTART_TIME || is_ready && age >= RESTART_TIME + interval {
            return;
        }
        let is_steady = |other| {
            self.stayed_apart(node, other, process.started_at)
                || self.serves(other, node, process.started_at)
        };
        let is_restart = self.machines[node].has_data.get()
            && !self.may_have_departed(node, &process)
            && (0..self.machines.len()).all(is_steady);
        let limit = match is_restart {
            true => RESTART_TIME,
            false => {
                RESTART_TIME
                    + MEMBER_WAIT_RETRIES * self.config.timing.retry
                    + self.deaf_member_delay(node, process.started_at)
            }
        };
        let limit = limit + self.horizon_delay(node, &process);
        let limit = limit + self.admission_delay(node, &process, self.now() - limit.min(age));
        if is_ready || age >= limit {
            let since = self.now() - limit.min(age);
            let trouble = process.trouble.get().since(since);
            let excuse = trouble.or_else(|| self.reason_to_load(node, &process, limit, since));
            self.expect_unless(excuse, is_ready, TOO_LATE, (node, age));
        }
    }

    /// Returns how much later a member may be declared down, if it has stopped hearing `node` after
    /// `since`. Until its QUIC connections time out, it declares the others down, which restarts
    /// their failure detection.
    fn deaf_member_delay(&self, node: usize, since: Duration) -> Duration {
        let has_deaf_member = || {
            let cuts = self.network.cuts();
            (self.running_nodes().into_iter())
                .any(|other| cuts.went_deaf(self.name(other), self.name(node), since))
        };
        IDLE_TIMEOUT * u32::from(self.settings.has_quic && has_deaf_member())
    }

    /// Returns how long the `process` of `node` may wait to believe its deadlines. Without a majority of
    /// voters, it first gives each silent member time to connect.
    fn horizon_delay(&self, node: usize, process: &Process) -> Duration {
        let since = process.started_at;
        let has_deadlines = |store: &Store| store.by_bytes().view().values(1).has_deadlines();
        let serves = |other| self.serves(other, node, since);
        let is_voter = |other| serves(other) && self.has_converged_since_start(other, since);
        let may_wait = !(0..self.size).all(serves)
            && !self.is_majority(node, is_voter)
            && process.store().is_some_and(has_deadlines);
        MAX_HORIZON_WAIT * u32::from(may_wait)
    }

    /// Returns how long the `process` of `node` may wait to be admitted, because too few members may
    /// have had a vote since `since`. Restarted members only get theirs back if they reach each other.
    fn admission_delay(&self, node: usize, process: &Process, since: Duration) -> Duration {
        let is_candidate = node >= self.size || self.may_have_departed(node, process);
        let is_voter =
            |it| self.serves(it, node, since) && self.has_converged_since_start(it, since);
        let serves_all = |it| (0..self.size).all(|other| self.serves(it, other, since));
        let may_wait =
            is_candidate && !self.is_majority(node, is_voter) && !(0..self.size).all(serves_all);
        WAIT_FOR_VOTERS * u32::from(may_wait)
    }

    /// Returns `true` if the members may not have listed `node` when its `process` started.
    pub(crate) fn may_have_departed(&self, node: usize, process: &Process) -> bool {
        let machine = &self.machines[node];
        let has_spares = self.running_nodes().iter().any(|it| *it >= self.size);
        let absence = process.started_at - self.convergence_before(process.started_at);
        machine.has_departed.get() || has_spares && absence >= REMOVAL_DELAY
    }

    /// Returns why the `process` of `node` need not have caught up within `time` from `since`.
    fn reason_to_load(
        &self,
        node: usize,
        process: &Process,
        time: Duration,
        since: Duration,
    ) -> Option<Excuse> {
        let serves = |other: &usize| self.serves(*other, node, since);
        // A node that has departed waits for a majority of the others.
        let others = (0..self.size).filter(|it| *it != node).filter(serves);
        let lacks_voters = self.may_have_departed(node, process) && 2 * others.count() < self.size;
        if lacks_voters || !self.is_majority(node, |other| serves(&other)) {
            return Some("the node is cut off from the majority");
        }
        let has_source = |it: usize| self.machines[it].has_data.get() && serves(&it);
        if !(0..self.machines.len()).any(has_source) && !(0..self.size).all(|it| serves(&it)) {
            return Some("only a node that is out of reach may have the data");
        }
        // It catches up with every member that it reaches.
        (0..self.machines.len())
            .filter(|other| self.serves(*other, node, since))
            .find_map(|other| self.slowness(time, self.name(node), self.name(other), since))
            .or_else(|| self.backlog(node, since))
            .or_else(|| self.network.loss(since))
    }

    /// Returns `true` if `other` has been running and reachable from `node` ever since `since`. It
    /// may be starting too.
    fn serves(&self, other: usize, node: usize, since: Duration) -> bool {
        let is_running = self.process(other).is_some_and(|process| {
            process.started_at <= since && process.trouble.get().since(since).is_none()
        });
        is_running
            && self
                .network
                .cut(self.name(node), self.name(other), since)
                .is_none()
    }

    /// Checks a `process` of `node` that has just become ready.
    pub(crate) fn check_ready(&self, node: usize, process: &Process) {
        if let Some(store) = process.store() {
            // A stray can only know what it lacks if it remembers the members, and reaches them.
            let is_informed = store.by_bytes().other_nodes() > 0
                && self.is_majority(node, |other| self.serves(other, node, process.started_at));
            if self.stray(node).is_some() && !is_informed {
                return;
            }
            let context = store.by_bytes().context();
            let missing = self.converged.borrow().difference(&context);
            self.expect(missing.is_empty(), TOO_EARLY, (node, missing.len()));
        }
    }
}
