//! The record of one run: its log, its counts, and the outcomes of its checks.

use std::cell::RefCell;
use std::fmt::{Debug, Display};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use tokio::time::Instant;

use crate::checks::{Check, Excuse};
use crate::{Report, panics};

/// The scope of the checks that belong to no workload.
pub(crate) const CLUSTER: &str = "cluster";

pub(crate) struct Journal {
    epoch: Instant,
    trace: RefCell<DefaultHasher>,
    report: RefCell<Report>,
}

impl Journal {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            epoch: Instant::now(),
            trace: RefCell::default(),
            report: RefCell::new(Report {
                seed,
                ..Report::default()
            }),
        }
    }

    /// Returns the virtual time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    pub(crate) fn has_workload(&self, name: &str) -> bool {
        let counts = &self.report.borrow().counts;
        counts.contains_key(&format!("workload {name}"))
    }

    pub(crate) fn seed(&self) -> u64 {
        self.report.borrow().seed
    }

    pub(crate) fn log(&self, line: impl Display) {
        let line = format!("{:7.3} s  {line}", self.now().as_secs_f64());
        self.report.borrow_mut().log.push(line);
    }

    pub(crate) fn count(&self, name: &str, amount: u64) {
        let counts = &mut self.report.borrow_mut().counts;
        match counts.get_mut(name) {
            Some(count) => *count += amount,
            None => drop(counts.insert(name.to_owned(), amount)),
        }
    }

    pub(crate) fn counted(&self, name: &str) -> u64 {
        self.report.borrow().counts.get(name).copied().unwrap_or(0)
    }

    /// Announces the checks of `scope`, so that a campaign notices those that never run.
    pub(crate) fn declare(&self, scope: &'static str, failures: &[&'static str]) {
        let checks = &mut self.report.borrow_mut().checks;
        for failure in failures {
            checks.entry(Check { scope, failure }).or_default();
        }
    }

    /// Counts `check`, and records a violation unless it `holds` or there is an `excuse`.
    pub(crate) fn check(
        &self,
        check: Check,
        excuse: Option<Excuse>,
        holds: bool,
        example: impl Display,
    ) {
        let mut report = self.report.borrow_mut();
        let tally = report.checks.get_mut(&check);
        let is_declared = tally.map(|tally| tally.record(excuse, holds)).is_some();
        drop(report);
        if !is_declared {
            self.violation("a check is missing from `CHECKS`", check);
        }
        if !holds && excuse.is_none() {
            self.violation(&check.to_string(), example);
        }
    }

    pub(crate) fn has_needed(&self, excuse: &str) -> bool {
        let checks = &self.report.borrow().checks;
        checks.values().any(|tally| tally.has_needed(excuse))
    }

    /// Makes a check that belongs to no workload.
    pub(crate) fn expect(&self, holds: bool, failure: &'static str, example: impl Debug) {
        self.expect_unless(None, holds, failure, example);
    }

    /// Like [`expect`](Self::expect), but only counts the `excuse` if there is one.
    pub(crate) fn expect_unless(
        &self,
        excuse: Option<Excuse>,
        holds: bool,
        failure: &'static str,
        example: impl Debug,
    ) {
        let scope = CLUSTER;
        let example = format_args!("{example:?}");
        self.check(Check { scope, failure }, excuse, holds, example);
    }

    /// Records that `promise` was violated. Only the first example is kept.
    pub(crate) fn violation(&self, promise: &str, example: impl Display) {
        let mut report = self.report.borrow_mut();
        let entry = report.violations.entry(promise.to_owned());
        entry.or_insert_with(|| format!("at {:.3} s, {example}", self.now().as_secs_f64()));
    }

    /// Adds `event` and the current time to the trace.
    pub(crate) fn trace(&self, event: impl Hash) {
        (self.now(), event).hash(&mut *self.trace.borrow_mut());
    }

    /// Takes the report, and adds any panic to it.
    pub(crate) fn finish(&self) -> Report {
        self.report
            .borrow_mut()
            .violations
            .extend(panics::take_violation());
        Report {
            trace: self.trace.borrow().finish(),
            ..self.report.take()
        }
    }
}
