//! `cargo xtask semver`: compares the public API with an earlier commit.
//!
//! `cargo-semver-checks` does not follow re-exports from other crates, so it sees almost nothing in
//! `dd-extension`. We therefore check the inner crates too, where those items are defined. For the
//! same reason, an item that moves to another crate is reported as missing even if its old path
//! still works. Items that became hidden are only warnings: see the workspace's `Cargo.toml`.

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::cargo::{cargo, root};

/// The last commit that existing programs were written against.
const BASELINE: &str = "8c66413a";

/// Published crates to skip, because they do not exist in the baseline.
const SKIPPED: &[&str] = &["dd-doc-macros", "dd-gossip-types", "dd-membership"];

/// Check that the public API is compatible with an earlier commit, using cargo-semver-checks
#[derive(Debug, Args)]
pub(crate) struct Semver {
    /// The Git revision to compare with
    #[arg(long, value_name = "REVISION", default_value = BASELINE)]
    baseline: String,
}

impl Semver {
    pub(crate) fn run(&self) -> Result<()> {
        let version = cargo().args(["semver-checks", "--version"]).output();
        ensure!(
            version.is_ok_and(|output| output.status.success()),
            "cargo-semver-checks is missing: run `cargo install --locked cargo-semver-checks`"
        );
        let status = cargo()
            .current_dir(root())
            .args(["semver-checks", "--workspace", "--all-features"])
            .args(SKIPPED.iter().flat_map(|name| ["--exclude", name]))
            .args(["--baseline-rev", &self.baseline])
            // Allow additions and nothing else, whatever the version numbers are.
            .args(["--release-type", "minor"])
            .status()
            .context("running cargo-semver-checks")?;
        ensure!(status.success(), "cargo-semver-checks failed: {status}");
        Ok(())
    }
}
