//! Delta-only replication, with reordering and duplication.

use std::collections::BTreeSet;

use crdt_core::{Causal, Delta};
use serde_json::Value;

use crate::rng::Rng;
use crate::vectors::whole::{update, values};
use crate::vectors::{CaseError, Level, Method, Op, VectorType};

/// Replicates by deltas only. Each replica keeps all deltas it has created or received, and a merge
/// sends each of them twice in random order.
#[derive(Clone, Copy, Debug)]
pub struct DeltasOnly;

impl Method for DeltasOnly {
    const NAME: &'static str = "deltas only";

    fn begin<T: VectorType>(replicas: usize, seed: u64) -> Box<dyn Level> {
        Box::new(Replicas::<T> {
            values: values(replicas),
            known: vec![BTreeSet::new(); replicas],
            deltas: Vec::new(),
            rng: Rng::new(seed),
        })
    }
}

struct Replicas<T> {
    values: Vec<Causal<T>>,
    /// Indexes of the deltas that each replica knows.
    known: Vec<BTreeSet<usize>>,
    /// All deltas, encoded.
    deltas: Vec<Vec<u8>>,
    rng: Rng,
}

impl<T: VectorType> Level for Replicas<T> {
    fn apply(&mut self, replica: usize, op: &Op<'_>) -> Result<(), CaseError> {
        let delta = update(&mut self.values[replica], op)?;
        self.known[replica].insert(self.deltas.len());
        self.deltas.push(delta.encode());
        Ok(())
    }

    fn merge(&mut self, from: usize, into: usize) -> Result<(), CaseError> {
        let known = self.known[from].clone();
        let mut sent: Vec<usize> = known.iter().chain(&known).copied().collect();
        self.rng.shuffle(&mut sent);
        for at in sent {
            let delta = Delta::<T>::load(&self.deltas[at])?;
            self.values[into].apply(&delta)?;
        }
        self.known[into].extend(known);
        Ok(())
    }

    fn read(&self, replica: usize) -> Result<Value, CaseError> {
        T::read(&self.values[replica].view())
    }
}
