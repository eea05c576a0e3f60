//! Invariant checks. Replicas must match the oracle after every step, and be identical and idle at
//! the end.

use std::time::Duration;

use crdt_core::Context;
use crdt_core::kernel::DotStore;
use dd_gossip::Replica;
use dd_gossip::marks::is_mark;

use crate::oracle::Oracle;
use crate::sim::world::World;

/// Virtual time allowed for convergence after healing.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for sealing all dead incarnations.
const SEALING_TIMEOUT: Duration = Duration::from_secs(200);
/// How long to watch converged replicas for unnecessary traffic.
const QUIESCENCE_WINDOW: Duration = Duration::from_secs(30);
impl World {
    pub(super) fn check(&mut self, at: usize, after: &str) -> Result<(), String> {
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        let state = replica.state();
        let counts = replica.counts();
        let forgotten = counts.records_forgotten + counts.transactions_forgotten;
        let node = &mut self.nodes[at];
        if *state.context() == node.checked && forgotten == node.forgotten {
            return Ok(());
        }
        node.forgotten = forgotten;
        if !node.checked.is_subset(state.context()) {
            return Err(format!("node {at}: the context shrank after {after}"));
        }
        node.checked = state.context().clone();
        self.tally.checks += 1;
        self.record_seals(at, state.context())?;
        let full = self.unsealed(state.context())?;
        let (actual, expected) = (Oracle::actual(state.root()), self.oracle.expected(&full));
        self.nodes[at].full = full;
        if actual != expected {
            return Err(format!(
                "at {:?}, after {after}: node {at} differs from the oracle:\n{}",
                self.now,
                actual.difference(&expected)
            ));
        }
        let context = state.context();
        for dots in &self.transactions {
            let shows = dots.iter().any(|dot| self.oracle.shows(*dot, context));
            if shows && !dots.iter().all(|dot| self.oracle.reflects(*dot, context)) {
                return Err(format!(
                    "at {:?}, after {after}: node {at} exposes part of the transaction {dots:?}",
                    self.now
                ));
            }
        }
        Ok(())
    }

    /// Records and checks the seals in node `at`'s `context` that are new in this run.
    ///
    /// A seal declares the events of a dead incarnation final, and covers the events that node `at`
    /// has seen. Fails if another running member has seen more of them.
    pub(super) fn record_seals(&mut self, at: usize, context: &Context) -> Result<(), String> {
        for (last, digest) in context.seals().iter() {
            if self.sealed.contains_key(&(last, digest)) {
                continue;
            }
            if is_mark((last, digest)) {
                continue;
            }
            self.tally.sealed += 1;
            if let Some(members) = &mut self.members {
                members.record_seal(at);
            }
            let of_it = |full: &Context| -> Context {
                let covered = full.iter().map(|(origin, _)| origin);
                let covered = covered.filter(|o| o.node() == last.node() && *o <= last);
                full.restrict(covered.collect::<Vec<_>>())
            };
            let seen = of_it(&self.nodes[at].full);
            for (other, node) in self.nodes.iter().enumerate() {
                let members = self.members.as_ref();
                // Only check the nodes that `at` regards as members. Removed and newly joined nodes
                // will learn later that they are out of date.
                let counts = members.is_none_or(|members| members.of(at).contains(&other));
                if counts && node.replica.is_some() && !of_it(&node.full).is_subset(&seen) {
                    return Err(format!(
                        "node {at} sealed {last} having seen {seen:?}, but node {other} has seen \
                         {:?}",
                        of_it(&node.full)
                    ));
                }
            }
            self.sealed.insert((last, digest), seen);
        }
        Ok(())
    }

    /// Returns `context` with the events of dead incarnations listed explicitly, instead of
    /// summarized by seals.
    pub(super) fn unsealed(&self, context: &Context) -> Result<Context, String> {
        let mut full: Context = Context::new();
        for (origin, seqs) in context.iter() {
            full.set(origin, seqs.clone());
        }
        for seal in context.seals().iter().filter(|seal| !is_mark(*seal)) {
            let sealed = self
                .sealed
                .get(&seal)
                .ok_or("every seal has been recorded")?;
            full.union(sealed);
        }
        Ok(full)
    }

    /// Stops all faults, restarts every node that can return, and checks convergence.
    pub(super) fn heal(&mut self) -> Result<(), String> {
        self.network.stop_faults();
        self.correct_clocks();
        self.stop_departed_nodes(true);
        for at in 0..self.nodes.len() {
            self.restart_node(at)?;
        }
        // A starting replica waits for the events of a member that is up.
        let nodes = 0..self.nodes.len();
        let lost = Vec::from_iter(nodes.clone().filter(|at| self.nodes[*at].replica.is_none()));
        if !lost.is_empty() {
            nodes.for_each(|at| self.assign_regions(at, &lost));
        }
        self.bootstrap_if_needed()?;
        self.pass(Duration::from_secs(1))?;
        self.restore_connections();
        self.await_agreement()?;
        self.await_convergence()?;
        self.check_equal()?;
        self.await_reader()?;
        // Wait until the entries of all dead incarnations have been compacted out of the causal
        // contexts.
        if self.members.is_some() {
            self.await_condition(
                "the sealing of dead incarnations",
                World::unsealed_incarnation,
            )?;
            self.await_condition("the owned keys", World::misplaced_owned)?;
        } else {
            self.pass(SEALING_TIMEOUT)?;
        }
        self.await_expiry()?;
        self.await_convergence()?;
        self.check_equal()?;
        self.check_quiet()
    }

    fn await_convergence(&mut self) -> Result<(), String> {
        let deadline = self.now + CONVERGENCE_TIMEOUT;
        while !self.converged() {
            if self.now > deadline {
                return Err(self.not_converged());
            }
            self.pass(Duration::from_millis(500))?;
        }
        Ok(())
    }

    fn converged(&self) -> bool {
        let mut states = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let Some(first) = states.next().map(Replica::state) else {
            return true;
        };
        states.all(|replica| replica.state().context() == first.context())
    }

    fn not_converged(&mut self) -> String {
        let mut out = format!("contexts still differ {CONVERGENCE_TIMEOUT:?} after healing:");
        for node in &mut self.nodes {
            if let Some(replica) = &mut node.replica {
                let status = replica.status();
                out += &format!("\n  {}: {:?} {:?}", node.id, status.context, status.counts);
            }
        }
        out
    }

    fn check_equal(&mut self) -> Result<(), String> {
        let mut first: Option<(DotStore, u128)> = None;
        for (at, node) in self.nodes.iter_mut().enumerate() {
            let Some(replica) = &mut node.replica else {
                continue;
            };
            let (state, kept) = (replica.state(), replica.status().fingerprint);
            let regions = replica.regions(self.now);
            self.tally.gateways += u64::from(regions.iter().any(|other| other.source.is_some()));
            if replica.recompute_fingerprint() != kept {
                return Err(format!(
                    "node {at}: the stored fingerprint does not match the live events"
                ));
            }
            match &first {
                Some((other, fingerprint)) => {
                    if other.root() != state.root() || *fingerprint != kept {
                        return Err(format!(
                            "node {at} differs from a node with an equal context"
                        ));
                    }
                }
                None => first = Some((state, kept)),
            }
        }
        Ok(())
    }

    /// Checks that converged replicas send only hellos, digests and late acknowledgements.
    ///
    /// Retries if an incarnation is sealed, or if a key expires late because of a wrong clock.
    fn check_quiet(&mut self) -> Result<(), String> {
        self.pass(Duration::from_secs(10))?;
        loop {
            let (before, sealed) = self.syncs_and_seals();
            let ending = self.expiring_key_count();
            self.pass(QUIESCENCE_WINDOW)?;
            let (after, sealed_after) = self.syncs_and_seals();
            if sealed_after > sealed || self.expiring_key_count() < ending {
                continue;
            }
            if after != before {
                return Err(format!(
                    "{} syncs were sent between converged replicas",
                    after - before
                ));
            }
            return Ok(());
        }
    }

    /// Returns the total number of syncs sent and seals held across all replicas.
    fn syncs_and_seals(&mut self) -> (u64, usize) {
        let replicas = self.nodes.iter_mut();
        let replicas = replicas.filter_map(|node| node.replica.as_mut());
        replicas.fold((0, 0), |(sessions, seals), replica| {
            let status = replica.status();
            let c = status.counts;
            let sent = c.exchanges_sent + c.flushes_sent + c.comparisons_sent;
            let sealed = status.context.seals().iter().count();
            (sessions + sent, seals + sealed)
        })
    }
}
