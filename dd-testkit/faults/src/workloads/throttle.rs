//! All nodes together grant the calls that `CL.THROTTLE` allows, and no more.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dd_testkit::Rng;

use super::Workload;
use crate::checks::Excuse;
use crate::client::{Client, Interrupted, Step};
use crate::health::CLAIM_STEP_TIME;
use crate::history::Write;
use crate::resp::Value;

/// Calls that one user may make per hour.
const LIMIT: usize = 20;
/// A new user starts calling after this many seconds.
const USER_INTERVAL_SECS: u64 = 8;

#[derive(Default)]
pub(super) struct Throttle {
    /// The users who were denied a call, each with an excuse if units may have been out of reach.
    denied: RefCell<BTreeMap<u64, Option<Excuse>>>,
}

fn command(user: u64) -> String {
    format!("CL.THROTTLE limit:{user} {} {LIMIT} 3600", LIMIT - 1)
}

fn is_granted(reply: &Value) -> bool {
    reply.array()[0].integer() == 0
}

impl Workload for Throttle {
    type Session = ();

    const CHECKS: &[&str] = &[
        "granted too many",
        "granted less than the limit",
        "granted less than half the limit",
        "found no majority",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let start = client.world().now();
        let user = start.as_secs() / USER_INTERVAL_SECS;

        let reply = match client.write("call", user, &command(user)).await {
            // A node needs a majority to lease more units.
            Err(Interrupted::Refused(error)) if error.contains("no majority") => None,
            outcome => Some(outcome?),
        };
        let world = client.world();
        let excuse = world.lack_of_voters_within(CLAIM_STEP_TIME, client.node, start);
        client.expect_unless(excuse, reply.is_some(), "found no majority", start);

        if reply.is_some_and(|reply| !is_granted(&reply)) {
            // A node that is down or cut off keeps the units that it has leased.
            let first_call = Duration::from_secs(user * USER_INTERVAL_SECS);
            let separation = |node| world.separation_from_any(node, first_call);
            let is_split = world
                .running_nodes()
                .into_iter()
                .any(|of| separation(of).is_some());
            let excuse = is_split.then_some("a node with a lease may be out of reach");
            self.denied.borrow_mut().entry(user).or_insert(excuse);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.node != 0 {
            return Ok(());
        }
        // Few users reach their limit without a fault nearby, so let a new one do that now.
        for call in 0..LIMIT {
            let node = call % client.world().size;
            let mut caller = Client::new(Rc::clone(&client.history), node, Rng::new(0));
            let reply = caller.call(&command(u64::MAX)).await?;
            caller.expect(is_granted(&reply), "granted less than the limit", call);
        }
        let world = client.world();
        let losses = world.losses.borrow();
        // Grants that a power loss erased can be made again, and a node with an uncorrected clock
        // counts in another window.
        let excuse = |call: &Write| {
            let mut risks = losses.iter().filter(|loss| !loss.keeps_replicated);
            let risk = risks
                .find(|loss| loss.overlaps(call))
                .map(|loss| loss.excuse);
            risk.or(world.wrong_clock(call.node, &call.during))
        };
        let mut granted = BTreeMap::<u64, usize>::new();
        let mut maybe_granted = BTreeMap::<u64, usize>::new();
        for call in client.history.attempted("call") {
            if call.reply.as_ref().is_none_or(is_granted) {
                *maybe_granted.entry(call.item).or_default() += 1;
            }
            if call.reply.as_ref().is_some_and(is_granted) {
                let (count, excuse) = (granted.entry(call.item).or_default(), excuse(&call));
                client.expect_unless(excuse, *count < LIMIT, "granted too many", &call);
                *count += usize::from(excuse.is_none());
                world.count("throttle grants", 1);
            }
        }
        for (user, excuse) in &*self.denied.borrow() {
            let count = maybe_granted.get(user).copied().unwrap_or_default();
            let failure = "granted less than the limit";
            client.expect_unless(*excuse, count >= LIMIT, failure, (user, count));
            // Leases cover about a second of calls, so no fault takes most of the units away.
            let failure = "granted less than half the limit";
            client.expect(count >= LIMIT / 2, failure, (user, count));
        }
        Ok(())
    }
}
