//! The commands that other programs in the workspace implement.

use std::ffi::OsStr;

use anyhow::{Result, bail};
use dd_processes::cargo::Profile;

/// The commands of `dd-testkit/processes/checks`.
const PROCESS_CHECKS: &[&str] = &[
    "crash",
    "failover",
    "workers",
    "service",
    "carts",
    "documents",
    "hosts",
    "broker",
    "recipes",
    "upgrade",
    "memory",
    "deployments",
    "redis-clients",
    "status-page",
    "offline-list",
];
/// The commands of `xtask/lab`.
const LAB: &[&str] = &[
    "sim",
    "faults",
    "sabotage",
    "exhaust",
    "epochs",
    "costs",
    "laws",
    "mutants",
    "conformance",
    "no-std",
];
/// The commands of `benches/experiments`.
const EXPERIMENTS: &[&str] = &["experiment", "bench"];

/// Returns the program that implements `command`, and the profile to build it with.
pub(crate) fn find(command: &str) -> Result<(&'static str, Profile)> {
    Ok(match command {
        "sabotage" => ("lab", Profile::Rules),
        _ if LAB.contains(&command) => ("lab", Profile::Checked),
        _ if EXPERIMENTS.contains(&command) => ("experiments", Profile::Release),
        _ if PROCESS_CHECKS.contains(&command) => ("process-checks", Profile::current()),
        _ => bail!("unknown command {command:?}: see `cargo xtask --help`"),
    })
}

/// Returns the features that the command line `args` needs in addition to the workspace's.
pub(crate) fn features(args: &[impl AsRef<OsStr>]) -> &'static [&'static str] {
    let has = |word| args.iter().any(|arg| arg.as_ref() == word);
    // The spans slow down every call, so no other build has them.
    match has("experiment") && has("stalls") && !has("--no-holds") {
        true => &["dd-store/lock-spans"],
        false => &[],
    }
}

/// Lists the commands, for the end of `cargo xtask --help`.
pub(crate) fn help() -> String {
    format!(
        "These commands are built on first use. See `cargo xtask COMMAND --help`.\n\n\
         Checks on real processes:\n  {}\n\
         Simulators and other long-running checks:\n  {}\n\
         Measurements:\n  {}",
        PROCESS_CHECKS.join(", "),
        LAB.join(", "),
        EXPERIMENTS.join(", "),
    )
}
