//! `cargo xtask`: the demo, the tests, and other project tasks.
//!
//! This binary has the demo, the test runner, packaging and CI. It forwards the other commands to
//! the programs in [`tools`], which are built on first use so that they do not delay the demo.

mod check_packages;
mod ci;
mod demo;
mod fuzz;
mod package;
mod play;
mod semver;
mod soak;
mod test;
mod tools;

use std::ffi::OsString;
use std::process::{ExitCode, Stdio};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use dd_processes::cargo::{Profile, build_with};

/// Development tasks for this project
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", after_help = tools::help())]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::Demo),
    Test(test::Test),
    Play(play::Play),
    Soak(soak::Soak),
    Fuzz(fuzz::Fuzz),
    /// Create certificates. Runs `dd-node certs` without requiring `dd-node` to be installed
    #[command(disable_help_flag = true)]
    Certs {
        /// Arguments for `dd-node certs`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    Package(package::Package),
    CheckPackages(check_packages::CheckPackages),
    Semver(semver::Semver),
    Ci(ci::Ci),
    #[command(external_subcommand)]
    Other(Vec<OsString>),
}

fn main() -> ExitCode {
    if let Some(result) = fuzz::wrap_rustc() {
        return result.unwrap_or_else(failed);
    }
    let result = match Args::parse().command {
        Command::Demo(demo) => demo.run(),
        Command::Test(test) => test.run(),
        Command::Play(play) => play.run(),
        Command::Soak(soak) => soak.run(),
        Command::Fuzz(fuzz) => fuzz.run(),
        Command::Certs { mut args } => {
            args.insert(0, "certs".into());
            return run("dd-node", Profile::current(), &args).unwrap_or_else(failed);
        }
        Command::Package(package) => package.run(),
        Command::CheckPackages(check) => check.run(),
        Command::Semver(semver) => semver.run(),
        Command::Ci(ci) => ci.run(),
        Command::Other(args) => return forward(args).unwrap_or_else(failed),
    };
    result.map_or_else(failed, |()| ExitCode::SUCCESS)
}

/// Runs the command `args` in the program that implements it.
fn forward(mut args: Vec<OsString>) -> Result<ExitCode> {
    // `cargo xtask lab sim` is the same as `cargo xtask sim`.
    if args.first().is_some_and(|first| first == "lab") {
        args.remove(0);
    }
    let command = args
        .first()
        .map_or("--help".into(), |first| first.to_string_lossy());
    if ["--help", "-h", "help"].contains(&&*command) {
        println!("{}", tools::help());
        return Ok(ExitCode::SUCCESS);
    }
    let (program, profile) = tools::find(&command)?;
    run(program, profile, &args)
}

/// Builds and runs the workspace binary `program`, and returns its exit code.
fn run(program: &str, profile: Profile, args: &[OsString]) -> Result<ExitCode> {
    let path = build_with(program, profile, tools::features(args))?;
    let status = std::process::Command::new(path)
        .args(args)
        .stdin(Stdio::inherit())
        .status()
        .with_context(|| format!("starting {program}"))?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

fn failed(error: anyhow::Error) -> ExitCode {
    eprintln!("error: {error:#}");
    ExitCode::FAILURE
}
