//! Detects a disabled rule with the test that its entry names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use dd_processes::cargo::{Profile, root};
use xtask::suites::{self, Binary, Suite};

use super::mutants::{FoundBy, Mutant};
use super::{LEFT_OUT, run};

/// The compiled suites that contain the named tests.
pub(super) struct NamedTests {
    suite_of: BTreeMap<FoundBy, Suite>,
    binaries: Vec<Binary>,
}

impl NamedTests {
    pub(super) fn build(mutants: &[&Mutant]) -> Result<Self> {
        let suite_of = locate(mutants)?;
        let needed = BTreeSet::from_iter(suite_of.values().cloned());
        let binaries = suites::build(&Vec::from_iter(needed), Profile::Rules)?;
        Ok(Self { suite_of, binaries })
    }

    /// Runs the test of `mutant` without its rule. Returns the test's path if it fails.
    pub(super) fn detect(&self, mutant: &Mutant) -> Result<String> {
        let (_, name) = mutant.found_by.test().context("no test is named")?;
        let suite = self.suite_of.get(&mutant.found_by);
        let binary = self.binaries.iter().find(|b| Some(&b.suite) == suite);
        let binary = binary.context("the test was not built")?;
        let (_, listed) = run(binary.command().args(["--list", name]))?;
        let paths = listed
            .lines()
            .filter_map(|line| line.strip_suffix(": test"));
        let paths = paths.filter(|path| path.rsplit("::").next() == Some(name));
        let [path] = paths.collect::<Vec<_>>()[..] else {
            bail!("{} does not have exactly one test {name}", binary.suite);
        };
        let mut test = binary.command();
        let (passed, _) = run(test.args(["--exact", path]).env(LEFT_OUT, mutant.name))?;
        ensure!(!passed, "the test {path} passes");
        Ok(path.to_owned())
    }
}

/// Finds the suite of each test that `mutants` name.
pub(super) fn locate(mutants: &[&Mutant]) -> Result<BTreeMap<FoundBy, Suite>> {
    let suites = suites::list()?;
    let mut files_of = BTreeMap::new();
    let mut located = BTreeMap::new();
    for mutant in mutants {
        let Some((folder, name)) = mutant.found_by.test() else {
            continue;
        };
        if !files_of.contains_key(&folder) {
            files_of.insert(
                folder.clone(),
                sources(&root().canonicalize()?.join(&folder))?,
            );
        }
        let header = format!("fn {name}()");
        let file = files_of[&folder]
            .iter()
            .find(|(_, code)| code.contains(&header));
        let (file, _) = file.with_context(|| format!("there is no test {name} in {folder}"))?;
        // A suite's files are in the directory of its root file, or below it.
        let closeness = |suite: &Suite| {
            let folder = suite.source.parent().filter(|of| file.starts_with(of))?;
            Some((folder.components().count(), suite.source == *file))
        };
        let candidates = suites.iter().filter(|suite| closeness(suite).is_some());
        let suite = candidates.max_by_key(|suite| closeness(suite));
        let suite = suite.with_context(|| format!("{} is in no suite", file.display()))?;
        located.insert(mutant.found_by, suite.clone());
    }
    Ok(located)
}

/// Reads all Rust files in and below `folder`.
pub(super) fn sources(folder: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(sources(&path)?);
        } else if path.extension() == Some("rs".as_ref()) {
            let code = fs::read_to_string(&path)?;
            files.push((path, code));
        }
    }
    Ok(files)
}
