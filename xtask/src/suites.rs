//! Finds and builds the workspace's test binaries, so that other commands can run them directly.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use dd_processes::cargo::{self, Profile};
use serde_json::Value;

/// A Cargo target that has tests.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Suite {
    /// The package that declares the target.
    pub package: String,
    /// The name of the target, or `lib` for a library's unit tests.
    pub name: String,
    /// The target's root source file.
    pub source: PathBuf,
    /// The cargo option that selects this kind of target, without its dashes.
    kind: String,
    /// The package's directory, in which tests expect to run.
    folder: PathBuf,
}

impl Suite {
    /// Returns the shell command that runs `test`, or the whole suite, from the same build.
    pub fn command_line(&self, test: Option<&str>) -> String {
        let suite = match self.kind.as_str() {
            "test" => format!("cargo suite {}", self.name),
            _ => format!(
                "cargo test -p {} -p xtask {}",
                self.package,
                self.target_option()
            ),
        };
        match test {
            Some(test) => format!("{suite} -- --exact {test}"),
            None => suite,
        }
    }

    /// Returns the cargo option that selects this target within its package.
    fn target_option(&self) -> String {
        match self.kind.as_str() {
            "lib" => "--lib".to_owned(),
            kind => format!("--{kind}={}", self.name),
        }
    }
}

/// A compiled [`Suite`].
#[derive(Debug)]
pub struct Binary {
    /// The suite that was compiled.
    pub suite: Suite,
    path: PathBuf,
}

impl Binary {
    /// Returns a command that runs the tests.
    pub fn command(&self) -> Command {
        let mut command = cargo::command(&self.path);
        command.current_dir(&self.suite.folder);
        command
    }
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.package, self.name)
    }
}

/// Lists the workspace's suites.
///
/// # Errors
///
/// Fails if cargo cannot read the manifests.
pub fn list() -> Result<Vec<Suite>> {
    let metadata = cargo::metadata()?;
    let mut suites = Vec::new();
    for package in items(&metadata["packages"]) {
        for target in items(&package["targets"]).filter(|target| target["test"] == true) {
            suites.push(parse(package, target).context("unexpected output of cargo metadata")?);
        }
    }
    Ok(suites)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn parse(package: &Value, target: &Value) -> Option<Suite> {
    let (kind, name) = match target["kind"][0].as_str()? {
        kind @ ("bin" | "test" | "example" | "bench") => (kind, target["name"].as_str()?),
        _ => ("lib", "lib"),
    };
    Some(Suite {
        package: package["name"].as_str()?.to_owned(),
        name: name.to_owned(),
        source: Path::new(target["src_path"].as_str()?)
            .canonicalize()
            .ok()?,
        kind: kind.to_owned(),
        folder: Path::new(package["manifest_path"].as_str()?)
            .parent()?
            .to_owned(),
    })
}

/// Builds `suites`, and as little else as cargo allows.
///
/// # Errors
///
/// Fails if the build fails. Compiler diagnostics go to stderr.
pub fn build(suites: &[Suite], profile: Profile) -> Result<Vec<Binary>> {
    // `--lib` applies to every selected package, so libraries need a selection of their own.
    let (libraries, others): (Vec<_>, Vec<_>) = suites.iter().partition(|s| s.kind == "lib");
    let mut artifacts = Vec::new();
    for group in [others, libraries].iter().filter(|group| !group.is_empty()) {
        // xtask enables the same features of all dependencies as the whole workspace does. With
        // it in the selection, no dependency is built a second time.
        let mut args = BTreeSet::from(["--package=xtask".to_owned()]);
        for suite in group {
            args.insert(format!("--package={}", suite.package));
            args.insert(suite.target_option());
        }
        let mut test = profile.cargo(&["test", "--no-run"]);
        artifacts.extend(cargo::artifacts(test.args(args)).context("building the tests")?);
    }
    artifacts.retain(|artifact| artifact["profile"]["test"] == true);
    let binary = |suite: &Suite| {
        let artifact = artifacts.iter().find(|artifact| {
            let source = artifact["target"]["src_path"].as_str().map(Path::new);
            source.is_some_and(|source| source.canonicalize().is_ok_and(|s| s == suite.source))
        });
        let path = artifact.and_then(|artifact| artifact["executable"].as_str());
        let path = path.with_context(|| format!("cargo did not build {suite}"))?;
        Ok(Binary {
            suite: suite.clone(),
            path: path.into(),
        })
    };
    suites.iter().map(binary).collect()
}
