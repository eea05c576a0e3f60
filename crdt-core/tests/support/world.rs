//! Simulates several replicas of one value, and generates random histories for them.

use crdt_core::{ApplyError, Context, ReplicaId, Timestamp};
use proptest::prelude::*;
use proptest::sample::Index;

use super::any::{AnyDelta, AnyOp, AnyValue, empty};
use super::oracle::Oracle;
use super::subject::{Reading, Subject};
use super::{KernelState, id_of_copy, replica};

/// One step in a history.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Applies one or more operations in a single update, at an arbitrary clock reading.
    Update {
        at: Index,
        ops: Vec<AnyOp>,
        clock: u8,
    },
    /// Merges one replica's whole state into another.
    Merge { from: Index, into: Index },
    /// Delivers one of the earlier deltas, possibly as a duplicate.
    Deliver { delta: Index, into: Index },
    /// Sends a replica all the events it is missing from another, as a single delta.
    Since { from: Index, into: Index },
    /// Collects the tombstones that all replicas have seen.
    Forget { at: Index },
    /// Restarts a replica from its encoded state.
    Resume { at: Index },
}

/// Generates histories of fewer than `most` updates, merges and delta deliveries, in any order.
pub(crate) fn histories<T: Subject>(most: usize) -> BoxedStrategy<Vec<Step>> {
    prop::collection::vec(steps(ops::<T>()), 1..most).boxed()
}

/// Like [`histories`], but replicas also collect tombstones and restart.
pub(crate) fn histories_with_gc<T: Subject>(most: usize) -> BoxedStrategy<Vec<Step>> {
    let forget = any::<Index>().prop_map(|at| Step::Forget { at });
    let resume = any::<Index>().prop_map(|at| Step::Resume { at });
    let steps = prop_oneof![16 => steps(ops::<T>()), 2 => forget, 1 => resume];
    prop::collection::vec(steps, 1..most).boxed()
}

fn ops<T: Subject>() -> BoxedStrategy<AnyOp> {
    T::ops().prop_map(AnyOp::new).boxed()
}

fn steps(ops: BoxedStrategy<AnyOp>) -> BoxedStrategy<Step> {
    let two = || (any::<Index>(), any::<Index>());
    let ops = prop_oneof![
        4 => prop::collection::vec(ops.clone(), 1..2),
        1 => prop::collection::vec(ops, 2..5),
    ];
    prop_oneof![
        6 => (any::<Index>(), ops, 0..20u8)
            .prop_map(|(at, ops, clock)| Step::Update { at, ops, clock }),
        2 => two().prop_map(|(from, into)| Step::Merge { from, into }),
        4 => two().prop_map(|(delta, into)| Step::Deliver { delta, into }),
        1 => two().prop_map(|(from, into)| Step::Since { from, into }),
    ]
    .boxed()
}

/// The replicas of one value, all deltas created so far, and the oracle that tracks their events.
pub(crate) struct World {
    pub(crate) replicas: Vec<AnyValue>,
    pub(crate) deltas: Vec<AnyDelta>,
    oracle: Oracle,
}

/// Forks a value under a reserved id.
pub(crate) fn copy(of: &AnyValue) -> AnyValue {
    let id = id_of_copy(of.replica());
    of.fork(id).expect("an id that never writes")
}

/// Returns the kernel state of a value.
pub(crate) fn state(of: &AnyValue) -> KernelState {
    KernelState::load(&of.encode())
}

impl World {
    /// Creates a world of empty replicas.
    pub(crate) fn new<T: Subject>(replicas: u64) -> Self {
        let replicas = (1..=replicas).map(|n| empty::<T>(replica(n)));
        Self {
            replicas: replicas.collect(),
            deltas: Vec::new(),
            oracle: Oracle::default(),
        }
    }

    /// Runs `history` and returns the resulting world, checking the specification after every step.
    pub(crate) fn after(mut self, history: &[Step]) -> Result<Self, TestCaseError> {
        self.run_history(history)?;
        Ok(self)
    }

    /// Runs `history` in place, checking the specification after every step.
    pub(crate) fn run_history(&mut self, history: &[Step]) -> Result<(), TestCaseError> {
        for step in history {
            let changed = self.step(step)?;
            self.check(&self.replicas[changed])?;
        }
        Ok(())
    }

    /// Performs `step` and returns the index of the affected replica.
    pub(crate) fn step(&mut self, step: &Step) -> Result<usize, TestCaseError> {
        let n = self.replicas.len();
        let changed = match step {
            Step::Update { at, .. } | Step::Forget { at } | Step::Resume { at } => at.index(n),
            Step::Merge { into, .. } | Step::Deliver { into, .. } | Step::Since { into, .. } => {
                into.index(n)
            }
        };
        match step {
            Step::Update { ops, clock, .. } => self.update(changed, ops, u64::from(*clock))?,
            Step::Merge { from, .. } => self.merge(from.index(n), changed),
            Step::Deliver { delta, .. } => {
                if !self.deltas.is_empty() {
                    self.deliver(delta.index(self.deltas.len()), changed);
                }
            }
            Step::Since { from, .. } => {
                let lacking = self.replicas[changed].context();
                if let Ok(delta) = self.replicas[from.index(n)].delta_since(lacking) {
                    self.deltas.push(delta);
                    self.deliver(self.deltas.len() - 1, changed);
                }
            }
            Step::Forget { .. } => {
                let contexts = self
                    .replicas
                    .iter()
                    .map(|replica| replica.context().clone());
                let contexts: Vec<Context> = contexts.collect();
                self.replicas[changed].forget(&contexts);
            }
            Step::Resume { .. } => self.replicas[changed] = self.replicas[changed].resumed(),
        }
        Ok(changed)
    }

    /// Merges the whole state of replica `from` into replica `into`.
    pub(crate) fn merge(&mut self, from: usize, into: usize) {
        let sender = copy(&self.replicas[from]);
        self.replicas[into]
            .merge(&sender)
            .expect("the replica ids are distinct");
    }

    /// Delivers a delta to replica `into`. If the replica is missing collected removals, it may
    /// reject the delta, and must then stay unchanged.
    pub(crate) fn deliver(&mut self, delta: usize, into: usize) {
        let applied = self.replicas[into].apply(&self.deltas[delta]);
        assert!(matches!(applied, Ok(()) | Err(ApplyError::Behind(_))));
    }

    /// Performs an update, and checks that it generates as many events as the specification
    /// expects.
    pub(crate) fn update(
        &mut self,
        at: usize,
        ops: &[AnyOp],
        clock: u64,
    ) -> Result<(), TestCaseError> {
        let maker: ReplicaId = self.replicas[at].replica();
        let before = self.replicas[at].context().clone();
        let intents = ops.iter().map(|op| self.replicas[at].intent(op));
        let events = self.oracle.perform(maker, &before, clock, intents);
        let delta = self.replicas[at]
            .update_at(Timestamp::from_bits(clock), ops)
            .map_err(|error| TestCaseError::fail(error.to_string()))?;
        let after = self.replicas[at].context();
        prop_assert_eq!(after.max(maker), before.max(maker) + events);
        prop_assert_eq!(delta.is_empty(), events == 0);
        self.deltas.push(delta);
        Ok(())
    }

    /// Returns the value that `replica` should have according to the specification.
    fn expected(&self, replica: &AnyValue) -> Reading {
        replica.expected(&self.oracle.live(replica.context()))
    }

    /// Checks that `replica` matches the specification, that its encoding can be decoded, and that
    /// all replicas with an equal context have the same live entries.
    pub(crate) fn check(&self, replica: &AnyValue) -> Result<(), TestCaseError> {
        prop_assert_eq!(replica.read(), self.expected(replica));
        let own = state(replica);
        for other in &self.replicas {
            if other.context() == replica.context() {
                prop_assert_eq!(&state(other), &own);
            }
        }
        Ok(())
    }
}
