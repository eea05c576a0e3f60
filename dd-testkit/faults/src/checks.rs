//! Counts how often each check ran, and how often and why it was excused.
//!
//! A check that never runs, or is nearly always excused, passes whatever the product does. Checks
//! are therefore declared before they run, and a [`Campaign`] adds up their counts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::ceilings;
use crate::nemesis::fault_names;
use crate::{Report, SwarmKind};

/// The reason why the manual promises nothing in some situation, such as "the node is paused".
pub(crate) type Excuse = &'static str;

pub(crate) const PAUSED: Excuse = "the node is paused";

/// Standard errors by which a share in random seeds may exceed its ceiling.
const STANDARD_ERRORS: f64 = 2.0;
/// Number of attempts at a check in swarm seeds, of which at least one must not be excused.
const MIN_SWARM_ATTEMPTS: u64 = 200;
/// Number of attempts at a check from which its shares are judged.
const MIN_JUDGED_ATTEMPTS: u64 = 50;
/// Number of random runs that must have reached the check too. Fewer give no useful standard error.
const MIN_RANDOM_RUNS: usize = 8;

/// Identifies a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Check {
    /// The workload, or the part of the harness, that makes the check.
    pub scope: &'static str,
    /// What has gone wrong if the check fails.
    pub failure: &'static str,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}: {}", self.scope, self.failure))
    }
}

/// How often one check ran and was excused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    ran: u64,
    excused: BTreeMap<Excuse, Excused>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Excused {
    times: u64,
    /// How often the check would have failed. An excuse that is never needed may be too wide.
    needed: u64,
}

impl Tally {
    /// Counts one opportunity to make the check. `holds` is its outcome.
    pub fn record(&mut self, excuse: Option<Excuse>, holds: bool) {
        let Some(excuse) = excuse else {
            self.ran += 1;
            return;
        };
        let excused = self.excused.entry(excuse).or_default();
        excused.times += 1;
        excused.needed += u64::from(!holds);
    }

    pub(crate) fn has_needed(&self, excuse: &str) -> bool {
        self.excused.get(excuse).is_some_and(|it| it.needed > 0)
    }

    fn add(&mut self, other: &Self) {
        self.ran += other.ran;
        for (excuse, other) in &other.excused {
            let excused = self.excused.entry(excuse).or_default();
            excused.times += other.times;
            excused.needed += other.needed;
        }
    }

    fn opportunities(&self) -> u64 {
        self.ran + self.times_excused()
    }

    fn times_excused(&self) -> u64 {
        self.excused.values().map(|of| of.times).sum()
    }

    fn times_needed(&self) -> u64 {
        self.excused.values().map(|of| of.needed).sum()
    }
}

/// The totals of several runs. Displays every count and check, and each share with its ceiling.
#[derive(Debug, Default)]
pub struct Campaign {
    counts: BTreeMap<String, u64>,
    checks: BTreeMap<Check, Tally>,
    /// The checks of each run.
    runs: Vec<BTreeMap<Check, Tally>>,
    /// The kind of the runs, unless they are classic seeds.
    pub(crate) swarm: Option<SwarmKind>,
}

/// A part of the attempts at some checks, which has a ceiling.
struct Share {
    name: String,
    percent: f64,
    /// The standard error of `percent`. Each run is one sample, because one fault can excuse
    /// hundreds of checks.
    error: f64,
    ceiling: f64,
}

impl Campaign {
    /// Adds the counts of one run.
    pub fn add(&mut self, report: &Report) {
        for (name, count) in &report.counts {
            *self.counts.entry(name.clone()).or_default() += count;
        }
        for (check, tally) in &report.checks {
            self.checks.entry(*check).or_default().add(tally);
        }
        self.runs.push(report.checks.clone());
    }

    /// Returns the total of the count `name`.
    pub fn count(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default()
    }

    /// Returns the checks that were declared, but never reached or always excused. Swarm seeds need
    /// not reach a check, because their clients do little.
    pub fn never_ran(&self) -> Vec<String> {
        let min_attempts = self.swarm.map_or(0, |_| MIN_SWARM_ATTEMPTS);
        let is_unused = |tally: &Tally| tally.ran == 0 && tally.opportunities() >= min_attempts;
        let unused = self.checks.iter().filter(|(_, tally)| is_unused(tally));
        unused.map(|(check, _)| check.to_string()).collect()
    }

    /// Returns the kinds of faults that no run injected.
    pub fn missing_faults(&self) -> Vec<String> {
        fault_names().filter(|name| self.count(name) == 0).collect()
    }

    /// Returns the excuses and checks with a share above its ceiling. This is for fixed seeds.
    pub fn overused_excuses(&self) -> Vec<String> {
        self.shares_above_ceiling(0.0, 1)
    }

    /// Returns the shares that are further above their ceiling than a random choice of seeds
    /// explains.
    pub fn significantly_overused_excuses(&self) -> Vec<String> {
        self.shares_above_ceiling(STANDARD_ERRORS, MIN_RANDOM_RUNS)
    }

    fn shares_above_ceiling(&self, errors: f64, min_runs: usize) -> Vec<String> {
        (self.excuse_shares().chain(self.check_shares(min_runs)))
            .filter(|it| it.percent - errors * it.error > it.ceiling)
            .map(|it| format!("{}: {:.1} % > {} %", it.name, it.percent, it.ceiling))
            .collect()
    }

    /// Returns the part that each excuse takes of the checks in which it occurs.
    fn excuse_shares(&self) -> impl Iterator<Item = Share> {
        let excuses = self.checks.values().flat_map(|tally| tally.excused.keys());
        let excuses: BTreeSet<Excuse> = excuses.copied().collect();
        excuses.into_iter().map(|excuse| {
            self.share(
                excuse.to_owned(),
                ceilings::of_excuse(excuse, self.swarm),
                |check| self.checks[check].excused.contains_key(excuse),
                |tally| tally.excused.get(excuse).map_or(0, |it| it.times),
            )
        })
    }

    /// Returns how often each check was excused, and how often it needed that. Omits the checks that
    /// were never excused, or that have too few attempts or fewer than `min_runs` to be judged.
    fn check_shares(&self, min_runs: usize) -> impl Iterator<Item = Share> {
        let is_judged = move |(check, tally): &(&Check, &Tally)| {
            let tallies = self.runs.iter().filter_map(|run| run.get(*check));
            tally.times_excused() > 0
                && tally.opportunities() >= MIN_JUDGED_ATTEMPTS
                && tallies.filter(|it| it.opportunities() > 0).count() >= min_runs
        };
        self.checks.iter().filter(is_judged).flat_map(|(check, _)| {
            let (excused, needed) = ceilings::of_check(*check, self.swarm);
            let is_it = |other: &Check| other == check;
            [
                self.share(
                    format!("{check}: excused"),
                    excused,
                    is_it,
                    Tally::times_excused,
                ),
                self.share(
                    format!("{check}: needed"),
                    needed,
                    is_it,
                    Tally::times_needed,
                ),
            ]
        })
    }

    /// Returns the part that `times` takes of the attempts at the checks that `includes` accepts.
    fn share(
        &self,
        name: String,
        ceiling: f64,
        includes: impl Fn(&Check) -> bool,
        times: impl Fn(&Tally) -> u64,
    ) -> Share {
        let count = |checks: &BTreeMap<Check, Tally>| {
            let (mut part, mut opportunities) = (0, 0);
            for (_, tally) in checks.iter().filter(|(check, _)| includes(check)) {
                part += times(tally);
                opportunities += tally.opportunities();
            }
            (part as f64, opportunities as f64)
        };
        let (part, opportunities) = count(&self.checks);
        let share = part / opportunities;
        let runs = self.runs.iter().map(count);
        let squares: f64 = runs.map(|(part, of)| (part - share * of).powi(2)).sum();
        Share {
            name,
            percent: 100.0 * share,
            error: 100.0 * squares.sqrt() / opportunities,
            ceiling,
        }
    }
}

impl fmt::Display for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in &self.counts {
            writeln!(f, "{name:<72} {count:>10}")?;
        }
        writeln!(f, "\n{:<72} {:>10}", "check, and its excuses", "times")?;
        for (check, tally) in &self.checks {
            let all = tally.opportunities();
            let excused = 100.0 * (all - tally.ran) as f64 / all.max(1) as f64;
            writeln!(f, "{check:<72} {:>10} {excused:6.2} % excused", tally.ran)?;
            for (excuse, Excused { times, needed }) in &tally.excused {
                let share = 100.0 * *times as f64 / tally.opportunities() as f64;
                write!(f, "    excused: {excuse:<59} {times:>10} {share:6.2} %")?;
                writeln!(f, ", needed {needed} times")?;
            }
        }
        writeln!(f, "\n{:<92} {:>10}", "excuse or check", "share")?;
        for share in self.excuse_shares().chain(self.check_shares(1)) {
            let (name, percent, error) = (share.name, share.percent, share.error);
            write!(f, "{name:<92} {percent:8.2} % ± {error:.2}")?;
            writeln!(f, ", at most {} %", share.ceiling)?;
        }
        Ok(())
    }
}
