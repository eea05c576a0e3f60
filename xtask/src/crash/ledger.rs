//! Tracks acknowledged writes, to determine which keys the nodes must have after a crash.

use std::collections::BTreeSet;

use dd_testkit::Rng;

use super::steps::{PERSISTED, Step};
use super::tally::Findings;

/// Soft limit on the number of live keys. Above it, deletes become more frequent.
const KEY_SOFT_LIMIT: usize = 500;
const NODES: usize = 3;

/// The state at the last checkpoint, and the writes since then.
///
/// At a checkpoint, all nodes have converged and persisted everything.
#[derive(Default)]
pub(super) struct Ledger {
    /// Enables a deliberate bug: a write counts as acknowledged as soon as the node responds to it,
    /// without waiting for `persist`.
    too_early: bool,
    next: u64,
    /// Keys that were on every disk at the checkpoint.
    settled: BTreeSet<u64>,
    /// Keys that were deleted or lost by the checkpoint, and must not reappear.
    gone: BTreeSet<u64>,
    hits: u64,
    /// Keys written since the checkpoint, whether acknowledged or not.
    written: BTreeSet<u64>,
    /// Keys deleted since the checkpoint, whether acknowledged or not.
    deleting: BTreeSet<u64>,
    /// Counter increments since the checkpoint, as `[acknowledged, total]`.
    added: [u64; 2],
    /// Acknowledged writes since the checkpoint, per node.
    kept: [BTreeSet<u64>; NODES],
    /// Acknowledged deletes since the checkpoint, per node.
    deleted: [BTreeSet<u64>; NODES],
}

impl Ledger {
    pub(super) fn new(too_early: bool) -> Self {
        Self {
            too_early,
            ..Self::default()
        }
    }

    /// Generates `count` random commands for node `at`.
    ///
    /// Each key is written once and deleted by only one node, so the expected result does not
    /// depend on how concurrent operations are resolved.
    pub(super) fn steps(&mut self, at: usize, count: usize, random: &mut Rng) -> Vec<Step> {
        let own = self.settled.iter().copied();
        let mut own: Vec<u64> = own.filter(|key| *key as usize % NODES == at).collect();
        random.shuffle(&mut own);
        let is_full = self.settled.len() > KEY_SOFT_LIMIT;
        let mut steps = Vec::new();
        for _ in 0..count {
            let step = match random.below(10) {
                0..4 => Step::Persist,
                4 => Step::Add,
                5..7 if is_full || random.below(3) == 0 => match own.pop() {
                    Some(key) => Step::Delete(key),
                    None => Step::Persist,
                },
                _ => {
                    self.next += 1;
                    Step::Set(self.next)
                }
            };
            match step {
                Step::Set(key) => drop(self.written.insert(key)),
                Step::Delete(key) => drop(self.deleting.insert(key)),
                Step::Add => self.added[1] += 1,
                _ => {}
            }
            steps.push(step);
        }
        steps
    }

    /// Records the writes that node `at` acknowledged. `response` holds its responses to a prefix
    /// of `steps`.
    pub(super) fn record_responses(&mut self, at: usize, steps: &[Step], response: &[String]) {
        let last = response.iter().rposition(|response| response == PERSISTED);
        let acknowledged = if self.too_early {
            response.len()
        } else {
            last.unwrap_or(0)
        };
        for step in &steps[..acknowledged] {
            match step {
                Step::Set(key) => drop(self.kept[at].insert(*key)),
                Step::Delete(key) => drop(self.deleted[at].insert(*key)),
                Step::Add => self.added[0] += 1,
                _ => {}
            }
        }
    }

    /// Checks the `keys` that node `at` has right after a restart against those that it must have
    /// persisted.
    pub(super) fn check_disk(&self, at: usize, keys: &BTreeSet<u64>) -> Findings {
        let needed = self.settled.difference(&self.deleting);
        Findings {
            // Leave this at zero, because `settle` counts the checked writes after convergence.
            checked: 0,
            lost: needed
                .chain(&self.kept[at])
                .filter(|key| !keys.contains(key))
                .count(),
            resurrected: self
                .gone
                .union(&self.deleted[at])
                .filter(|key| keys.contains(key))
                .count(),
        }
    }

    /// Checks the converged `keys` and counter value `hits` against the acknowledged writes, then
    /// makes them the new checkpoint.
    pub(super) fn settle(&mut self, keys: BTreeSet<u64>, hits: u64) -> Findings {
        let kept: BTreeSet<u64> = self.kept.iter().flatten().copied().collect();
        let deleted: BTreeSet<u64> = self.deleted.iter().flatten().copied().collect();
        let [acknowledged, all] = self.added;
        let needed = self.settled.difference(&self.deleting).chain(&kept);
        let lost = needed.filter(|key| !keys.contains(key)).count();
        let back = self
            .gone
            .union(&deleted)
            .filter(|key| keys.contains(key))
            .count();
        let found = Findings {
            checked: kept.len() + deleted.len() + acknowledged as usize,
            lost: lost + (self.hits + acknowledged).saturating_sub(hits) as usize,
            // An increment that was applied twice also counts as resurrected.
            resurrected: back + hits.saturating_sub(self.hits + all) as usize,
        };
        let tried = self.settled.iter().chain(&self.written);
        let gone = tried.filter(|key| !keys.contains(key)).copied();
        self.gone.extend(gone.collect::<Vec<_>>());
        let gone = std::mem::take(&mut self.gone);
        *self = Self {
            too_early: self.too_early,
            next: self.next,
            gone: gone.difference(&keys).copied().collect(),
            settled: keys,
            hits,
            ..Self::default()
        };
        found
    }

    /// Returns whether `keys` and `hits` match the checkpoint.
    pub(super) fn is_settled(&self, keys: &BTreeSet<u64>, hits: u64) -> bool {
        self.settled == *keys && self.hits == hits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn persisted_writes_must_survive_and_deletes_must_stick() {
        let steps = [Step::Set(1), Step::Add, Step::Persist, Step::Set(2)];
        let response = ["ok written", "ok 1", PERSISTED, "ok written"].map(str::to_owned);
        for (too_early, lost) in [(false, 0), (true, 1)] {
            let mut ledger = Ledger::new(too_early);
            ledger.added[1] = 1;
            ledger.written = [1, 2].into();
            ledger.record_responses(0, &steps, &response);
            assert_eq!(ledger.check_disk(0, &[1].into()).lost, lost);
            assert_eq!(ledger.settle([1].into(), 1).lost, lost);
            // Key 2 was missing at the last checkpoint, so it must not reappear.
            assert_eq!(ledger.settle([1, 2].into(), 1).resurrected, 1);
            // Lose one key and one increment, then apply an increment twice.
            let found = ledger.settle([1].into(), 0);
            assert_eq!(found.lost, 2);
            assert_eq!(ledger.settle([1].into(), 1).resurrected, 1);
        }
    }
}
