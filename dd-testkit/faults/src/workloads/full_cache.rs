//! Keeps a cache full beside the other workloads. Every node is then under memory pressure and
//! evicts all the time, which must change none of their promises.

use dd_testkit::Rng;

use super::memory::LONG_TTL_SECS;
use super::memory_ceiling::is_refused;
use super::payload::payload;
use super::{MEMORY_CEILING, Setup, Workload, start};
use crate::client::{Client, Step};
use crate::settings::SmallMemory;
use crate::waits::MEASURE_TIME;

pub(crate) const NAME: &str = "full cache";
/// The limit leaves room for the data of any two workloads.
pub(crate) const MEMORY: SmallMemory = SmallMemory {
    limit: 6_000_000,
    evict: &[],
    cache: &[(0, "fill:")],
};
/// Size of the values that fill the cache at the start, in bytes.
const FILL_SIZE: usize = 4000;
/// Number of those values in one pipeline.
const FILL_BATCH: usize = 100;

struct FullCache;

/// Fills the cache through the first node, and returns the workload that keeps turning it over.
pub(crate) async fn fill(mut setup: Setup) -> impl Future<Output = ()> {
    let history = setup.history();
    let mut client = Client::new(history, 0, Rng::new(setup.rng.next_u64()));
    let workload = start(FullCache, setup);
    let value = "x".repeat(FILL_SIZE);
    for first in (0..MEMORY.limit as usize / FILL_SIZE).step_by(FILL_BATCH) {
        let keys = first..first + FILL_BATCH;
        let commands = keys.map(|key| format!("SET fill:{key} {value} EX {LONG_TTL_SECS}\n"));
        let outcome = client.call(&commands.collect::<String>()).await;
        client.expect(outcome.is_ok(), "the cache could not be filled", outcome);
    }
    workload
}

impl Workload for FullCache {
    type Session = ();

    const CHECKS: &[&str] = &["the cache could not be filled", "wrong store size"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let key = client.rng.next_u64() >> 32;
        let command = match key % 2 {
            0 => format!("SET fill:{key} {} EX {LONG_TTL_SECS}", payload(key)),
            _ => format!("SET fill:{key} {}", payload(key)),
        };
        let start = client.world().now();
        let outcome = client.call(&command).await;
        let process = client.world().process(client.node);
        match process.and_then(|it| {
            it.at_ceiling
                .get()
                .since(start.saturating_sub(MEASURE_TIME))
        }) {
            Some(_) => is_refused(outcome).map(drop),
            None => outcome.map(drop),
        }
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let info = client.call("INFO memory").await?;
        let mut lines = info.text().lines();
        let used = lines.find_map(|line| line.strip_prefix("used_memory:")?.parse().ok());
        // Near the ceiling, each side of a partition can evict a different half of the keys.
        let min = match client.world().has_workload(MEMORY_CEILING) {
            true => MEMORY.limit / 5,
            false => MEMORY.limit / 3,
        };
        let is_full = used.is_some_and(|used| (min..MEMORY.limit).contains(&used));
        client.expect(is_full, "wrong store size", used);
        Ok(())
    }
}
