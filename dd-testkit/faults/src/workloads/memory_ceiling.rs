//! The resident memory of a node rises to its ceiling and falls again. Only that node refuses
//! writes, and only meanwhile. It still serves reads and deletes, and no write is lost.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use dd_store::MaxMemory;
use dd_store::host::Host;
use tokio::time::sleep;

use super::collections::SET;
use super::{BURST_SIZE, Workload};
use crate::client::{Client, Interrupted, Step};
use crate::health::Trouble;

/// Time after which a node has noticed a change of its resident memory.
pub(super) const MEASURE_TIME: Duration = Duration::from_millis(20);
const CEILING_ERROR: &str = "OOM this node is close to its memory ceiling";

pub(super) struct MemoryCeiling;

async fn set_pressure(client: &Client, is_at_ceiling: bool) -> Step {
    let world = client.world();
    let process = world
        .process(client.node)
        .ok_or(Interrupted::Disconnected)?;
    let ceiling = world.config.max_memory.and_then(MaxMemory::ceiling);
    let ceiling = ceiling.expect("every node has a ceiling");
    process
        .host
        .set_resident_memory(if is_at_ceiling { ceiling } else { 0 });
    process.at_ceiling.update(|before| match is_at_ceiling {
        true => Trouble::ongoing("a node at its ceiling waits for its sick disk"),
        false => before.ended(world.now()),
    });
    sleep(MEASURE_TIME).await;
    Ok(())
}

/// Returns `true` if a node at its ceiling refused the step, and passes on any other error.
pub(super) fn is_refused<T>(outcome: Step<T>) -> Step<bool> {
    match outcome {
        Err(Interrupted::Refused(error)) if error.starts_with(CEILING_ERROR) => Ok(true),
        outcome => outcome.map(|_| false),
    }
}

impl Workload for MemoryCeiling {
    type Session = BTreeSet<u64>;

    const CHECKS: &[&str] = &[
        "a node refuses writes exactly while it is at its ceiling",
        "a removed item came back",
        "lost",
        "resurrected",
        "never written",
        "duplicated",
    ];

    async fn step(&self, client: &mut Client, removed: &mut BTreeSet<u64>) -> Step {
        if client.rng.chance(15) {
            let is_at_ceiling = client.rng.chance(40);
            set_pressure(client, is_at_ceiling).await?;
        }
        let process = client.world().process(client.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        let is_at_ceiling = process.host.resident_memory() > 0;

        let was_refused = is_refused(client.call("INCR probe").await)?;
        let current = client.world().process(client.node);
        if current.is_some_and(|current| Rc::ptr_eq(&current, &process)) {
            let failure = "a node refuses writes exactly while it is at its ceiling";
            client.expect(
                was_refused == is_at_ceiling,
                failure,
                (was_refused, is_at_ceiling),
            );
        }
        client
            .world()
            .count("refusals at the ceiling", was_refused.into());
        client.call("SCARD set\nDEL probe").await?;
        is_refused(SET.step(client, removed).await).map(drop)
    }

    async fn check(&self, client: &mut Client, removed: &mut BTreeSet<u64>) -> Step {
        SET.check(client, removed).await?;
        set_pressure(client, false).await?;
        client.call("INCR probe").await.map(drop)
    }

    async fn burst(&self, client: &mut Client, _: &mut BTreeSet<u64>) -> Step {
        set_pressure(client, false).await?;
        let commands = (0..BURST_SIZE).map(|item| format!("INCR burst:{item}\n"));
        client.call(&commands.collect::<String>()).await.map(drop)
    }
}
