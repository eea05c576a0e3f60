//! Simulates operational faults: wrong clocks, paused processes, restarts from a data directory,
//! and removed members that return, over spans of days.
//!
//! Merging is tested elsewhere. This module checks the decisions that replicas make on their own:
//! that a key has expired, that a member is gone, or that a tombstone or context entry is no longer
//! needed. None of these may discard data that is still needed.
//!
//! The replica, membership and storage code is real, and each machine mimics the store's driver, in
//! the same order. Clients write distinguishable values. At the end, all machines are running and
//! connected. Every write that was not deleted and has not expired must then be present, and after
//! a few hours nothing else may remain.

mod checks;
mod clients;
mod expiry;
mod history;
mod machine;
mod random;
mod sales;
mod store;
mod wires;
mod world;

pub use expiry::{KeyCommand, KeyState};
pub use history::{Command, HISTORIES, History, Node, Step};

use dd_testkit::Rng;

use crate::sim::{Failure, Tally};
use random::Workload;
use world::{RunConfig, World};

/// Sets a TTL on an unrelated key, because a store takes no precautions against unseen deadlines
/// until it has had one. Then lets the nodes compare their clocks.
const ENABLE_EXPIRY: &[Step] = &[Step::At(Node::B, Command::Open(1)), Step::Pass(30)];

/// Runs `history` and checks the final state.
///
/// # Errors
///
/// Returns a description of the failure, with a log of the preceding steps.
pub fn play(history: &History) -> Result<Tally, String> {
    let setting = RunConfig {
        nodes: history.nodes,
        ..RunConfig::default()
    };
    World::new(0, setting).play(history.steps)
}

/// Runs the two random histories for `seed`: one with all kinds of faults, and [`run_expiry`].
///
/// # Errors
///
/// Returns a [`Failure`] with a minimized failing history.
pub fn run(seed: u64) -> Result<Tally, Failure> {
    let mut tally = run_with(seed, Workload::Sessions)?;
    tally.add(&run_expiry(seed)?);
    Ok(Tally { runs: 1, ..tally })
}

/// Runs a random history in which the clients of two or three nodes contend for the TTL of one key.
///
/// # Errors
///
/// Returns a [`Failure`] with a minimized failing history.
pub fn run_expiry(seed: u64) -> Result<Tally, Failure> {
    let mut rng = Rng::new(!seed);
    let setting = RunConfig {
        is_pair: rng.chance(50),
        ..RunConfig::default()
    };
    let has_partitions = rng.chance(80);
    // It takes two reachable nodes to outvote a wrong clock.
    let clock_error = match has_partitions || setting.is_pair {
        true => 0,
        false => [0, -150, 150][rng.below(3)],
    };
    let steps = random::expiry_steps(&mut rng, setting.initial_nodes(), has_partitions);
    play_or_shrink(seed, steps, |steps| {
        let clock = [Step::Clock(Node::A, clock_error)];
        World::new(seed, setting).play(&[&clock, ENABLE_EXPIRY, steps].concat())
    })
}

/// Runs `steps`, which use the contended key, on the nodes A and B.
///
/// # Errors
///
/// Returns a description of the failure, with a log of the preceding steps.
pub fn play_on_pair(steps: &[Step]) -> Result<Tally, String> {
    let setting = RunConfig {
        is_pair: true,
        ..RunConfig::default()
    };
    World::new(0, setting).play(&[ENABLE_EXPIRY, steps].concat())
}

/// Runs a random history in which clients buy tickets from a [budget](dd_gossip::Budget).
///
/// # Errors
///
/// Returns a [`Failure`] with a minimized failing history.
pub fn run_sale(seed: u64) -> Result<Tally, Failure> {
    run_with(seed, Workload::Tickets)
}

fn run_with(seed: u64, clients: Workload) -> Result<Tally, Failure> {
    let mut rng = Rng::new(seed);
    let tickets = matches!(clients, Workload::Tickets).then(|| sales::supply(&mut rng));
    let setting = RunConfig {
        tickets,
        nodes: rng.chance(50).then_some(3),
        are_in_regions: rng.chance(20),
        reads_first: rng.chance(50),
        starts_early: seed % 2 == 1,
        is_pair: false,
        is_random: true,
    };
    let steps = random::steps(&mut rng, clients);
    play_or_shrink(seed, steps, |steps| World::new(seed, setting).play(steps))
}

/// Plays `steps`. If that fails, removes the steps that the failure does not need.
fn play_or_shrink(
    seed: u64,
    mut steps: Vec<Step>,
    play: impl Fn(&[Step]) -> Result<Tally, String>,
) -> Result<Tally, Failure> {
    let mut what = match play(&steps) {
        Ok(tally) => return Ok(tally),
        Err(what) => what,
    };
    let mut size = steps.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        while at < steps.len() {
            let end = (at + size).min(steps.len());
            let fewer = [&steps[..at], &steps[end..]].concat();
            match play(&fewer) {
                Err(error) => (steps, what) = (fewer, error),
                Ok(_) => at = end,
            }
        }
        size /= 2;
    }
    Err(Failure { seed, what })
}
