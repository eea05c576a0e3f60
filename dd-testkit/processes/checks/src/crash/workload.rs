//! Generates the commands of the crash test, and records in a [`Ledger`] what they must leave.

use std::collections::BTreeSet;

use dd_processes::cluster::NODES;
use dd_testkit::Rng;

use super::steps::{PERSISTED, Step};
use crate::ledger::{Fault, Ledger, count};

/// Soft limit on the number of live keys. Above it, deletes become more frequent.
const KEY_SOFT_LIMIT: usize = 500;
/// The ledger's key for the counter. The other keys are numbered from 1.
const HITS: u64 = 0;

/// The state at the last checkpoint, and the writes since then.
///
/// At a checkpoint, all nodes have converged and persisted everything.
pub(super) struct Workload {
    /// Enables a deliberate bug: a write counts as acknowledged as soon as the node responds to it,
    /// without waiting for `persist`.
    too_early: bool,
    next: u64,
    /// Writes stay unconfirmed until the next checkpoint, because only one disk must have them.
    ledger: Ledger<u64>,
    /// The key of each write that a node has acknowledged since the checkpoint.
    acknowledged: [Vec<u64>; NODES.len()],
}

impl Workload {
    pub(super) fn new(too_early: bool) -> Self {
        let mut ledger = Ledger::new();
        ledger.settle(HITS, vec![0.to_string()]);
        Self {
            too_early,
            next: HITS,
            ledger,
            acknowledged: Default::default(),
        }
    }

    /// Generates `count` random commands for node `at`.
    ///
    /// Each key is written once and deleted by only one node, so the expected result does not
    /// depend on how concurrent operations are resolved.
    pub(super) fn steps(&mut self, at: usize, count: usize, random: &mut Rng) -> Vec<Step> {
        let mut live = Vec::from_iter(1..=self.next);
        live.retain(|key| !self.ledger.confirmed(*key).is_empty());
        let is_full = live.len() > KEY_SOFT_LIMIT;
        live.retain(|key| *key as usize % NODES.len() == at);
        random.shuffle(&mut live);
        let mut steps = Vec::new();
        for _ in 0..count {
            steps.push(match random.below(10) {
                0..4 => Step::Persist,
                4 => self.add(),
                5..7 if is_full || random.below(3) == 0 => {
                    live.pop().map_or(Step::Persist, |key| self.delete(key))
                }
                _ => self.set(),
            });
        }
        steps
    }

    /// Records the writes that node `at` acknowledged, and returns their number. `response` holds
    /// its responses to a prefix of `steps`.
    pub(super) fn record_responses(
        &mut self,
        at: usize,
        steps: &[Step],
        response: &[String],
    ) -> usize {
        let last = response.iter().rposition(|response| response == PERSISTED);
        let end = match self.too_early {
            true => response.len(),
            false => last.unwrap_or(0),
        };
        let keys = steps[..end].iter().filter_map(|step| match step {
            Step::Set(key) | Step::Delete(key) => Some(*key),
            Step::Add => Some(HITS),
            _ => None,
        });
        self.acknowledged[at] = keys.collect();
        self.acknowledged[at].len()
    }

    /// Checks the `keys` that node `at` has right after a restart against those that it must have
    /// persisted.
    pub(super) fn check_disk(&self, at: usize, keys: &BTreeSet<u64>) -> Vec<Fault> {
        let mut disk = self.ledger.clone();
        for &key in &self.acknowledged[at] {
            disk.confirm(key);
        }
        (1..=self.next)
            .filter_map(|key| disk.check(key, &value(keys.contains(&key))).err())
            .collect()
    }

    /// Checks the converged `keys` and counter value `hits` against the acknowledged writes, then
    /// makes them the new checkpoint.
    pub(super) fn settle(&mut self, keys: &BTreeSet<u64>, hits: u64) -> Vec<Fault> {
        for key in std::mem::take(&mut self.acknowledged).concat() {
            self.ledger.confirm(key);
        }
        let mut faults = Vec::new();
        for key in HITS..=self.next {
            let found = match key {
                HITS => vec![hits.to_string()],
                _ => value(keys.contains(&key)),
            };
            faults.extend(self.ledger.check(key, &found).err());
            self.ledger.settle(key, found);
        }
        faults
    }

    fn set(&mut self) -> Step {
        self.next += 1;
        self.ledger.attempt(self.next, value(true));
        Step::Set(self.next)
    }

    fn delete(&mut self, key: u64) -> Step {
        self.ledger.attempt(key, value(false));
        Step::Delete(key)
    }

    /// All increments are by one, so it does not matter which of them are confirmed.
    fn add(&mut self) -> Step {
        let total = count(self.ledger.latest(HITS)) + 1;
        self.ledger.attempt(HITS, vec![total.to_string()]);
        Step::Add
    }
}

/// Returns the ledger's value for a key, of which we only check whether it `exists`.
fn value(exists: bool) -> Vec<String> {
    Vec::from_iter(exists.then(String::new))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persisted_writes_must_survive_and_deletes_must_stick() {
        let response = ["ok written", "ok 1", PERSISTED, "ok written"].map(str::to_owned);
        for (too_early, lost) in [(false, vec![]), (true, vec![Fault::Lost])] {
            let mut workload = Workload::new(too_early);
            let steps = [
                workload.set(),
                workload.add(),
                Step::Persist,
                workload.set(),
            ];
            workload.record_responses(0, &steps, &response);
            assert_eq!(workload.check_disk(0, &[1].into()), lost);
            assert_eq!(workload.check_disk(1, &[].into()), []);
            assert_eq!(workload.settle(&[1].into(), 1), lost);
            // Key 2 was missing at the last checkpoint, so it must not reappear.
            assert_eq!(workload.settle(&[1, 2].into(), 1), [Fault::Resurrected]);
            // Lose one key and one increment, then apply an increment twice.
            assert_eq!(workload.settle(&[1].into(), 0), [Fault::Lost; 2]);
            assert_eq!(workload.settle(&[1].into(), 1), [Fault::Overcounted]);
        }
    }
}
