//! `cargo xtask test`: the tests to run while working, and with `--rest` all the others.
//!
//! Every test is in exactly one of the two parts. A suite that is not named here is in the rest.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::cargo::Profile;
use xtask::suites::{self, Suite};

/// The suites of the short run, as `package/target`, and which of their tests it includes.
///
/// The unit tests of crates that test builds optimise are in the rest, because they compile the
/// whole crate a second time.
const SHORT: &[(&str, Tests)] = &[
    ("dd-extension/it", Tests::Except(&[])),
    ("dd-extension/node_program", Tests::Except(&[])),
    ("dd-extension/redis", Tests::Except(&[])),
    ("dd-extension/status_page", Tests::Except(&[])),
    ("dd-fault-test/faults", Tests::Only(&["quick"])),
    ("dd-identity/lib", Tests::Except(&[])),
    ("dd-lines/lib", Tests::Except(&[])),
    ("dd-node/lib", Tests::Except(&[])),
    ("dd-redis-types/lib", Tests::Except(&[])),
    ("dd-redis/lib", Tests::Except(&[])),
    ("dd-status-page/lib", Tests::Except(&[])),
    ("dd-store/lib", Tests::Except(&[])),
    ("dd-suites/core", Tests::Except(&[])),
    (
        "dd-suites/gossip",
        Tests::Except(&[
            "a_clock_that_was_not_compared_deletes_nothing_however_many_keys_wait",
            "backlog_crosses_once_per_region",
            "corrupting_any_single_byte_is_harmless",
            "one_side_survives_when_two_sides_sealed_each_other",
            "removed_member_may_return_for_a_day_and_is_forgotten_after_two",
            "tombstones_beyond_the_limit_are_collected_despite_absent_peers",
            "tombstones_do_not_wait_for_each_member_of_another_region",
        ]),
    ),
    ("dd-transport-quic/it", Tests::Except(&[])),
    ("dd-transport-quic/lib", Tests::Except(&[])),
];

/// A part of a suite. Tests match if their path contains one of the strings.
#[derive(Clone, Copy, Debug)]
enum Tests {
    Only(&'static [&'static str]),
    Except(&'static [&'static str]),
}

impl Tests {
    fn complement(self) -> Self {
        match self {
            Self::Only(names) => Self::Except(names),
            Self::Except(names) => Self::Only(names),
        }
    }

    /// Returns the arguments that make a test binary run this part, or `None` if it is empty.
    fn args(self) -> Option<Vec<String>> {
        match self {
            Self::Only([]) => None,
            Self::Only(names) => Some(names.iter().map(|name| (*name).to_owned()).collect()),
            Self::Except(names) => Some(names.iter().map(|n| format!("--skip={n}")).collect()),
        }
    }
}

/// Run the tests of the product, except the slowest
#[derive(Debug, Args)]
pub(crate) struct Test {
    /// Run all the other tests instead: slow tests, simulators, tools, examples and doctests
    #[arg(long)]
    rest: bool,
}

impl Test {
    pub(crate) fn run(&self) -> Result<()> {
        let mut suites = suites::list()?;
        suites.retain(|suite| self.args(suite).is_some());
        let mut failed = Vec::new();
        for binary in suites::build(&suites, Profile::Tests)? {
            let suite = &binary.suite;
            println!("\nRunning {suite}");
            let args = self.args(suite).unwrap_or_default();
            let status = binary.command().args(args).status();
            if !status
                .with_context(|| format!("starting {suite}"))?
                .success()
            {
                failed.push(suite.to_string());
            }
        }
        if self.rest {
            let began = Instant::now();
            let mut doctests = Profile::Tests.cargo(&["test", "--workspace", "--doc"]);
            if !doctests.status().context("starting cargo")?.success() {
                failed.push("the doctests".to_owned());
            }
            println!("The doctests took {} s.", began.elapsed().as_secs());
        }
        ensure!(failed.is_empty(), "tests failed in {}", failed.join(", "));
        println!("All {} suites passed.", suites.len());
        Ok(())
    }

    /// Returns the arguments for `suite`, or `None` if this run has none of its tests.
    fn args(&self, suite: &Suite) -> Option<Vec<String>> {
        let short = SHORT.iter().find(|(name, _)| *name == suite.to_string());
        let short = short.map_or(Tests::Only(&[]), |(_, tests)| *tests);
        match self.rest {
            true => short.complement().args(),
            false => short.args(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suites_of_the_short_run_exist() {
        let suites = suites::list().unwrap();
        for (name, _) in SHORT {
            assert!(suites.iter().any(|s| s.to_string() == *name), "{name}");
        }
    }

    #[test]
    fn the_rest_has_what_the_short_run_leaves_out() {
        let suites = suites::list().unwrap();
        let parts = |name: &str| {
            let suite = suites.iter().find(|s| s.to_string() == name).unwrap();
            [false, true].map(|rest| Test { rest }.args(suite).map(|args| args.join(" ")))
        };
        let some = |args: &str| Some(args.to_owned());
        assert_eq!(parts("dd-lines/lib"), [some(""), None]);
        assert_eq!(parts("xtask/tidy"), [None, some("")]);
        assert_eq!(
            parts("dd-fault-test/faults"),
            [some("quick"), some("--skip=quick")]
        );
    }
}
