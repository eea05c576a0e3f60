//! Statistics of a crash test run.

use std::fmt;

use super::KillPhase;

/// The number of acknowledged writes checked, and the faults found.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) checked: usize,
    pub(super) lost: usize,
    pub(super) resurrected: usize,
}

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
    found: Findings,
}

impl Tally {
    pub(super) fn killed(&mut self, moment: KillPhase, nodes: usize) {
        self.kills[moment as usize] += nodes;
        self.all += usize::from(nodes == 3);
    }

    pub(super) fn add(&mut self, found: Findings) {
        self.found.checked += found.checked;
        self.found.lost += found.lost;
        self.found.resurrected += found.resurrected;
    }

    pub(super) fn is_clean(&self) -> bool {
        self.diverged + self.found.lost + self.found.resurrected == 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [load, start, backup, base] = self.kills;
        let Findings {
            checked,
            lost,
            resurrected,
        } = self.found;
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
