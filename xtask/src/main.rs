//! `cargo xtask`: the demo, the tests, and other project tasks.
//!
//! This binary contains the commands that newcomers need. Long-running checks and benchmarks are in
//! the `lab` binary, which is built on first use so that it does not delay the demo.

mod browser;
mod check_packages;
mod ci;
mod crash;
mod demo;
#[cfg(target_os = "linux")]
mod deployments;
mod failover;
mod ledger;
mod memory_limits;
mod offline_list;
mod package;
mod play;
mod redis_clients;
mod semver;
mod soak;
mod status_page;
mod test;
mod upgrade;

use std::ffi::OsString;
use std::process::{ExitCode, Stdio};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use xtask::cargo::{Profile, build};

/// Development tasks for this project
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", after_help = LAB)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::Demo),
    Test(test::Test),
    Play(play::Play),
    StatusPage(status_page::StatusPage),
    OfflineList(offline_list::OfflineList),
    Crash(crash::Crash),
    Failover(failover::Failover),
    Upgrade(upgrade::Upgrade),
    Memory(memory_limits::MemoryLimits),
    #[cfg(target_os = "linux")]
    Deployments(deployments::Deployments),
    Soak(soak::Soak),
    RedisClients(redis_clients::RedisClients),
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
    Lab(Vec<OsString>),
}

const LAB: &str = "\
Long-running checks and benchmarks, built on first use (see `cargo xtask lab --help`):
  sim, faults, sabotage, exhaust, laws, mutants, conformance, no-std, experiment, bench";

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Demo(demo) => demo.run(),
        Command::Test(test) => test.run(),
        Command::Play(play) => play.run(),
        Command::StatusPage(page) => page.run(),
        Command::OfflineList(list) => list.run(),
        Command::Crash(crash) => crash.run(),
        Command::Failover(failover) => failover.run(),
        Command::Upgrade(upgrade) => upgrade.run(),
        Command::Memory(memory) => memory.run(),
        #[cfg(target_os = "linux")]
        Command::Deployments(deployments) => deployments.run(),
        Command::Soak(soak) => soak.run(),
        Command::RedisClients(clients) => clients.run(),
        Command::Certs { mut args } => {
            args.insert(0, "certs".into());
            return run("dd-node", Profile::current(), &args).unwrap_or_else(failed);
        }
        Command::Package(package) => package.run(),
        Command::CheckPackages(check) => check.run(),
        Command::Semver(semver) => semver.run(),
        Command::Ci(ci) => ci.run(),
        Command::Lab(args) => return lab(args).unwrap_or_else(failed),
    };
    result.map_or_else(failed, |()| ExitCode::SUCCESS)
}

/// Forwards `args` to the `lab` binary, which reports unknown subcommands itself.
fn lab(mut args: Vec<OsString>) -> Result<ExitCode> {
    if args.first().is_some_and(|first| first == "lab") {
        args.remove(0);
    }
    let profile = match args.first().is_some_and(|first| first == "sabotage") {
        true => Profile::Rules,
        false => Profile::Release,
    };
    run("lab", profile, &args)
}

/// Builds and runs the workspace binary `program`, and returns its exit code.
fn run(program: &str, profile: Profile, args: &[OsString]) -> Result<ExitCode> {
    let path = build(program, profile)?;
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
