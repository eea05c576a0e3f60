//! The file that records which seed last detected each mutant.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use dd_processes::cargo::root;

use super::mutants::{MUTANTS, Mutant};

const HEADER: &str = "\
# The seed or history that last detected each rule. Written by `cargo xtask sabotage --record`.
";

/// The detecting case of each mutant, keyed by rule and check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detections(BTreeMap<String, String>);

impl Detections {
    /// Reads the file, without the entries of mutants that no longer exist.
    pub(super) fn load() -> Result<Self> {
        let text = fs::read_to_string(path()).context("reading the recorded seeds")?;
        let entries = text.lines().filter_map(|line| line.split_once(": "));
        let entries = entries.filter(|(of, _)| MUTANTS.iter().any(|mutant| key(mutant) == *of));
        let entries = entries.map(|(of, case)| (of.to_owned(), case.to_owned()));
        Ok(Self(entries.collect()))
    }

    pub(super) fn get(&self, mutant: &Mutant) -> Option<&str> {
        self.0.get(&key(mutant)).map(String::as_str)
    }

    /// Records that `case` detected `mutant`. A named test needs no record.
    pub(super) fn set(&mut self, mutant: &Mutant, case: String) {
        if mutant.found_by.test().is_none() {
            self.0.insert(key(mutant), case);
        }
    }

    pub(super) fn save(&self) -> Result<()> {
        let lines = self.0.iter().map(|(of, case)| format!("{of}: {case}\n"));
        let text = HEADER.to_owned() + &lines.collect::<String>();
        fs::write(path(), text).context("writing the recorded seeds")
    }
}

fn key(mutant: &Mutant) -> String {
    format!("{}, {}", mutant.name, mutant.found_by)
}

fn path() -> PathBuf {
    root().join("xtask/lab/src/sabotage/detections.txt")
}
