//! Statistics of a crash test run.

use std::fmt;

use super::KillPhase;
use crate::ledger::Fault;

#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) rounds: u64,
    /// Number of nodes killed under load, at startup, during a backup, and during a snapshot.
    kills: [usize; 4],
    /// Number of rounds in which all nodes were killed together.
    all: usize,
    /// Number of snapshot files left incomplete by a kill, in any kind of round.
    pub(super) interrupted_snapshots: usize,
    /// Number of backups that completed without being interrupted by a kill.
    pub(super) backups: usize,
    pub(super) diverged: usize,
    /// Number of acknowledged writes.
    pub(super) checked: usize,
    pub(super) faults: Vec<Fault>,
}

impl Tally {
    pub(super) fn killed(&mut self, moment: KillPhase, nodes: usize) {
        self.kills[moment as usize] += nodes;
        self.all += usize::from(nodes == 3);
    }

    pub(super) fn is_clean(&self) -> bool {
        self.diverged == 0 && self.faults.is_empty()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [load, start, backup, base] = self.kills;
        let checked = self.checked;
        let lost = self.faults.iter().filter(|f| **f == Fault::Lost).count();
        // An increment that was applied twice also counts as resurrected.
        let resurrected = self.faults.len() - lost;
        writeln!(
            f,
            "{} rounds; {} nodes killed: {load} under load, {start} under load and again during \
             startup, {backup} during a backup, {base} around a snapshot, of which {} were \
             interrupted; all nodes were killed at once {} times",
            self.rounds,
            load + start + backup + base,
            self.interrupted_snapshots,
            self.all
        )?;
        write!(
            f,
            "{checked} acknowledged writes checked, {lost} lost, {} diverged, {resurrected} \
             resurrected; {} backups intact",
            self.diverged, self.backups
        )
    }
}
