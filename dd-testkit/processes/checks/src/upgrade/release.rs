//! Builds the programs of an earlier commit.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use dd_processes::cargo::{self, Profile, root};

const DD_NODE: (&str, &str) = ("--bin", "dd-node");
const WEB_SERVICE: (&str, &str) = ("--example", "web_service");

/// Returns the `dd-node` of `revision`, which is built once and then kept in `target/upgrade`.
pub(super) fn dd_node(revision: &str, profile: Profile) -> Result<PathBuf> {
    let [node] = programs(revision, profile, [DD_NODE])?;
    Ok(node)
}

/// Returns the `service` example of `revision`. The same build yields its other programs.
pub(super) fn service(revision: &str, profile: Profile) -> Result<PathBuf> {
    let targets = [DD_NODE, WEB_SERVICE, ("--example", "service")];
    let [.., service] = programs(revision, profile, targets)?;
    Ok(service)
}

/// Returns the `web_service` example of `revision`. The same build yields its [`dd_node`].
pub(super) fn web_service(revision: &str, profile: Profile) -> Result<PathBuf> {
    let [_, web_service] = programs(revision, profile, [DD_NODE, WEB_SERVICE])?;
    Ok(web_service)
}

/// Returns the `process-checks` program of `revision`, which can run a node for documents.
pub(super) fn process_checks(revision: &str, profile: Profile) -> Result<PathBuf> {
    let [checks] = programs(revision, profile, [("--bin", "process-checks")])?;
    Ok(checks)
}

/// Returns the path of each of `targets`, which are Cargo's option for its kind, and its name.
fn programs<const N: usize>(
    revision: &str,
    profile: Profile,
    targets: [(&str, &str); N],
) -> Result<[PathBuf; N]> {
    let commit = format!("{revision}^{{commit}}");
    let commit = output(Command::new("git").args(["rev-parse", "--verify", &commit]));
    let commit = commit.with_context(|| format!("finding {revision} in the Git history"))?;
    let cache = root().join("target/upgrade");
    let cached = |name| cache.join(format!("{name}-{commit}-{profile:?}").to_lowercase());
    let programs = targets.map(|(_, name)| cached(name));
    if programs.iter().all(|program| program.exists()) {
        return Ok(programs);
    }

    eprintln!("Building the programs of {revision}.");
    fs::create_dir_all(&cache).context("creating the cache directory")?;
    let source = tempfile::tempdir_in(&cache).context("creating a build directory")?;
    let (source, archive) = (source.path(), source.path().join("source.tar"));
    output(
        Command::new("git")
            .args(["archive", &commit, "--output"])
            .arg(&archive),
    )?;
    // `-m` dates the files now. Otherwise cargo could take the crates of another commit as fresh.
    output(
        Command::new("tar")
            .arg("-xmf")
            .arg(&archive)
            .arg("-C")
            .arg(source),
    )?;
    let mut build = profile.cargo(&["build", "--quiet", "--locked"]);
    build.args(targets.iter().flat_map(|(kind, name)| [kind, name]));
    // Every release has this binary in `dd-extension`, but not all have the `dd-node` package.
    build.args([
        "--workspace",
        "--exclude=dd-node",
        "--features=dd-extension/node",
    ]);
    build.current_dir(source).env("CARGO_INCREMENTAL", "0");
    // Share the compiled dependencies, but not the directory that holds the current `dd-node`.
    let metadata = cargo::metadata()?;
    let shared = metadata["build_directory"].as_str();
    build.env(
        "CARGO_BUILD_BUILD_DIR",
        shared.context("cargo reported no build directory")?,
    );
    build.env("CARGO_TARGET_DIR", source.join("target"));
    // Cargo keeps a workspace's crates apart by their wrapper, not by the workspace's path. This
    // wrapper does nothing, except to keep the old crates from replacing the current ones.
    build.env(cargo::WRAPPER, "env");
    let built = cargo::artifacts(&mut build).with_context(|| format!("building {revision}"))?;
    for (_, name) in targets {
        let artifact = built.iter().rev().find(|it| it["target"]["name"] == name);
        let path = artifact.and_then(|it| it["executable"].as_str());
        let path = path.with_context(|| format!("cargo did not report the path of {name}"))?;
        fs::rename(path, cached(name)).with_context(|| format!("moving {name} to the cache"))?;
    }
    Ok(programs)
}

/// Runs `command` in the workspace root, and returns its output.
fn output(command: &mut Command) -> Result<String> {
    let output = command
        .current_dir(root())
        .stderr(Stdio::inherit())
        .output();
    let output = output.with_context(|| format!("starting {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
