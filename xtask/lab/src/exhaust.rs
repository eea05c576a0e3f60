//! `cargo xtask exhaust`: explores all states that a few replicas can reach with a few events.

use std::time::Instant;

use anyhow::{Result, bail};
use clap::Args;
use dd_sim::exhaust::{Bounds, CALLS, exhaust};
use indicatif::{ProgressBar, ProgressStyle};

/// Model-check two or three replicas
///
/// Tries every interleaving of a few writes, frame deliveries, disconnects, crashes and garbage
/// collections, and checks each state against the oracle.
#[derive(Debug, Args)]
pub(crate) struct Exhaust {
    /// Number of replicas
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=3))]
    replicas: u8,
    /// Maximum number of local writes, across all replicas
    #[arg(long, default_value_t = 2)]
    events: usize,
    /// Kinds of calls to make. Fewer kinds make more events feasible
    #[arg(long, value_delimiter = ',', default_values_t = CALLS.map(str::to_owned), value_parser = CALLS)]
    calls: Vec<String>,
    /// Maximum number of disconnects
    #[arg(long, default_value_t = 1)]
    cuts: usize,
    /// Maximum number of crashes. A crashed process restarts either empty or with its previous
    /// state
    #[arg(long, default_value_t = 1)]
    crashes: usize,
    /// Maximum number of clock advances, which trigger garbage collection of fully replicated
    /// metadata
    #[arg(long, default_value_t = 1)]
    waits: usize,
    /// Maximum number of frames in flight per direction. With 0, frames are delivered immediately
    #[arg(long, default_value_t = 0)]
    in_flight: usize,
    /// Give up after this many distinct states
    #[arg(long, default_value_t = 20_000_000)]
    states: u64,
}

impl Exhaust {
    pub(crate) fn run(&self) -> Result<()> {
        let bounds = Bounds {
            replicas: usize::from(self.replicas),
            events: self.events,
            calls: CALLS.map(|call| self.calls.iter().any(|chosen| chosen == call)),
            cuts: self.cuts,
            crashes: self.crashes,
            waits: self.waits,
            in_flight: self.in_flight,
            states: self.states,
        };
        let began = Instant::now();
        let progress = ProgressBar::new_spinner();
        let style = ProgressStyle::with_template("{spinner} {pos} states, {elapsed}");
        progress.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        let outcome = exhaust(bounds, |states| progress.set_position(states));
        progress.finish_and_clear();
        let covered = match outcome {
            Ok(covered) => covered,
            Err(fault) => bail!("a fault:\n{fault}"),
        };
        println!(
            "{} replicas, up to {} events ({}), {} disconnects, {} crashes, {} clock advances \
             and {} frames in flight:",
            self.replicas,
            self.events,
            self.calls.join(", "),
            self.cuts,
            self.crashes,
            self.waits,
            self.in_flight
        );
        println!("{:<28} {:>12}", "distinct states", covered.states);
        println!("{:<28} {:>12}", "transitions", covered.steps);
        println!("{:<28} {:>12}", "quiescent and converged", covered.at_rest);
        println!("{:<28} {:>12}", "longest path, in steps", covered.depth);
        println!("{:<28} {:>12.1}", "seconds", began.elapsed().as_secs_f64());
        if covered.complete {
            println!("No violation found. The search was exhaustive within these bounds.");
        } else {
            println!("No violation found so far. The search stopped at the state limit.");
        }
        Ok(())
    }
}
