//! The configuration file that an earlier release documents for its package.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use dd_testkit::process::node_command;
use tempfile::TempDir;

use crate::manual::documented_in;

const OPTIONS: &str = "dd-node.toml";
/// The options that the test cluster sets itself, because its nodes share one machine.
const MACHINE_OPTIONS: [&str; 11] = [
    "node",
    "cluster",
    "secret-file",
    "seed",
    "listen",
    "data",
    "redis",
    "redis-primary",
    "redis-password-file",
    "status",
    "metrics",
];
/// The options that an operator has to delete, because the new release refuses them.
const REMOVED_OPTIONS: [&str; 1] = ["bootstrap-with-all"];

/// One file for all nodes, which only read it when they start.
pub(super) struct OptionsFile {
    directory: TempDir,
    lines: Vec<String>,
}

impl OptionsFile {
    /// Writes the documented file of the Git `revision`.
    pub(super) fn of_release(revision: &str) -> Result<Self> {
        let documented = documented_in(revision, "deploying.md", "node = \"n1\"")?;
        let lines = documented.lines();
        let lines = lines.filter(|line| !MACHINE_OPTIONS.contains(&name(line)));
        let file = Self {
            directory: tempfile::tempdir()?,
            lines: lines.map(str::to_owned).collect(),
        };
        file.write()?;
        Ok(file)
    }

    /// Returns the argument that makes a node read this file.
    pub(super) fn argument(&self) -> String {
        format!("--config={}", self.directory.path().join(OPTIONS).display())
    }

    /// Deletes each removed option, once the check of the `new` program has named it. The package
    /// runs that check before it restarts a node.
    pub(super) fn adapt_to(&mut self, new: &Path) -> Result<()> {
        for option in REMOVED_OPTIONS {
            let Some(at) = self.lines.iter().position(|line| name(line) == option) else {
                continue;
            };
            let errors = self.check(new)?;
            let errors = errors.with_context(|| format!("the check has accepted {option}"))?;
            ensure!(errors.contains(option), "the check says: {errors}");
            self.lines.remove(at);
            self.write()?;
            println!("dd-node check has refused {option}, which is now deleted");
        }
        let errors = self.check(new)?;
        ensure!(errors.is_none(), "the check still says: {errors:?}");
        Ok(())
    }

    /// Returns the errors of `dd-node check`, if it fails.
    fn check(&self, program: &Path) -> Result<Option<String>> {
        let mut check = node_command(program);
        check.args(["check", &self.argument(), "--dev=upgrade", "--node=a"]);
        check.args(["--seed=127.0.0.1:7400", "--redis=127.0.0.1:0", "--data"]);
        let output = check.arg(self.directory.path().join("data")).output()?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        Ok((!output.status.success()).then_some(errors))
    }

    fn write(&self) -> Result<()> {
        let path = self.directory.path().join(OPTIONS);
        Ok(fs::write(path, self.lines.join("\n"))?)
    }
}

/// Returns the name of the option that `line` sets.
fn name(line: &str) -> &str {
    line.split(' ').next().unwrap_or(line)
}
