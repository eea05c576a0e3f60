//! Helpers for invoking cargo from a program that was itself started by cargo.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// Returns a cargo [`command`].
pub fn cargo() -> Command {
    command(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Returns a command without the package variables that cargo set for this process.
///
/// The build scripts of dependencies can read them. If they were inherited, alternating between
/// manual builds and xtask would rebuild everything that depends on such a crate.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Returns the workspace root directory.
pub fn root() -> &'static Path {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here)
}

/// The build configuration of a workspace binary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// The configuration that the tests use, so that their artifacts are reused.
    Tests,
    /// Like `Tests`, but `DD_LEFT_OUT` can disable a rule. Only the workspace's own crates differ.
    Rules,
    /// An optimized build without LTO, which takes a third less time than `Release`.
    Optimized,
    /// An optimized build with debug assertions and overflow checks. Don't measure with it.
    Checked,
    /// The build of `dd-node` that users get, with LTO.
    Release,
    /// An optimized, statically linked build that runs on any Linux distribution.
    Static,
}

/// The variable through which [`Profile::Rules`] passes `--cfg dd_rules` to the compiler.
pub const WRAPPER: &str = "RUSTC_WORKSPACE_WRAPPER";

/// The target triple for static builds.
pub const STATIC_TARGET: &str = "x86_64-unknown-linux-musl";

impl Profile {
    /// Returns the profile that matches the running binary.
    pub fn current() -> Self {
        if cfg!(debug_assertions) {
            Self::Tests
        } else {
            Self::Release
        }
    }

    /// Returns a cargo command with `args` that builds the workspace with this profile.
    pub fn cargo(self, args: &[&str]) -> Command {
        let mut cargo = cargo();
        cargo.current_dir(root()).args(args);
        match self {
            Self::Tests => &mut cargo,
            // The environment already selects such a build, which we can reuse.
            Self::Rules if cfg!(dd_rules) && std::env::var_os(WRAPPER).is_some() => &mut cargo,
            Self::Rules => cargo.env(WRAPPER, root().join(".cargo/rustc-with-rules")),
            Self::Optimized => cargo.arg("--profile=optimized"),
            Self::Checked => cargo.arg("--profile=checked"),
            Self::Release => cargo.arg("--release"),
            Self::Static => cargo.args(["--release", "--target", STATIC_TARGET]),
        };
        cargo
    }
}

/// Builds the workspace binary `program` and returns its path.
///
/// # Errors
///
/// Fails if cargo cannot be run, the build fails, or cargo reports no executable. Compiler
/// diagnostics go to stderr.
pub fn build(program: &str, profile: Profile) -> Result<PathBuf> {
    build_with(program, profile, &[])
}

/// Like [`build`], with `features` that the workspace does not enable, such as `dd-store/lock-spans`.
///
/// # Errors
///
/// See [`build`].
pub fn build_with(program: &str, profile: Profile, features: &[&str]) -> Result<PathBuf> {
    eprintln!("Building {program}.");
    let selection: &[&str] = match program {
        // Their manifests explain why these are declared as examples.
        "lab" | "experiments" => &["--example"],
        "workers" | "service" | "web_service" | "carts" | "over_mqtt" => &["--example"],
        // `dd-extension` has a binary of the same name.
        "dd-node" => &["--workspace", "--exclude=dd-extension", "--bin"],
        _ => &["--bin"],
    };
    let built = artifacts(
        profile
            .cargo(&["build", "--quiet"])
            .args(features.iter().map(|it| format!("--features={it}")))
            .args(selection)
            .arg(program),
    );
    let built = built.with_context(|| format!("building {program}"))?;
    let path = built.iter().rev().find_map(|artifact| {
        let is_it = artifact["target"]["name"] == program && artifact["profile"]["test"] == false;
        is_it.then_some(PathBuf::from(artifact["executable"].as_str()?))
    });
    path.with_context(|| format!("cargo did not report the path of {program}"))
}

/// Runs the cargo command `build`, and returns cargo's description of each executable.
///
/// # Errors
///
/// Fails if cargo cannot be run or the build fails. Compiler diagnostics go to stderr.
pub fn artifacts(build: &mut Command) -> Result<Vec<Value>> {
    let output = build
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(Stdio::inherit())
        .output()
        .context("running cargo")?;
    ensure!(output.status.success(), "cargo failed: {}", output.status);
    let messages = String::from_utf8_lossy(&output.stdout);
    let messages = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(messages
        .filter(|message| message["executable"].is_string())
        .collect())
}

/// Returns the output of `cargo metadata` for the workspace members, without their dependencies.
///
/// # Errors
///
/// Fails if cargo cannot be run or a manifest is invalid.
pub fn metadata() -> Result<Value> {
    let json = stdout(&["metadata", "--no-deps", "--format-version", "1"])?;
    serde_json::from_str(&json).context("parsing the output of cargo metadata")
}

/// Runs cargo with `args` in the workspace root, and returns its standard output.
///
/// # Errors
///
/// Fails if cargo cannot be run or reports an error, which goes to stderr.
fn stdout(args: &[&str]) -> Result<String> {
    let output = cargo()
        .current_dir(root())
        .args(args)
        .stderr(Stdio::inherit())
        .output()
        .context("running cargo")?;
    ensure!(output.status.success(), "cargo {} failed", args.join(" "));
    String::from_utf8(output.stdout).context("reading the output of cargo")
}

/// Installs `target` with rustup if necessary, and returns whether it is available.
pub fn has_target(target: &str) -> bool {
    let rustup = Command::new("rustup")
        .args(["target", "add", target])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    rustup.is_ok_and(|status| status.success())
}

/// Returns whether `program --version` succeeds.
pub fn is_installed(program: &str) -> bool {
    let version = Command::new(program).arg("--version").output();
    version.is_ok_and(|output| output.status.success())
}
