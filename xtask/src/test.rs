//! `cargo xtask test`: the tests to run while working, and with `--rest` all the others.
//!
//! Every test is in exactly one of the two parts. A suite that is not named here is in the rest.

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::cargo::Profile;
use xtask::suites::{self, Binary, Suite};

/// The suites of the short run, as `package/target`, and which of their tests it includes.
///
/// It leaves out most tests that take over 1.5 s of CPU time. Unit tests are in the rest too,
/// because they compile their whole crate a second time.
const SHORT: &[(&str, Tests)] = &[
    ("dd-extension/it", Tests::Except(&[])),
    (
        "dd-extension/node_program",
        Tests::Except(&[
            "a_read_replica_reports_its_source_and_the_writers_of_a_key",
            "a_snapshot_is_imported_and_dumped_back_with_every_key_equal",
            "members_leave_and_are_removed",
            "the_shared_secret_is_rotated_one_node_at_a_time",
        ]),
    ),
    (
        "dd-extension/redis",
        Tests::Except(&[
            "interrupted_sync::",
            "stream_progress::",
            "stream_restarts::",
            "a_group_gets_all_entries_in_order_during_a_sync",
            "each_element_is_popped_once",
            "groups_and_consumers_are_limited",
            "mutated_snapshots_are_rejected_or_imported",
            "number_of_blocked_keys_is_limited",
            "pending_entries_are_limited",
            "random_commands_get_the_same_replies_as_from_redis",
            "the_remains_of_a_destroyed_group_do_not_count_towards_the_limit",
        ]),
    ),
    ("dd-extension/status_page", Tests::Except(&[])),
    ("dd-fault-test/faults", Tests::Only(&["quick"])),
    (
        "dd-suites/core",
        Tests::Except(&[
            "exhaustive::",
            "laws::or_map_of_",
            "a_large_set_matches_the_model",
            "merging_forks_equals_applying_their_deltas",
        ]),
    ),
    (
        "dd-suites/gossip",
        Tests::Except(&[
            "a_clock_that_was_not_compared_deletes_nothing_however_many_keys_wait",
            "at_most_256_mib_of_pushes_are_buffered",
            "backlog_crosses_once_per_region",
            "commits_continue_during_compaction",
            "corrupting_any_single_byte_is_harmless",
            "groups_that_overflow_for_an_absent_member_force_no_reconciliation_on_the_others",
            "no_node_sees_an_effect_without_its_cause",
            "node_starting_with_a_fast_clock_expires_nothing",
            "one_side_survives_when_two_sides_sealed_each_other",
            "outdated_prebuilt_push_is_harmless",
            "payload_may_reach_the_configured_limit",
            "removed_member_may_return_for_a_day_and_is_forgotten_after_two",
            "silence_alone_never_removes_a_member",
            "tombstones_beyond_the_limit_are_collected_despite_absent_peers",
            "tombstones_do_not_wait_for_each_member_of_another_region",
        ]),
    ),
    ("dd-transport-quic/it", Tests::Except(&[])),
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

/// Run the product's integration tests, except the slowest
#[derive(Debug, Args)]
pub(crate) struct Test {
    /// Run all the other tests instead: slow tests, unit tests, simulators, tools, examples and doctests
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
            if self.rest {
                check_names(&binary)?;
            }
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
            let mut doctests = Profile::Tests.cargo(&["test", "--workspace", "--doc"]);
            if !doctests.status().context("starting cargo")?.success() {
                failed.push("the doctests".to_owned());
            }
        }
        ensure!(failed.is_empty(), "tests failed in {}", failed.join(", "));
        println!("All {} suites passed.", suites.len());
        Ok(())
    }

    /// Returns the arguments for `suite`, or `None` if this run has none of its tests.
    fn args(&self, suite: &Suite) -> Option<Vec<String>> {
        let short = short_part(suite);
        match self.rest {
            true => short.complement().args(),
            false => short.args(),
        }
    }
}

fn short_part(suite: &Suite) -> Tests {
    let short = SHORT.iter().find(|(name, _)| *name == suite.to_string());
    short.map_or(Tests::Only(&[]), |(_, tests)| *tests)
}

/// Fails if [`SHORT`] names a test that `binary` does not have, such as one that was renamed.
fn check_names(binary: &Binary) -> Result<()> {
    let (Tests::Only(names) | Tests::Except(names)) = short_part(&binary.suite);
    for name in names {
        let listed = binary.command().args(["--list", name]).output()?;
        ensure!(
            String::from_utf8_lossy(&listed.stdout).contains(name),
            "{} has no test {name}: update xtask/src/test.rs",
            binary.suite
        );
    }
    Ok(())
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
        assert_eq!(parts("dd-extension/status_page"), [some(""), None]);
        assert_eq!(parts("xtask/tidy"), [None, some("")]);
        assert_eq!(
            parts("dd-fault-test/faults"),
            [some("quick"), some("--skip=quick")]
        );
    }
}
