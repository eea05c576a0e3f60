//! The `dd-node` binary: runs a store node, controlled by commands on standard input.
//!
//! Each command gets a one-line response that starts with `ok` or `error`. Watched keys also print
//! lines that start with `change`. The `help` command lists all commands.
//!
//! At startup, each enabled server prints its address once, on a line that starts with `page`
//! (status page), `metrics`, `changes` (change feed), `redis` or `enrolment`.
//!
//! This library has no stable API of its own. To embed a node, use `dd-extension`.

mod cli;
mod config;
mod console;
#[cfg(unix)]
mod control;
mod daemon;
mod dates;
mod error;
mod node;
mod process;
mod subcommands;

use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches};

use cli::{Cli, SHORT_HELP};
use config::options_file::OptionsFile;
use config::sources;
#[cfg(unix)]
use control::client::{EXIT_UNREACHABLE, Unreachable};
use error::Failure;
use process::{allocator, huge_pages, logs, output, standard_error};

/// Runs `dd-node` with the command-line arguments of this process.
pub fn main() -> ExitCode {
    let status = run_program();
    // Flush after the runtime has ended, because dropping its tasks can log too.
    standard_error::flush();
    status
}

#[tokio::main(flavor = "current_thread")]
async fn run_program() -> ExitCode {
    let huge_pages = huge_pages::disable();
    allocator::configure();
    // Parsing a node's options can already warn.
    let queued = standard_error::start_queue();
    let mut command = Cli::command();
    let arguments: Vec<_> = std::env::args_os().collect();
    if arguments.iter().any(|argument| argument == "-h") {
        command = command.override_help(SHORT_HELP);
    }
    let (cli, matches) = sources::matches(&command, &arguments, std::env::vars_os())
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)))
        .unwrap_or_else(|error| {
            standard_error::flush();
            error.exit()
        });
    if cli.subcommand.is_some() {
        standard_error::bypass_queue();
    }
    logs::start(cli.args.log_format);
    if let (Err(error), None) = (huge_pages, &cli.subcommand) {
        tracing::warn!(
            %error,
            "failed to disable transparent huge pages, so this node may use more memory: allow \
             its process to call prctl(PR_SET_THP_DISABLE), or give it more memory"
        );
    }
    let result = match queued.and_then(|()| output::start()) {
        Ok(()) => run(cli, &matches).await,
        Err(error) => Err(error.into()),
    };
    output::finish().await;
    match result {
        Ok(status) => status,
        Err(error) => {
            standard_error::print_fatal(error::describe(&error));
            #[cfg(unix)]
            if error.is::<Unreachable>() {
                return ExitCode::from(EXIT_UNREACHABLE);
            }
            ExitCode::FAILURE
        }
    }
}

async fn run(cli: Cli, matches: &ArgMatches) -> Result<ExitCode, Failure> {
    match &cli.subcommand {
        Some(subcommand) => subcommand.run().await,
        None => {
            let options = OptionsFile::new(&cli.args, matches);
            daemon::run_node(cli.args, options).await?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
