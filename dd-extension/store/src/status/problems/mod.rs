//! Diagnoses problems of a node and its cluster. The status page, `dd-node status`, the metrics and
//! applications all use this list.

mod access;
mod clocks;
mod data;
mod departures;
mod idle_timeouts;
mod members;
mod primary;
mod refusals;
mod replication;
mod resources;
mod roles;
mod secret_files;
mod settings;
mod stocks;
mod transport;

use std::fmt;
use std::time::{Duration, SystemTime};

use dd_gossip::NodeId;

use crate::StoreStatus;
use crate::problem::{Problem, ProblemKind};

/// Maximum number of names listed in one message.
const MAX_LISTED_NAMES: usize = 5;

impl StoreStatus {
    /// Returns all problems, most urgent first, as shown by the status page and `dd-node status`.
    /// A healthy node has only [notes](crate::Severity::Note), such as `Behind` while writes are in flight,
    /// so check the [severity](Problem::severity) in a health check.
    ///
    /// ```
    /// # fn example(store: dd_extension::Store) -> Result<(), dd_extension::StoreError> {
    /// for problem in store.problems()? {
    ///     eprintln!("{:?}: {problem}", problem.severity());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn problems(&self) -> Vec<Problem> {
        let mut diagnosis = Diagnosis {
            status: self,
            now: SystemTime::now(),
            found: self.server_problems.clone(),
        };
        diagnosis.check_driver();
        diagnosis.check_data();
        diagnosis.check_foreign_data();
        diagnosis.check_stocks();
        diagnosis.check_closed_budgets();
        diagnosis.check_transport();
        diagnosis.check_members();
        diagnosis.check_votes();
        diagnosis.check_departures();
        diagnosis.check_primary();
        diagnosis.check_roles();
        diagnosis.check_redis_access();
        diagnosis.check_redis_certificate();
        diagnosis.check_settings();
        diagnosis.check_modes();
        diagnosis.check_clocks();
        diagnosis.check_resources();
        diagnosis.check_persistence();
        diagnosis.check_memory_ceiling();
        diagnosis.check_room_to_catch_up();
        diagnosis.check_raised_memory_limit();
        diagnosis.check_eviction_target();
        diagnosis.check_secret_files();
        diagnosis.check_lag();
        diagnosis.check_expired_values();
        diagnosis.check_idle_timeouts();
        diagnosis.check_progress();
        // The sort is stable, so problems of the same kind stay ordered by node.
        diagnosis.found.sort_by_key(|problem| problem.kind);
        diagnosis.found
    }
}

struct Diagnosis<'s> {
    status: &'s StoreStatus,
    now: SystemTime,
    found: Vec<Problem>,
}

impl<'s> Diagnosis<'s> {
    fn report(
        &mut self,
        kind: ProblemKind,
        text: String,
        remedy: impl Into<String>,
    ) -> &mut Problem {
        let problem = Problem {
            kind,
            node: None,
            since: None,
            text,
            remedy: remedy.into(),
            command: None,
        };
        self.found.push(problem);
        let last = self.found.len() - 1;
        &mut self.found[last]
    }

    fn local(&self) -> &'s NodeId {
        &self.status.replica.node
    }
}

fn listed(names: &[impl fmt::Display]) -> String {
    let named: Vec<String> = names
        .iter()
        .take(MAX_LISTED_NAMES)
        .map(ToString::to_string)
        .collect();
    match names.len().checked_sub(MAX_LISTED_NAMES) {
        None | Some(0) => named.join(", "),
        Some(more) => format!("{} and {more} more", named.join(", ")),
    }
}

/// Formats a duration, rounded to the largest suitable unit.
fn format_duration(time: Duration) -> String {
    let seconds = (time.as_millis() + 500) / 1000;
    let units = [(86_400, "days"), (3600, "h"), (60, "min")];
    let unit = units.into_iter().find(|(unit, _)| seconds >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1, "s"));
    format!("{} {name}", (seconds + unit / 2) / unit)
}

/// Capitalizes an error message so that it can start a sentence.
fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().map(|first| first.to_uppercase());
    first.into_iter().flatten().chain(letters).collect()
}
