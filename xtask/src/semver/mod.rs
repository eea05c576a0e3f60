//! `cargo xtask semver`: compares the public API with an earlier commit.
//!
//! `cargo-semver-checks` does not follow re-exports from other crates. It would see almost nothing
//! in `dd-extension`, and report an item that moved to another crate as missing. We therefore run
//! rustdoc ourselves, and give the tool each public crate [merged](merge) with the others.

mod merge;
mod tested_paths;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::LAST_RELEASE;
use dd_processes::cargo::{WRAPPER, cargo, root};
use serde_json::Value;

/// The crates that applications depend on. The others have no stable API of their own.
const PUBLIC: [&str; 5] = [
    "crdt_core",
    "dd_gossip",
    "dd_transport_quic",
    "dd_extension",
    "dd_testkit",
];
/// The crate and name of a module that is public, but documented as internal.
const INTERNAL: (&str, &str) = ("crdt_core", "kernel");
/// The test in a public crate that imports the [paths that may be hidden](tested_paths).
const IMPORT_TEST: &str = "tests/it/public_paths.rs";
/// The optional features that add to the API. An older revision may lack some.
const FEATURES: [&str; 4] = ["documents", "redis", "status-page", "tower"];
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items \
                             --document-hidden-items --cap-lints=allow";

/// Check that the public API is compatible with an earlier commit, using cargo-semver-checks
#[derive(Debug, Args)]
pub(crate) struct Semver {
    /// The Git revision to compare with
    #[arg(long, value_name = "REVISION", default_value = LAST_RELEASE)]
    baseline: String,
}

impl Semver {
    pub(crate) fn run(&self) -> Result<()> {
        let version = cargo().args(["semver-checks", "--version"]).output();
        ensure!(
            version.is_ok_and(|output| output.status.success()),
            "cargo-semver-checks is missing: run `cargo install --locked cargo-semver-checks`"
        );
        let dir = root().join("target/semver");
        fs::create_dir_all(&dir).context("creating target/semver")?;
        let source = tempfile::tempdir_in(&dir).context("creating a directory for the baseline")?;
        export(&self.baseline, source.path())?;
        let baseline = document(source.path(), &dir)?;
        let current = document(root(), &dir)?;
        let mut failed = Vec::new();
        for name in PUBLIC {
            let baseline = merge::merge(name, &baseline)?;
            let mut current = merge::merge(name, &current)?;
            let test = root().join(name.replace('_', "-")).join(IMPORT_TEST);
            if test.exists() {
                let code = fs::read_to_string(&test)
                    .with_context(|| format!("reading {}", test.display()))?;
                tested_paths::allow_hiding(&mut current, name, &code)?;
            }
            let mut check = cargo();
            // Allow additions and nothing else, whatever the version numbers are.
            check.args(["semver-checks", "--release-type", "minor"]);
            for (side, json) in [("baseline", baseline), ("current", current)] {
                let path = dir.join(format!("{name}-{side}.json"));
                fs::write(&path, json.to_string())
                    .with_context(|| format!("writing {}", path.display()))?;
                check.arg(format!("--{side}-rustdoc")).arg(path);
            }
            eprintln!("Comparing {name} with {}.", self.baseline);
            let status = check.status().context("running cargo-semver-checks")?;
            if !status.success() {
                failed.push(name);
            }
        }
        ensure!(failed.is_empty(), "the check failed for {failed:?}");
        Ok(())
    }
}

/// Writes the files of `revision` to `dir`.
fn export(revision: &str, dir: &Path) -> Result<()> {
    let archive = dir.join("source.tar");
    let mut git = Command::new("git");
    git.current_dir(root());
    run(git.args(["archive", revision, "--output"]).arg(&archive))?;
    run(Command::new("tar").current_dir(dir).arg("-xf").arg(archive))
}

/// Returns rustdoc's JSON for each published library of the workspace at `source`, by crate name.
fn document(source: &Path, target: &Path) -> Result<BTreeMap<String, Value>> {
    let cargo = |args: &[&str]| {
        let mut command = cargo();
        command.current_dir(source).args(args).env_remove(WRAPPER);
        command.env("CARGO_TARGET_DIR", target);
        // JSON output is unstable, and this enables it on a stable toolchain.
        command.env("RUSTC_BOOTSTRAP", "1");
        command.env("RUSTDOCFLAGS", RUSTDOC_FLAGS);
        command
    };
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]).output();
    let metadata = metadata.context("running cargo metadata")?.stdout;
    let metadata: Value = serde_json::from_slice(&metadata).context("reading cargo metadata")?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let exists = |feature: &&str| {
        packages
            .clone()
            .any(|package| package["features"][feature].is_array())
    };
    let features: Vec<&str> = FEATURES.into_iter().filter(exists).collect();
    let names: Vec<&str> = packages
        .filter(|package| package["publish"].is_null())
        .filter_map(|package| package["name"].as_str())
        // This library only exists for its binary.
        .filter(|name| *name != "dd-node")
        .collect();
    let selection = || names.iter().flat_map(|name| ["--package", name]);
    // Both workspaces share the dependencies in `target`, but cargo can't tell their crates apart.
    run(cargo(&["clean", "--quiet"]).args(selection()))?;
    let doc = [
        "doc",
        "--quiet",
        "--no-deps",
        "--lib",
        "--features",
        &features.join(","),
    ];
    run(cargo(&doc).args(selection()))?;
    let read = |package: &&str| {
        let name = package.replace('-', "_");
        let path = target.join(format!("doc/{name}.json"));
        let json = fs::read(&path).with_context(|| format!("reading {}", path.display()))?;
        fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
        let mut json = serde_json::from_slice(&json)?;
        if name == INTERNAL.0 {
            remove_module(&mut json, INTERNAL.1)?;
        }
        Ok((name, json))
    };
    names.iter().map(read).collect()
}

/// Takes the module `name` out of the root of the crate that `json` documents. Its items are still
/// checked if they have another public path.
fn remove_module(json: &mut Value, name: &str) -> Result<()> {
    let items = format!("/index/{}/inner/module/items", json["root"]);
    let is_module = |id: &Value| json["index"][id.to_string()]["name"] == name;
    let ids = json.pointer(&items).and_then(Value::as_array);
    let position = ids.and_then(|ids| ids.iter().position(is_module));
    let ids = json.pointer_mut(&items).and_then(Value::as_array_mut);
    let found = ids.zip(position);
    let (ids, position) = found.with_context(|| format!("there is no module {name}"))?;
    ids.remove(position);
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status();
    let status = status.with_context(|| format!("starting {command:?}"))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}
