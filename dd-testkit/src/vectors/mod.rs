//! Conformance test vectors: short histories of one value, with each replica's expected result.
//! Every case runs against every replication method.
//!
//! A file contains one JSON object per line. This example is wrapped for readability:
//!
//! ```json
//! {"id": "removed", "type": "or_map<pn_counter>", "replicas": ["A", "B"],
//!  "steps": [{"at": "A", "do": "add", "args": ["k", 3]}, {"merge": "A", "into": "B"}],
//!  "expect": {"A": {"k": 3}, "B": {"k": 3}}}
//! ```
//!
//! * `args` may be omitted if it is empty.
//! * Merging A into B gives B everything that A has.
//! * Sets are written as sorted arrays, an empty register as `null`, and maps as objects that omit
//!   absent keys.
//! * The last argument of `set` on an `lww_register` and of `put` on an `lww_map` is the timestamp.
//!
//! The replication methods are [`WholeStates`], [`DeltasOnly`] and [`ThroughTheStore`]. A
//! [`Method`] only provides the replicas and the communication between them. Operations and reads
//! are implemented once per type in [`VectorType`], using the type's `Edit` and `View`.

mod case;
mod deltas;
mod store;
mod types;
mod whole;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead};

use dd_lines::{LineError, TextLines};
use serde_json::{Value, json};

use case::{Case, Step};

pub use case::{CaseError, Op};
pub use deltas::DeltasOnly;
pub use store::ThroughTheStore;
pub use types::VectorType;
pub use whole::WholeStates;

/// The replicas of a running case, indexed from 0.
pub trait Level {
    /// Applies `op` on `replica`.
    ///
    /// # Errors
    ///
    /// Returns a [`CaseError`] if the operation is unknown or rejected.
    fn apply(&mut self, replica: usize, op: &Op<'_>) -> Result<(), CaseError>;

    /// Merges the state of `from` into `into`.
    ///
    /// # Errors
    ///
    /// Returns a [`CaseError`] if the receiver rejects the data.
    fn merge(&mut self, from: usize, into: usize) -> Result<(), CaseError>;

    /// Reads the value on `replica`.
    ///
    /// # Errors
    ///
    /// Returns a [`CaseError`] if the value cannot be decoded.
    fn read(&self, replica: usize) -> Result<Value, CaseError>;
}

/// A replication method.
pub trait Method {
    /// The method's name in reports.
    const NAME: &'static str;

    /// Creates `replicas` replicas of an empty value. All randomness must derive from `seed`.
    fn begin<T: VectorType>(replicas: usize, seed: u64) -> Box<dyn Level>;
}

/// The results of running a file of cases.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// Number of passed cases, by type and method.
    pub passed: BTreeMap<(String, &'static str), usize>,
    /// The cases that failed.
    pub failed: Vec<Failure>,
    /// The cases that were skipped.
    pub skipped: Vec<Skipped>,
}

/// A case that produced an unexpected result.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The case's id.
    pub id: String,
    /// The name of the replication method.
    pub level: &'static str,
    /// The value that each replica read, or `{"error": …}`.
    pub got: Value,
    /// The expected value for each replica.
    pub expected: Value,
}

/// A case that was skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Skipped {
    /// The case's id.
    pub id: String,
    /// The name of the case's data type.
    pub type_name: String,
    /// The reason for skipping it.
    pub reason: String,
}

/// An error reading a file of cases.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// An I/O error occurred.
    #[error("reading cases: {0}")]
    Io(#[from] io::Error),
    /// A line is not valid text.
    #[error(transparent)]
    Text(LineError),
    /// A line is not a valid case.
    #[error("line {line} is not a valid case (expected one JSON object): {}", without_line_number(.error))]
    Line {
        /// The 1-based line number.
        line: usize,
        /// The parse error.
        error: serde_json::Error,
    },
}

/// Formats `error` without its line number, which is always 1 because lines are parsed separately.
fn without_line_number(error: &serde_json::Error) -> String {
    error
        .to_string()
        .replace(" at line 1 column ", " at column ")
}

/// Runs a file of cases with all three replication methods: whole states, deltas only, and through
/// the store.
///
/// # Errors
///
/// Returns a [`FileError`] if the file cannot be read or parsed.
pub fn run_file(reader: impl BufRead) -> Result<Report, FileError> {
    let cases = read_cases(reader)?;
    let mut report = Report::default();
    report.run::<WholeStates>(&cases);
    report.run::<DeltasOnly>(&cases);
    report.run::<ThroughTheStore>(&cases);
    Ok(report)
}

/// Runs a file of cases with the replication method `M`.
///
/// # Errors
///
/// Returns a [`FileError`] if the file cannot be read or parsed.
pub fn run_file_with<M: Method>(reader: impl BufRead) -> Result<Report, FileError> {
    let mut report = Report::default();
    report.run::<M>(&read_cases(reader)?);
    Ok(report)
}

fn read_cases(reader: impl BufRead) -> Result<Vec<Case>, FileError> {
    let mut cases = Vec::new();
    for (line, text) in (1..).zip(TextLines::new(reader)) {
        let text = text.map_err(|error| match error {
            LineError::Io { source, .. } => FileError::Io(source),
            other => FileError::Text(other),
        })?;
        if !text.trim().is_empty() {
            let case = serde_json::from_str(&text);
            let case: Case = case.map_err(|error| FileError::Line { line, error })?;
            cases.push(Case { line, ..case });
        }
    }
    Ok(cases)
}

impl Report {
    /// Returns true if no case failed and at least one passed. Skipped cases are ignored.
    pub fn is_good(&self) -> bool {
        self.failed.is_empty() && !self.passed.is_empty()
    }

    fn run<M: Method>(&mut self, cases: &[Case]) {
        for (seed, case) in cases.iter().enumerate() {
            let Some(runner) = types::runner::<M>(&case.type_name) else {
                self.skip(case);
                continue;
            };
            let expected = Value::Object(case.expect.clone());
            let got = runner(case, seed as u64)
                .unwrap_or_else(|error| json!({ "error": format!("line {}, {error}", case.line) }));
            if got == expected {
                let key = (case.type_name.clone(), M::NAME);
                *self.passed.entry(key).or_default() += 1;
            } else {
                self.failed.push(Failure {
                    id: case.id.clone(),
                    level: M::NAME,
                    got,
                    expected,
                });
            }
        }
    }

    fn skip(&mut self, case: &Case) {
        let skipped = Skipped {
            id: case.id.clone(),
            type_name: case.type_name.clone(),
            reason: format!("the type {} is not supported", case.type_name),
        };
        if !self.skipped.contains(&skipped) {
            self.skipped.push(skipped);
        }
    }
}

/// Runs a case of type `T` and returns each replica's final value.
fn run_case<M: Method, T: VectorType>(case: &Case, seed: u64) -> Result<Value, CaseError> {
    let mut level = M::begin::<T>(case.replicas.len(), seed);
    let mut run = |step: &Step| match step {
        Step::Op { at, name, args } => {
            let op = Op::new::<T>(name, args)?;
            level.apply(case.replica(at)?, &op)
        }
        Step::Merge { from, into } => level.merge(case.replica(from)?, case.replica(into)?),
    };
    for (number, step) in (1..).zip(&case.steps) {
        run(step).map_err(|error| CaseError::Other(format!("step {number}, {step}: {error}")))?;
    }
    case.replicas
        .iter()
        .enumerate()
        .map(|(at, name)| Ok((name.clone(), level.read(at)?)))
        .collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((type_name, level), passed) in &self.passed {
            writeln!(f, "{type_name}, {level}: {passed} passed")?;
        }
        for failure in &self.failed {
            let Failure {
                id,
                level,
                got,
                expected,
            } = failure;
            writeln!(f, "{id}, {level}: FAILED: got {got}, expected {expected}")?;
        }
        let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
        for skipped in &self.skipped {
            *reasons.entry(&skipped.reason).or_default() += 1;
        }
        for (reason, count) in reasons {
            writeln!(f, "{count} skipped: {reason}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CASES: &str = include_str!("../../tests/data/vectors.jsonl");

    fn report(lines: &str) -> Report {
        run_file(lines.as_bytes()).expect("cases")
    }

    #[test]
    fn every_supported_type_passes_with_every_method() {
        let report = report(CASES);
        assert!(report.is_good(), "{report}");
        assert_eq!(report.passed.len(), 3 * types::NAMES.len(), "{report}");
        assert_eq!(report.skipped, []);
    }

    #[test]
    fn a_wrong_expectation_fails_with_every_method() {
        for (nth, line) in CASES.lines().enumerate() {
            let mut case: Value = serde_json::from_str(line).expect("a case");
            case["expect"]["A"] = json!("something else");
            let report = report(&case.to_string());
            assert!(report.passed.is_empty(), "case {nth}");
            let levels: Vec<_> = report.failed.iter().map(|f| f.level).collect();
            assert_eq!(
                levels,
                [WholeStates::NAME, DeltasOnly::NAME, ThroughTheStore::NAME]
            );
            assert!(!report.is_good());
        }
    }

    #[test]
    fn an_unknown_type_is_skipped_and_never_passed() {
        let report = report(
            r#"{"id":"x","type":"or_map<nothing>","replicas":["A"],"steps":[],"expect":{"A":{}}}"#,
        );
        assert!(report.passed.is_empty() && report.failed.is_empty() && !report.is_good());
        assert_eq!(report.skipped.len(), 1);
        assert_eq!(
            report.to_string(),
            "1 skipped: the type or_map<nothing> is not supported\n"
        );
    }

    #[test]
    fn invalid_operations_fail() {
        let case = |type_name: &str, step: &str| {
            format!(
                r#"{{"id":"x","type":"{type_name}","replicas":["A"],"steps":[{step}],"expect":{{"A":0}}}}"#
            )
        };
        for (type_name, step) in [
            ("g_counter", r#"{"at":"A","do":"reset","args":[]}"#),
            ("g_counter", r#"{"at":"A","do":"inc","args":[-1]}"#),
            ("pn_counter", r#"{"at":"A","do":"add","args":["1"]}"#),
            ("pn_counter", r#"{"at":"A","do":"add","args":[1,2]}"#),
            ("pn_counter", r#"{"at":"A","do":"add","args":[]}"#),
            ("pn_counter", r#"{"at":"B","do":"add","args":[1]}"#),
            ("pn_counter", r#"{"merge":"B","into":"A"}"#),
            ("lww_register", r#"{"at":"A","do":"set","args":["a"]}"#),
            ("or_map<pn_counter>", r#"{"at":"A","do":"add","args":[]}"#),
        ] {
            let report = report(&case(type_name, step));
            assert!(report.passed.is_empty(), "{type_name} {step}");
            assert_eq!(report.failed.len(), 3, "{type_name} {step}");
            assert!(report.failed.iter().all(|f| f.got["error"].is_string()));
        }
    }

    #[test]
    fn empty_arguments_may_be_omitted() {
        let case = |name: &str| {
            format!(
                r#"{{"id":"x","type":"pn_counter","replicas":["A"],"steps":[{{"at":"A","do":"{name}"}}],"expect":{{"A":0}}}}"#
            )
        };
        assert!(report(&case("reset")).is_good());
        let failed = report(&format!("\n{}", case("add"))).failed;
        assert_eq!(
            failed[0].got["error"],
            "line 2, step 1, add with []: wrong arguments"
        );
    }

    #[test]
    fn bom_crlf_and_utf16_are_accepted() {
        let marked = format!("\u{feff}{}", CASES.replace('\n', "\r\n"));
        let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let of = |bytes: &[u8]| run_file_with::<WholeStates>(bytes).expect("cases");
        let plain = of(CASES.as_bytes());
        assert!(plain.is_good());
        assert_eq!(of(marked.as_bytes()), plain);
        assert_eq!(of(&wide), plain);
    }

    #[test]
    fn malformed_line_is_an_error() {
        for line in [
            "[]",
            "{}",
            r#"{"id":"x","type":"g_counter","replicas":[],"steps":[{}],"expect":{}}"#,
        ] {
            let lines = format!("\n{line}\n");
            let error = run_file(lines.as_bytes()).expect_err("the line is malformed");
            assert!(matches!(error, FileError::Line { line: 2, .. }), "{error}");
        }
    }
}
