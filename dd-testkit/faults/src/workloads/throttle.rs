//! All nodes together grant no more calls than `CL.THROTTLE` allows.

use std::collections::BTreeMap;

use super::Workload;
use crate::client::{Client, Interrupted, Step};
use crate::history::Write;

/// Calls that one user may make per hour.
const LIMIT: usize = 20;
/// A new user starts calling after this many seconds.
const USER_INTERVAL_SECS: u64 = 8;

pub(super) struct Throttle;

impl Workload for Throttle {
    type Session = ();

    const CHECKS: &[&str] = &["granted too many"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let user = client.world().now().as_secs() / USER_INTERVAL_SECS;
        let command = format!("CL.THROTTLE limit:{user} {} {LIMIT} 3600", LIMIT - 1);
        match client.write("call", user, &command).await {
            // A node needs a majority to lease more units.
            Err(Interrupted::Refused(error)) if error.contains("no majority") => Ok(()),
            outcome => outcome.map(drop),
        }
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let losses = client.world().losses.borrow().clone();
        let wrong_clocks = client.world().wrong_clocks.borrow().clone();
        // Grants that a power loss erased can be made again, and a node with an uncorrected clock
        // counts in another window.
        let is_excused = |call: &Write| {
            losses
                .iter()
                .any(|loss| !loss.keeps_replicated && loss.overlaps(call))
                || wrong_clocks
                    .iter()
                    .any(|period| period.contains(call.during.start()))
        };
        let mut granted = BTreeMap::<u64, usize>::new();
        for call in client.history.attempted("call") {
            let is_granted = call
                .reply
                .as_ref()
                .is_some_and(|reply| reply.array()[0].integer() == 0);
            if is_granted && !is_excused(&call) {
                *granted.entry(call.item).or_default() += 1;
            }
        }
        client
            .world()
            .count("throttle grants", granted.values().sum::<usize>() as u64);
        client.expect_none(
            "granted too many",
            granted.iter().filter(|(_, count)| **count > LIMIT),
        );
        Ok(())
    }
}
