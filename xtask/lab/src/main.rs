//! Long-running checks, such as `cargo xtask sim` and `cargo xtask faults`.

mod conformance;
mod costs;
mod epochs;
mod exhaust;
mod faults;
mod laws;
mod mutants;
mod no_std;
mod sabotage;
mod seeds;
mod sim;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The same allocator as in `dd-node`, which also speeds up the simulators.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Long-running checks
#[derive(Debug, Parser)]
#[command(name = "cargo xtask")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Sim(sim::Sim),
    Faults(faults::Faults),
    Exhaust(exhaust::Exhaust),
    Epochs(epochs::Epochs),
    Costs(costs::Costs),
    Sabotage(sabotage::Sabotage),
    #[command(hide = true)]
    SabotageSearch(sabotage::Search),
    Conformance(conformance::Conformance),
    Laws(laws::Laws),
    Mutants(mutants::Mutants),
    NoStd(no_std::NoStd),
}

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Sim(sim) => sim.run(),
        Command::Faults(faults) => faults.run(),
        Command::Exhaust(exhaust) => exhaust.run(),
        Command::Epochs(epochs) => epochs.run(),
        Command::Costs(costs) => costs.run(),
        Command::Sabotage(sabotage) => sabotage.run(),
        Command::SabotageSearch(search) => search.run(),
        Command::Conformance(conformance) => conformance.run(),
        Command::Laws(laws) => laws.run(),
        Command::Mutants(mutants) => mutants.run(),
        Command::NoStd(no_std) => no_std.run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
