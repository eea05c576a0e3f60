//! `cargo xtask`: everything about the project that is more than a test.
//!
//! The commands for newcomers are here. Long checks and measurements are in the program `lab`, which is built at its
//! first use: so the demo does not wait for it.

mod browser;
mod ci;
mod crash;
mod demo;
mod offline_list;
mod package;
mod play;
mod redis_clients;
mod situations;
mod status_page;

use std::ffi::OsString;
use std::process::{ExitCode, Stdio};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use xtask::cargo::{Profile, build};

/// Project commands.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask", after_help = LAB)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Demo(demo::Demo),
    Play(play::Play),
    StatusPage(status_page::StatusPage),
    OfflineList(offline_list::OfflineList),
    Situations(situations::Situations),
    Crash(crash::Crash),
    RedisClients(redis_clients::RedisClients),
    /// Make certificates: the same as `dd-node certs`, for whoever has a clone and no `dd-node`
    #[command(disable_help_flag = true)]
    Certs {
        /// The arguments of `dd-node certs`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    Package(package::Package),
    Ci(ci::Ci),
    #[command(external_subcommand)]
    Lab(Vec<OsString>),
}

const LAB: &str = "\
Long checks and measurements, built for speed at their first use (`cargo xtask lab --help` has them all):
  sim, faults, sabotage, exhaust, laws, mutants, conformance, no-std, experiment, bench";

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Demo(demo) => demo.run(),
        Command::Play(play) => play.run(),
        Command::StatusPage(page) => page.run(),
        Command::OfflineList(list) => list.run(),
        Command::Situations(situations) => situations.run(),
        Command::Crash(crash) => crash.run(),
        Command::RedisClients(clients) => clients.run(),
        Command::Certs { mut args } => {
            args.insert(0, "certs".into());
            return run("dd-node", Profile::of_this(), &args).unwrap_or_else(failed);
        }
        Command::Package(package) => package.run(),
        Command::Ci(ci) => ci.run(),
        Command::Lab(args) => return lab(args).unwrap_or_else(failed),
    };
    result.map_or_else(failed, |()| ExitCode::SUCCESS)
}

/// Runs the program `lab`, which says itself what it does not know.
fn lab(mut args: Vec<OsString>) -> Result<ExitCode> {
    if args.first().is_some_and(|first| first == "lab") {
        args.remove(0);
    }
    run("lab", Profile::Release, &args)
}

/// Runs a program of the workspace, and ends as it does.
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
