//! `cargo xtask check-packages`: uses the packaged crates as a new project would.
//!
//! The project is a temporary workspace that replaces our crates on crates.io with the unpacked
//! `.crate` files. It has no lock file, so it gets the newest versions of all dependencies. This
//! finds files and dependencies that a package is missing, and the errors, warnings and changes
//! in behaviour that a dependency's update causes.

use std::fs::{create_dir_all, write};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_processes::cargo::{self, root};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const SERVICE: &str = include_str!("service.rs");
const OWN_TLS: &str = include_str!("own_tls.rs");

/// Package all crates, and run a new project that depends on the packages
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
        let in_project = |args: &[&str]| {
            run(cargo::cargo()
                .env_remove(cargo::WRAPPER)
                // Cargo exempts the crates from a registry, but not our unpacked packages.
                .env("RUSTFLAGS", "--deny warnings")
                .args(args)
                .arg("--manifest-path")
                .arg(workspace.path().join("Cargo.toml"))
                .arg("--target-dir")
                .arg(target.join("check-packages")))
        };
        in_project(&["run", "--bin", "service"])?;
        // `--workspace` gives rustls the features that our crates enable.
        in_project(&["test", "--workspace", "--test", "own_tls"])
    }
}

/// Writes a workspace with two members: the service, and a test of an application's own TLS.
fn write_workspace(directory: &Path, published: &[&str]) -> Result<()> {
    let patches: String = published
        .iter()
        .map(|name| format!("{name}.path = '{name}-{VERSION}'\n"))
        .collect();
    let service = format!(
        "[package]
        name = 'service'
        edition = '2024'
        [dependencies]
        dd-extension = {{ version = '{VERSION}', features = ['documents', 'node', 'tower'] }}
        dd-testkit = '{VERSION}'
        tokio = {{ version = '1', default-features = false, features = ['macros', 'rt'] }}
        [workspace]
        members = ['own-tls']
        [profile.dev]
        debug = false
        incremental = false
        [patch.crates-io]
        {patches}"
    );
    let own_tls = "[package]
        name = 'own-tls'
        edition = '2024'
        [dependencies]
        rustls = '0.23'";
    create_dir_all(directory.join("src"))?;
    create_dir_all(directory.join("own-tls/tests"))?;
    write(directory.join("Cargo.toml"), service)?;
    write(directory.join("src/main.rs"), SERVICE)?;
    write(directory.join("own-tls/Cargo.toml"), own_tls)?;
    write(directory.join("own-tls/tests/own_tls.rs"), OWN_TLS)?;
    Ok(())
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.current_dir(root()).status();
    let status = status.with_context(|| format!("starting {command:?}"))?;
    ensure!(status.success(), "{command:?} failed: {status}");
    Ok(())
}
