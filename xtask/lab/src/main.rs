//! Long-running checks and benchmarks, such as `cargo xtask sim` and `cargo xtask experiment`.

mod bench;
mod check;
mod measure;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The same allocator as in `dd-node`, so that in-process experiments are representative.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Long-running checks and benchmarks
#[derive(Debug, Parser)]
#[command(name = "cargo xtask")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Sim(check::sim::Sim),
    Faults(check::faults::Faults),
    Exhaust(check::exhaust::Exhaust),
    Sabotage(check::sabotage::Sabotage),
    #[command(hide = true)]
    SabotageSearch(check::sabotage::Search),
    Conformance(check::conformance::Conformance),
    Laws(check::laws::Laws),
    Mutants(check::mutants::Mutants),
    NoStd(check::no_std::NoStd),
    Experiment(measure::Experiment),
    #[command(subcommand)]
    Bench(bench::Bench),
}

fn main() -> ExitCode {
    let result = match Args::parse().command {
        Command::Sim(sim) => sim.run(),
        Command::Faults(faults) => faults.run(),
        Command::Exhaust(exhaust) => exhaust.run(),
        Command::Sabotage(sabotage) => sabotage.run(),
        Command::SabotageSearch(search) => search.run(),
        Command::Conformance(conformance) => conformance.run(),
        Command::Laws(laws) => laws.run(),
        Command::Mutants(mutants) => mutants.run(),
        Command::NoStd(no_std) => no_std.run(),
        Command::Experiment(experiment) => experiment.run(),
        Command::Bench(bench) => bench.run(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
