//! Checks that key expiry matches client intent under `EXPIRE`, `PERSIST`, `SET`, deletes and late
//! writes.
//!
//! A history involves one key on two or three nodes, which write, sync, get partitioned and wait.
//! The latest decision about the key must determine whether it expires, persists or is gone, and a
//! value that was given a TTL must not live forever. If the nodes sync after every command, all
//! replies must match a single Redis server.
//!
//! Both [`CASES`] and random histories run on real replicas in virtual time.

mod cases;
mod history;
mod replicas;
mod world;

pub use cases::{CASES, Case, Outcome};
pub use world::{Command, Step};

use crate::sim::Failure;
use history::History;
use world::World;

/// Number of steps within which connected nodes receive each other's events.
const SYNC_STEPS: u64 = 4;

/// Runs the random history for `seed` and returns its number of steps.
///
/// # Errors
///
/// Returns a [`Failure`] with a minimized failing history.
pub fn run(seed: u64) -> Result<usize, Failure> {
    let history = History::random(seed);
    let Err(mut what) = history.play() else {
        return Ok(history.steps.len());
    };
    let mut smallest = history;
    let mut at = 0;
    while at < smallest.steps.len() {
        let mut fewer = smallest.clone();
        fewer.steps.remove(at);
        match fewer.play() {
            Err(error) => (smallest, what, at) = (fewer, error, 0),
            Ok(()) => at += 1,
        }
    }
    Err(Failure { seed, what })
}

/// Runs `case` and returns the state of the key after the partition heals.
///
/// # Errors
///
/// Returns a message if the key's state much later contradicts that outcome.
pub fn outcome(case: &Case) -> Result<Outcome, String> {
    let mut world = World::new(2, 0);
    for step in case.steps {
        world.step(*step);
        // Connected nodes sync after every step.
        world.sync();
    }
    let left = Outcome::of(&world.state(0));
    world.finish();
    let stays = !world.state(0).values.is_empty();
    match stays == (left == Outcome::Persistent) {
        true => Ok(left),
        false => Err(format!("the outcome was {left:?}, but changed later")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hand_written_cases_have_the_expected_outcome() {
        for case in CASES {
            assert_eq!(outcome(case), Ok(case.left), "{}", case.title);
        }
        let failures = (0..60).filter_map(|seed| run(seed).err());
        let failures: Vec<String> = failures.map(|failure| failure.to_string()).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}
