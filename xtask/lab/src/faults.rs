//! `cargo xtask faults`: the end-to-end fault test over many seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use clap::builder::PossibleValuesParser;
use dd_fault_test::{Campaign, Report, Swarm, SwarmKind, run, run_workload, workload_names};

use crate::seeds;

/// Number of seeds from which the ceilings on excuses apply. In fewer, one seed can decide a share.
const MIN_SEEDS_FOR_CEILINGS: usize = 200;
/// The same for swarm seeds, which pick from fewer workloads.
const MIN_SWARM_SEEDS_FOR_CEILINGS: usize = 100;

/// Runs real stores and Redis servers under faults in virtual time, and checks what clients see
#[derive(Debug, Args)]
pub(crate) struct Faults {
    /// The seeds, as FROM..TO. To replay one seed: 17..18
    #[arg(long, default_value = "0..1000", value_parser = seeds::parse)]
    seeds: Range<u64>,
    /// Stop after this many seeds have failed
    #[arg(long, default_value_t = 5)]
    max_failures: usize,
    /// Run this workload in every seed. In a swarm seed, it runs alone
    #[arg(long, value_parser = PossibleValuesParser::new(workload_names()))]
    workload: Option<String>,
    /// Run swarm seeds, which have slow clients and many overlapping faults
    #[arg(
        long,
        value_name = "KIND",
        num_args = 0..=1,
        default_missing_value = "mixed",
        value_parser = PossibleValuesParser::new(SwarmKind::ALL.map(|(name, _)| name)),
    )]
    swarm: Option<String>,
    /// Leave out the steps of a swarm seed that have these numbers in its log
    #[arg(long, value_name = "STEPS", value_delimiter = ',', requires = "swarm")]
    skip: Vec<usize>,
}

impl Faults {
    pub(crate) fn run(&self) -> Result<()> {
        let start = Instant::now();
        let swarm = self.swarm();
        if self.workload.is_some()
            && swarm
                .as_ref()
                .is_some_and(|it| matches!(it.kind, SwarmKind::Scaling | SwarmKind::Strict))
        {
            bail!("scaling and strict seeds have their own workloads: omit --workload");
        }
        let index = workload_names().position(|name| Some(name) == self.workload.as_deref());
        let run = |seed| {
            let outcome = match (&swarm, index) {
                (Some(swarm), _) => swarm.run(seed),
                (None, Some(index)) => run_workload(seed, index),
                (None, None) => run(seed),
            };
            outcome.inspect_err(|report| println!("{report}"))
        };
        let outcomes = seeds::run(self.seeds.clone(), self.max_failures, run);
        let mut campaign = swarm
            .as_ref()
            .map_or_else(Campaign::default, Swarm::campaign);
        let mut failures = Vec::new();
        for (_, outcome) in &outcomes {
            let (Ok(report) | Err(report)) = outcome;
            campaign.add(report);
            failures.extend(outcome.as_ref().err());
        }
        println!("{campaign}");
        let seconds = start.elapsed().as_secs_f64();
        println!(
            "{} seeds, {} failures, {seconds:.1} s",
            outcomes.len(),
            failures.len()
        );
        for (violation, seeds) in seeds_by_violation(&failures) {
            println!("{violation}: {seeds:?}");
        }
        let gaps = self.gaps(&campaign, outcomes.len());
        gaps.iter().for_each(|gap| println!("{gap}"));
        let Some(failure) = failures.first() else {
            return match gaps.is_empty() {
                true => Ok(()),
                false => bail!("some checks never ran, or were excused too often"),
            };
        };
        let mut skipped = BTreeSet::from_iter(self.skip.iter().copied());
        // Shrinking needs a seed that replays exactly.
        if let Some(mut swarm) = swarm.filter(|it| it.kind != SwarmKind::Quic) {
            let report = shrink(failure, &mut skipped, |skipped| {
                swarm.skipped.clone_from(skipped);
                swarm.run(failure.seed).err()
            });
            println!("\nWithout the steps that the first failure does not need:\n{report}");
        }
        let command = self.replay_command(failure.seed, &skipped);
        bail!("replay the first failure with: {command}")
    }

    fn swarm(&self) -> Option<Swarm> {
        let mut kinds = SwarmKind::ALL.into_iter();
        let (_, kind) = kinds.find(|(name, _)| Some(*name) == self.swarm.as_deref())?;
        Some(Swarm {
            kind,
            workload: workload_names().find(|name| Some(*name) == self.workload.as_deref()),
            skipped: self.skip.iter().copied().collect(),
        })
    }

    /// Returns the checks that never ran in a `campaign` of that many `seeds`, and the excuses that
    /// are too wide.
    fn gaps(&self, campaign: &Campaign, seeds: usize) -> Vec<String> {
        // A replay of a few seeds, or of one workload, cannot reach every check.
        if self.workload.is_some() || seeds < workload_names().count() {
            return Vec::new();
        }
        let never_ran = campaign.never_ran().into_iter();
        let mut gaps = Vec::from_iter(never_ran.map(|check| format!("never ran: {check}")));
        let min_seeds = match self.swarm {
            Some(_) => MIN_SWARM_SEEDS_FOR_CEILINGS,
            None => MIN_SEEDS_FOR_CEILINGS,
        };
        if seeds >= min_seeds {
            let excuses = campaign.significantly_overused_excuses().into_iter();
            gaps.extend(excuses.map(|excuse| format!("too wide: {excuse}")));
        }
        gaps
    }

    fn replay_command(&self, seed: u64, skipped: &BTreeSet<usize>) -> String {
        let mut command = format!("cargo xtask faults --seeds {seed}..{}", seed + 1);
        if let Some(kind) = &self.swarm {
            command += &format!(" --swarm {kind}");
        }
        if let Some(name) = &self.workload {
            command += &format!(" --workload '{name}'");
        }
        if !skipped.is_empty() {
            let steps = Vec::from_iter(skipped.iter().map(usize::to_string));
            command += &format!(" --skip {}", steps.join(","));
        }
        command
    }
}

/// Adds each step to `skipped` that the first violation in `failure` does not need, and returns the
/// report without those steps. `fail` replays the seed, and returns its report if it fails.
fn shrink(
    failure: &Report,
    skipped: &mut BTreeSet<usize>,
    mut fail: impl FnMut(&BTreeSet<usize>) -> Option<Report>,
) -> Report {
    let violation = failure.violations.keys().next();
    let is_same = |report: &Report| violation.is_some_and(|it| report.violations.contains_key(it));
    let mut shortest = failure.clone();
    for step in failure.steps().iter().rev() {
        skipped.insert(*step);
        match fail(skipped).filter(is_same) {
            Some(report) => shortest = report,
            None => _ = skipped.remove(step),
        }
    }
    shortest
}

fn seeds_by_violation<'a>(failures: &[&'a Report]) -> BTreeMap<&'a str, Vec<u64>> {
    let mut seeds = BTreeMap::<_, Vec<_>>::new();
    for report in failures {
        for violation in report.violations.keys() {
            seeds.entry(&**violation).or_default().push(report.seed);
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_the_steps_that_the_first_violation_needs() {
        // Without step 1 the seed passes, and without step 3 it fails in another way.
        let fail = |skipped: &BTreeSet<usize>| {
            let violation = if skipped.contains(&3) {
                "other"
            } else {
                "first"
            };
            let steps = (0..5).filter(|step| !skipped.contains(step));
            (!skipped.contains(&1)).then(|| Report {
                log: steps.map(|step| format!("Heal, step {step}")).collect(),
                violations: [(violation.to_owned(), String::new())].into(),
                ..Report::default()
            })
        };
        let mut skipped = BTreeSet::new();
        let failure = fail(&skipped).expect("the seed fails");
        assert_eq!(shrink(&failure, &mut skipped, fail).steps(), [1, 3]);
        assert_eq!(skipped, [0, 2, 4].into());
    }
}
