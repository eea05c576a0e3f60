//! `cargo xtask check-packages`: type-checks a service against the packaged crates.
//!
//! This finds files and dependencies that a package is missing. The service is in a temporary
//! workspace that replaces crates.io with the unpacked `.crate` files. That workspace has our lock
//! file, profile, dependency features and target directory, so third-party crates that were already
//! checked or linted are not compiled again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{copy, create_dir_all, read_to_string, write};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use xtask::cargo::{self, FEATURES, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SERVICE: &str = include_str!("service.rs");

/// Package all crates, and type-check a service that depends on the packages
#[derive(Debug, Args)]
pub(crate) struct CheckPackages {}

impl CheckPackages {
    pub(crate) fn run(&self) -> Result<()> {
        let metadata = cargo::metadata()?;
        let target = metadata["target_directory"].as_str();
        let target = Path::new(target.context("cargo reported no target directory")?);
        let packages = metadata["packages"].as_array();
        let published: Vec<_> = packages
            .context("cargo reported no packages")?
            .iter()
            .filter(|package| package["publish"].is_null())
            .filter_map(|package| package["name"].as_str())
            .collect();

        run(cargo::cargo()
            .args(["package", "--workspace", "--quiet", "--offline"])
            .args(["--no-verify", "--allow-dirty"]))?;
        let workspace = tempfile::tempdir().context("creating a directory for the service")?;
        for name in &published {
            // Packaged files have a fixed date. Without `-m`, cargo would reuse a previous check.
            run(Command::new("tar")
                .arg("-xzmf")
                .arg(target.join(format!("package/{name}-{VERSION}.crate")))
                .arg("-C")
                .arg(workspace.path()))?;
        }
        write_workspace(workspace.path(), &published).context("writing the service")?;
        run(cargo::cargo()
            .env("CARGO_INCREMENTAL", "0")
            .args(["check", "--offline", "--workspace", "--bin", "service"])
            .arg("--manifest-path")
            .arg(workspace.path().join("Cargo.toml"))
            .arg("--target-dir")
            .arg(target))
    }
}

/// Writes a workspace with two members: the service, and an empty crate that is never compiled and
/// only enables features of third-party crates.
fn write_workspace(directory: &Path, published: &[&str]) -> Result<()> {
    let patches: String = published
        .iter()
        .map(|name| format!("{name}.path = '{name}-{VERSION}'\n"))
        .collect();
    let profile = dev_profile(published)?;
    let service = format!(
        "[package]
        name = 'service'
        edition = '2024'
        [dependencies]
        dd-extension = {{ version = '{VERSION}', features = ['node'] }}
        dd-testkit = '{VERSION}'
        tokio = {{ version = '1', default-features = false, features = ['macros', 'rt'] }}
        [workspace]
        members = ['features']
        [patch.crates-io]
        {patches}{profile}"
    );
    let dependencies = third_party_dependencies()?;
    let features = format!(
        "[package]
        name = 'features'
        edition = '2024'
        [dependencies]
        {dependencies}"
    );
    create_dir_all(directory.join("src"))?;
    create_dir_all(directory.join("features/src"))?;
    write(directory.join("Cargo.toml"), service)?;
    write(directory.join("src/main.rs"), SERVICE)?;
    write(directory.join("features/Cargo.toml"), features)?;
    write(directory.join("features/src/lib.rs"), "")?;
    copy(root().join("Cargo.lock"), directory.join("Cargo.lock"))?;
    Ok(())
}

/// Returns the `dev` profile's tables from our manifest, except those for unpublished crates.
fn dev_profile(published: &[&str]) -> Result<String> {
    let manifest = read_to_string(root().join("Cargo.toml"))?;
    let is_unpublished = |table: &str| {
        let header = table.split(']').next().unwrap_or(table);
        let name = header.rsplit('.').next().unwrap_or(header);
        name.starts_with("dd-") && !published.contains(&name)
    };
    Ok(manifest
        .split("\n[")
        .filter(|table| table.starts_with("profile.dev") && !is_unpublished(table))
        .map(|table| format!("[{table}\n"))
        .collect())
}

/// Returns a manifest line for each third-party crate that our workspace links, with the features
/// that the workspace enables.
fn third_party_dependencies() -> Result<String> {
    let tree = ["tree", "--workspace", "--offline", "--prefix", "none"];
    let edges = ["--edges", "normal,dev,no-proc-macro"];
    let format = ["--target", "host-tuple", "--format", "{p}|{f}|"];
    let tree = cargo::stdout(&[&tree[..], &edges, &format, &FEATURES].concat())?;
    let mut crates: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for line in tree.lines() {
        // Skip workspace crates, for which `cargo tree` prints a path after the name and version.
        if let [package, features, _] = line.split('|').collect::<Vec<_>>()[..]
            && let [name, version] = package.split(' ').collect::<Vec<_>>()[..]
        {
            let version = version.trim_start_matches('v');
            // Cargo warns about build metadata in a version requirement.
            let version = version.split('+').next().unwrap_or(version);
            let features = features.split(',').filter(|feature| !feature.is_empty());
            crates.entry((name, version)).or_default().extend(features);
        }
    }
    Ok(crates
        .into_iter()
        .enumerate()
        .map(|(index, ((name, version), features))| {
            let features = Vec::from_iter(features);
            format!(
                "crate{index} = {{ package = '{name}', version = '={version}', \
                 default-features = false, features = {features:?} }}\n"
            )
        })
        .collect())
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.current_dir(root()).status();
    let status = status.with_context(|| format!("starting {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}
