//! `cargo xtask conformance`: runs a file of short histories with every replication method.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use dd_testkit::vectors::{self, Report};

/// Run a file of conformance cases with full-state merges, with deltas only, and through the store
#[derive(Debug, Args)]
pub(crate) struct Conformance {
    /// File with one JSON case per line; see dd-testkit/src/vectors/mod.rs for the format
    file: PathBuf,
}

impl Conformance {
    pub(crate) fn run(&self) -> Result<()> {
        let name = self.file.display();
        let file = File::open(&self.file).with_context(|| format!("opening {name}"))?;
        let report =
            vectors::run_file(BufReader::new(file)).with_context(|| format!("in {name}"))?;
        print!("{report}");
        ensure!(
            report != Report::default(),
            "{name}: the file contains no cases; see dd-testkit/src/vectors/mod.rs for the format"
        );
        let passed: usize = report.passed.values().sum();
        println!("{passed} passed, {} failed", report.failed.len());
        if report.is_good() {
            Ok(())
        } else {
            bail!("{name}: some cases failed, or none was run")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::Conformance;

    #[test]
    fn file_without_cases_fails() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let run = |file: &tempfile::NamedTempFile| {
            let file = file.path().to_owned();
            let result = Conformance { file }.run();
            result.map_err(|error| format!("{error:#}"))
        };
        assert!(
            run(&file)
                .unwrap_err()
                .contains("the file contains no cases")
        );
        writeln!(file, "\n{{}}").unwrap();
        assert!(
            run(&file)
                .unwrap_err()
                .contains("line 2 is not a valid case")
        );
        let case = r#"{"id":"x","type":"pn_counter","replicas":["A"],"steps":[{"at":"A","do":"reset"}],"expect":{"A":0}}"#;
        std::fs::write(file.path(), format!("\u{feff}{case}\r\n")).unwrap();
        assert_eq!(run(&file), Ok(()));
    }
}
