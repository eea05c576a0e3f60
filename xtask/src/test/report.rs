//! Runs test binaries and condenses their output: one line for a suite that passes, and the output
//! and a rerun command for each test that fails.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;

/// Number of lines shown from the end of a failed suite's standard error, which also has the logs
/// of the nodes that its passing tests started.
const STDERR_LINES: usize = 40;

/// The results of the suites that have run so far.
#[derive(Debug, Default)]
pub(super) struct Report {
    passed: usize,
    /// The name and rerun command of each failure.
    failures: Vec<String>,
}

impl Report {
    /// Runs the tests of `suite` with `command`, and reports on them to `out`. `rerun` returns the
    /// command line for one test, or for the whole suite.
    pub(super) fn run(
        &mut self,
        suite: &str,
        command: &mut Command,
        rerun: impl Fn(Option<&str>) -> String,
        out: &mut impl Write,
    ) -> Result<()> {
        let begun = Instant::now();
        let stderr = NamedTempFile::new().context("creating a file for the test output")?;
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(stderr.reopen()?)
            .spawn()
            .with_context(|| format!("starting {suite}"))?;
        let stdout = child.stdout.take().context("the tests have no stdout")?;
        let mut lines = Vec::new();
        for line in BufReader::new(stdout).split(b'\n') {
            let line = String::from_utf8_lossy(&line?).into_owned();
            // Name a hanging test right away, because its suite never ends.
            if line.contains(" has been running for over ") {
                writeln!(out, "{suite}: {line}")?;
            } else if !line.ends_with(" ... ok") {
                lines.push(line);
            }
        }
        let status = child.wait()?;
        let stderr = std::fs::read(stderr.path())?;
        let stderr = String::from_utf8_lossy(&stderr);
        let stderr: Vec<&str> = stderr.lines().collect();

        let passed: usize = lines.iter().filter_map(|line| passed_count(line)).sum();
        self.passed += passed;
        for notice in stderr.iter().filter(|line| line.contains("SKIPPED: ")) {
            writeln!(out, "{notice}")?;
        }
        if status.success() {
            let seconds = begun.elapsed().as_secs();
            writeln!(out, "{suite}: {passed} passed in {seconds} s")?;
            return Ok(());
        }

        writeln!(out, "{suite}: FAILED")?;
        for line in &stderr[stderr.len().saturating_sub(STDERR_LINES)..] {
            writeln!(out, "stderr: {line}")?;
        }
        writeln!(out, "{}", lines.join("\n"))?;
        let failed = failed_tests(&lines);
        if failed.is_empty() {
            self.failures
                .push(format!("{suite} ended with {status}\n    {}", rerun(None)));
        }
        for test in failed {
            self.failures
                .push(format!("{suite}: {test}\n    {}", rerun(Some(test))));
        }
        Ok(())
    }

    /// Writes the totals to `out`. If any test failed, the error lists them.
    pub(super) fn finish(self, out: &mut impl Write) -> Result<()> {
        writeln!(
            out,
            "{} passed, {} failed",
            self.passed,
            self.failures.len()
        )?;
        ensure!(
            self.failures.is_empty(),
            "tests failed. Rerun each with the command below it:\n{}",
            self.failures.join("\n")
        );
        Ok(())
    }
}

/// Parses a line such as `test result: ok. 12 passed; 0 failed`.
fn passed_count(line: &str) -> Option<usize> {
    let result = line.strip_prefix("test result: ")?;
    result.split(' ').nth(1)?.parse().ok()
}

/// Returns the names that the test harness lists, indented, under `failures:`.
fn failed_tests(lines: &[String]) -> BTreeSet<&str> {
    lines
        .split(|line| line == "failures:")
        .skip(1)
        .flat_map(|list| list.iter().map_while(|line| line.strip_prefix("    ")))
        .collect()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    /// Runs the shell `script` as a suite. Returns the report's output and its result.
    fn report(script: &str) -> (String, Result<()>) {
        let mut report = Report::default();
        let mut out = Vec::new();
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let rerun = |test: Option<&str>| format!("rerun {}", test.unwrap_or("all"));
        report
            .run("suite", &mut command, rerun, &mut out)
            .expect("the shell runs");
        let result = report.finish(&mut out);
        (String::from_utf8(out).expect("the output is text"), result)
    }

    #[test]
    fn a_passing_suite_prints_only_its_count_and_what_it_skipped() {
        let (out, result) = report(
            "printf 'test a ... ok\ntest result: ok. 1 passed; 0 failed\n'
             printf 'a log line\nSKIPPED: b\n' >&2",
        );
        result.unwrap();
        assert!(out.starts_with("SKIPPED: b\nsuite: 1 passed in "), "{out}");
        assert!(out.ends_with(" s\n1 passed, 0 failed\n"), "{out}");
    }

    #[test]
    fn failures_come_last_with_their_rerun_commands() {
        let (out, result) = report(
            "printf 'test a ... ok\nfailures:\n\n---- b stdout ----\n    the reason\n\n'
             printf 'failures:\n    b\n    c::d\n\ntest result: FAILED. 1 passed; 2 failed\n'
             exit 101",
        );
        assert!(
            out.contains("the reason") && !out.contains("test a"),
            "{out}"
        );
        assert!(out.ends_with("\n1 passed, 2 failed\n"), "{out}");
        let error = result.unwrap_err().to_string();
        let list = ":\nsuite: b\n    rerun b\nsuite: c::d\n    rerun c::d";
        assert!(error.ends_with(list), "{error}");
    }

    #[test]
    fn a_suite_that_crashes_is_a_failure() {
        let (out, result) = report("echo 'b has overflowed its stack' >&2; exit 134");
        assert!(out.contains("b has overflowed its stack"), "{out}");
        assert!(result.unwrap_err().to_string().ends_with("rerun all"));
    }
}
