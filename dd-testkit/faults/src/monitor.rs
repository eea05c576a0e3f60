//! Checks the promises that hold for every workload: connected nodes exchange their writes, and no
//! replica is reset without a reason.

use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use dd_gossip::{Damage, Timing};
use dd_store::Repair;
use dd_store::types::kernel::Dot;
use tokio::time::sleep;

use crate::health::DELIVERY_TIME;
use crate::process::Process;
use crate::world::{Phase, World};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the samples of a node's latest event are kept.
const SAMPLE_AGE: Duration = Duration::from_secs(2);
/// Number of seal intervals, which have jitter, within which a replaced process is sealed.
const SEAL_INTERVALS: u32 = 2;

const NOT_EXCHANGED: &str = "a write did not reach a connected node";
pub(crate) const RESET: &str = "a process reset its replica";
const DIVERGED: &str = "a node reports a diverged peer";
const STILL_SYNCING: &str = "a converged node reports that it is syncing";
const DIFFERENT: &str = "the replicas differ";

pub(crate) const CHECKS: &[&str] = &[NOT_EXCHANGED, RESET, DIVERGED, STILL_SYNCING, DIFFERENT];

/// Samples the nodes until the final checks begin.
pub(crate) async fn run(world: Rc<World>) {
    // The latest event of each node at each sample, until it is due on the other nodes.
    let mut in_flight = VecDeque::<(Duration, usize, Dot)>::new();
    while world.phase.get() != Phase::Checking {
        let now = world.now();
        world.update_ledger();
        while let Some((at, from, event)) =
            in_flight.pop_front_if(|(at, ..)| *at + DELIVERY_TIME <= now)
        {
            for to in world.running_nodes().into_iter().filter(|to| *to != from) {
                let excuse = world.separation(from, to, at);
                let has_arrived = world.has_event(to, event);
                world.expect_unless(excuse, has_arrived, NOT_EXCHANGED, (from, to, at));
            }
        }
        for node in world.running_nodes() {
            (world.process(node).iter()).for_each(|process| process.follow_discards(now));
            world.update_health(node);
            world.update_completeness(node);
            world.record_generation(node);
            world.check_start_time(node, SAMPLE_INTERVAL);
            let event = world.latest_event(node);
            let mut samples = world.machines[node].sampled_events.borrow_mut();
            samples.pop_front_if(|(at, _)| *at + SAMPLE_AGE < now);
            samples.extend(event.map(|event| (now, event)));
            drop(samples);
            let is_known = |event: &Dot| in_flight.iter().any(|(.., known)| known == event);
            if let Some(event) = event.filter(|event| !is_known(event)) {
                in_flight.push_back((now, node, event));
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
}

impl World {
    /// Returns the latest event that the current process of `node` has created.
    pub(crate) fn latest_event(&self, node: usize) -> Option<Dot> {
        let process = self.process(node)?;
        let store = process.store()?;
        let origin = store.replica_id();
        let seq = store.by_bytes().context().max(origin);
        (seq > 0).then(|| Dot::new(origin, seq))
    }

    /// Returns the latest event that the current process of `node` is known to have created by `time`,
    /// which must be recent.
    pub(crate) fn event_before(&self, node: usize, time: Duration) -> Option<Dot> {
        let samples = self.machines[node].sampled_events.borrow();
        let (_, event) = samples.iter().rfind(|(at, _)| *at <= time)?;
        (event.replica == self.latest_event(node)?.replica).then_some(*event)
    }

    /// Records when `node` rejoins under a new generation, after its peers have declared it down.
    fn record_generation(&self, node: usize) {
        let process = self.process(node);
        let members = process.and_then(|it| Some(it.cluster()?.members()));
        let mut members = members.iter().flatten();
        if let Some(own) = members.find(|it| it.node == *self.name(node)) {
            self.machines[node].generation.update(|(known, since)| {
                let is_new = known != own.generation;
                (own.generation, if is_new { self.now() } else { since })
            });
        }
    }

    pub(crate) fn has_event(&self, node: usize, event: Dot) -> bool {
        let process = self.process(node).or_else(|| self.stray(node));
        let store = process.as_ref().and_then(|process| process.store());
        store.is_some_and(|store| store.by_bytes().context().contains(event))
    }

    /// Forgets the resets of a new node that was cut off while it loaded. The members don't wait for a
    /// candidate before they seal, so it may have had to load again. Call this before it is ready.
    pub(crate) fn forget_outdated_loads(&self, node: usize, process: &Process) {
        let is_cut =
            |member| (self.network).cut(self.name(node), self.name(member), process.started_at);
        let status = process.store().and_then(|store| store.status().ok());
        if node >= self.size
            && process.ready_at.get().is_none()
            && (0..self.size).find_map(is_cut).is_some()
            && status.is_some_and(|status| status.repairs.is_empty())
        {
            process.forget_resets();
        }
    }

    /// Checks that the process of `node`, which is about to end, never had to reset its replica.
    pub(crate) fn check_resets(&self, node: usize) {
        let Some(process) = self.process(node) else {
            return;
        };
        // A store that has stopped gracefully was checked before it stopped.
        let Some((store, Ok(status))) = process.store().map(|store| (store, store.status())) else {
            return;
        };
        self.forget_outdated_loads(node, &process);
        let excuse = self.machines[node].may_be_sealed.get();
        let was_sealed = !status.repairs.is_empty() && status.repairs.iter().all(is_harmless);
        let excuse = excuse.filter(|_| was_sealed);
        let has_only_discarded = store.discards() > 0 && status.repairs.is_empty();
        let is_intact = process.first_replica() == Some(store.replica_id()) || has_only_discarded;
        self.expect_unless(excuse, is_intact, RESET, (node, &status.repairs));
        self.expect(
            status.diverged.is_empty(),
            DIVERGED,
            (node, &status.diverged),
        );
    }

    /// Waits for the seal that ends `syncing` if the rest of a long sync was lost with its sender.
    pub(crate) async fn await_seal(&self) {
        let is_syncing = |node: usize| {
            let process = self.process(node);
            process.is_some_and(|it| it.store().is_some_and(|store| store.by_bytes().syncing().0))
        };
        let end = self.now() + SEAL_INTERVALS * Timing::default().seal;
        while self.has_lost_backlog.get() && self.now() < end && (0..self.size).any(is_syncing) {
            self.count("seconds waited for a seal", 1);
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Gives a new seal time to reach the other regions. It is no event, so nothing pushes it.
    pub(crate) async fn await_equal_seals(&self) {
        let hash = |node| {
            Some(
                self.process(node)?
                    .store()?
                    .status()
                    .ok()?
                    .replica
                    .context_hash,
            )
        };
        let differ = || BTreeSet::from_iter(self.running_nodes().into_iter().map(hash)).len() > 1;
        let end = self.now() + self.config.timing.exchange_idle;
        while self.settings.regions > 0 && self.now() < end && differ() {
            sleep(SAMPLE_INTERVAL).await;
        }
    }

    /// Checks that all running nodes are idle and hold the same data.
    pub(crate) fn compare_replicas(&self) {
        let mut states = BTreeSet::new();
        for node in self.running_nodes() {
            let process = self.process(node);
            let store = process.as_ref().and_then(|process| process.store());
            let Some((store, Ok(status))) = store.map(|store| (store, store.status())) else {
                self.violation("a store is not running", format!("n{node}"));
                continue;
            };
            self.check_resets(node);
            self.expect(!store.by_bytes().syncing().0, STILL_SYNCING, node);
            states.insert((status.replica.context_hash, status.replica.fingerprint));
        }
        self.expect(states.len() == 1, DIFFERENT, states);
    }
}

/// Returns `true` if `repair` only replaced an outdated replica, and dropped no write.
pub(crate) fn is_harmless(repair: &Repair) -> bool {
    repair.damage == Damage::Sealed && repair.unshared == 0
}
