//! `cargo xtask service`: runs the program of `docs/embedding.md` with the variables of that page's
//! manifests. The checks only use the program's HTTP ports, log and exit code.

mod autoscaling;
mod client;
mod manifest;
mod operator;
mod pods;
mod polling;
mod restarts;
mod seed_name;
pub(crate) mod upgrade;

use std::path::PathBuf;
use std::thread::scope;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};

/// Check the `service` example through rollouts, autoscaling and lost pods. Needs root
#[derive(Debug, Args)]
pub(crate) struct Service {
    /// Only run the scenarios whose names contain this
    #[arg(default_value = "")]
    filter: String,
    /// The compiled example [default: build it]
    #[arg(long)]
    program: Option<PathBuf>,
    /// The dd-node that shares a cluster with it, which may be an older version [default: build it]
    #[arg(long)]
    node: Option<PathBuf>,
}

/// The binaries under test.
#[derive(Clone)]
pub(crate) struct Programs {
    pub(crate) service: PathBuf,
    pub(crate) node: PathBuf,
}

type Scenario = (&'static str, fn(&Programs) -> Result<()>);

/// The scenarios of a group mostly wait, so they run side by side.
const GROUPS: &[&[Scenario]] = &[
    &[
        ("restarts with volumes", restarts::with_volumes),
        ("a rollout without volumes", restarts::without_volumes),
        ("a pod beside dd-node", restarts::beside_server),
        ("stops before readiness", restarts::before_readiness),
    ],
    &[
        ("an autoscaling cycle", autoscaling::cycle),
        ("the remedy for lost pods", operator::remove_lost_pods),
        ("autoscaling with volumes", autoscaling::cycle_with_volumes),
        ("a pod that its seeds omit", autoscaling::unlisted_pod),
    ],
    &[
        ("a silent seed address", autoscaling::silent_address),
        ("a pending pod with the data", autoscaling::pending_pod),
    ],
];

impl Service {
    pub(crate) fn run(self) -> Result<()> {
        let or_build =
            |path: Option<_>, name| path.map_or_else(|| build(name, Profile::current()), Ok);
        let programs = Programs {
            service: or_build(self.program, "service")?,
            node: or_build(self.node, "dd-node")?,
        };
        let is_chosen = |(name, _): &&Scenario| name.contains(&self.filter);
        ensure!(
            GROUPS.iter().copied().flatten().any(|it| is_chosen(&it)),
            "no scenario has {:?} in its name",
            self.filter
        );
        for group in GROUPS {
            let results = scope(|scope| {
                let chosen = group.iter().filter(is_chosen);
                let threads = Vec::from_iter(chosen.map(|it| scope.spawn(|| run(it, &programs))));
                Vec::from_iter(threads.into_iter().map(|thread| thread.join()))
            });
            for result in results {
                result.map_err(|_| anyhow!("a scenario has panicked"))??;
            }
        }
        Ok(())
    }
}

fn run((name, scenario): &Scenario, programs: &Programs) -> Result<()> {
    let begin = Instant::now();
    let result = scenario(programs);
    let verdict = if result.is_ok() { "ok" } else { "FAILED" };
    println!("  {verdict}  {name} ({} s)", begin.elapsed().as_secs());
    result.context(*name)
}
