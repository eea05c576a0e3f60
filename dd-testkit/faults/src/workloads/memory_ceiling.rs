//! The resident memory of a node moves between the thresholds of the memory policy. Only a node at
//! its ceiling refuses writes. It still serves reads and deletes, and no write is lost.

use std::collections::BTreeSet;
use std::rc::Rc;

use tokio::time::sleep;

use super::collections::SET;
use super::{BURST_SIZE, Workload};
use crate::client::{Client, Interrupted, Step};
use crate::waits::MEASURE_TIME;

/// Percentages of the ceiling: one in each range between the thresholds in
/// `docs/design/memory-policy.md`.
const STEPS: [u64; 7] = [0, 60, 75, 82, 89, 92, 100];
const CEILING_ERROR: &str = "OOM this node is close to its memory ceiling";

pub(super) struct MemoryCeiling;

async fn set_resident_percent(client: &Client, percent: u64) {
    client.world().set_resident_percent(client.node, percent);
    sleep(MEASURE_TIME).await;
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
            let percent = STEPS[client.rng.below(STEPS.len())];
            set_resident_percent(client, percent).await;
        }
        let process = client.world().process(client.node);
        let process = process.ok_or(Interrupted::Disconnected)?;
        let percent = client.world().resident_percent(client.node);
        // A node that is still loading evicts nothing, and may reply `OOM` instead of `LOADING`.
        let is_ready = process.store().is_some_and(|store| store.is_ready());
        let can_evict = is_ready && !client.world().config.cache.is_empty();
        let is_at_ceiling = percent >= if can_evict { 95 } else { 90 };

        let was_refused = is_refused(client.call("INCR probe").await)?;
        let current = client.world().process(client.node);
        if current.is_some_and(|current| Rc::ptr_eq(&current, &process)) {
            let failure = "a node refuses writes exactly while it is at its ceiling";
            client.expect(
                was_refused == is_at_ceiling,
                failure,
                (was_refused, percent),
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
        set_resident_percent(client, 0).await;
        client.call("INCR probe").await.map(drop)
    }

    async fn burst(&self, client: &mut Client, _: &mut BTreeSet<u64>) -> Step {
        set_resident_percent(client, 0).await;
        let commands = (0..BURST_SIZE).map(|item| format!("INCR burst:{item}\n"));
        client.call(&commands.collect::<String>()).await.map(drop)
    }
}
