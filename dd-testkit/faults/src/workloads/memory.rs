//! Workloads that run under a small memory limit: a cache of short-lived keys, a store that fills
//! up, and eviction.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use dd_store::types::CountedRegister;
use dd_store::{Key, Store};
use tokio::time::sleep;

use super::handles::{Watched, interruption};
use super::{SESSION_TTL_SECS, Workload};
use crate::client::{Client, Interrupted, Step};
use crate::history::items;
use crate::settings::SmallMemory;
use crate::world::{OUTAGE_SURVIVOR, Outage};

const CACHE_LIMIT: u64 = 1_000_000;
const SMALL_LIMIT: u64 = 200_000;
const EVICTION_LIMIT: u64 = 500_000;
/// Number of permanent 10 kB values that keep the cache close to memory pressure.
const BALLAST_KEYS: u64 = 55;
/// Number of cache keys that all clients together write in one step each.
const CACHE_KEYS_PER_ROUND: usize = 45;
/// Time within which a full node must accept writes again after data has been deleted.
const RESUME_TIME: Duration = Duration::from_secs(2);
/// Time in which the slowest network carries a whole cache to all nodes.
const SPREAD_TIME: Duration = Duration::from_secs(3);
/// A TTL in seconds that outlasts every wrong clock.
pub(super) const LONG_TTL_SECS: u64 = 864_000;

/// Returns the memory settings of `workload`, if it is one of these.
pub(crate) fn small_memory(workload: &str) -> Option<SmallMemory> {
    let (limit, evict, cache): (u64, &[_], &[_]) = match workload {
        "cache" => (CACHE_LIMIT, &[], &[]),
        "full store" => (SMALL_LIMIT, &[], &[]),
        "eviction" => (EVICTION_LIMIT, &["c:"], &[(0, "view:"), (1, "")]),
        _ => return None,
    };
    Some(SmallMemory {
        limit,
        evict,
        cache,
    })
}

/// Returns `None` if the command was refused for lack of memory.
fn unless_full<T>(outcome: Step<T>) -> Step<Option<T>> {
    match outcome {
        Err(Interrupted::Refused(error)) if error.contains("OOM") => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Returns the current outage, if the client's node is part of the majority.
fn outage_of_another(client: &Client) -> Option<Outage> {
    let outage = client.world().outage.get();
    outage.filter(|outage| outage.node != client.node)
}

/// Returns whether the client's node is part of a majority that knows that a member is gone.
fn is_outage_detected(client: &Client) -> bool {
    outage_of_another(client).is_some_and(|outage| client.world().now() >= outage.detected_at)
}

/// Returns the numbers of the keys that consist of `prefix` and a number.
async fn numbers(client: &mut Client, prefix: &str) -> Step<BTreeSet<u64>> {
    let keys = client.call(&format!("KEYS {prefix}*")).await?;
    let numbers = keys.array().iter().map(|key| &key.text()[prefix.len()..]);
    Ok(numbers.flat_map(str::parse).collect())
}

/// A cache with short TTLs stays writable while a member is gone, and an isolated node that is
/// short of memory does not delete the sessions that the majority extends.
pub(super) struct Cache;

impl Cache {
    async fn use_session(client: &mut Client) -> Step {
        let added = client.recent("add").filter(|_| client.rng.chance(60));
        let Some(added) = added else {
            let item = client.new_item();
            let command = format!("SET session:{item} value EX {SESSION_TTL_SECS}");
            return unless_full(client.write("add", item, &command).await).map(drop);
        };
        // Only extend a session while another node is out. During other faults, this node's
        // extension may legitimately be lost.
        if outage_of_another(client).is_some() {
            let command = format!("EXPIRE session:{} {LONG_TTL_SECS}", added.item);
            client.write("extend", added.item, &command).await?;
        }
        Ok(())
    }
}

impl Workload for Cache {
    type Session = ();

    const CHECKS: &[&str] = &["refused with a member down", "lost an extended session"];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.node == OUTAGE_SURVIVOR && client.call("EXISTS ballast:0").await?.item() == 0 {
            let value = "x".repeat(10_000);
            let commands = (0..BALLAST_KEYS).map(|key| format!("SET ballast:{key} {value}\n"));
            unless_full(client.call(&commands.collect::<String>()).await)?;
        }
        let batch = client.rng.next_u64() as u32;
        let keys = 0..CACHE_KEYS_PER_ROUND / client.world().size;
        let commands = keys.map(|key| format!("SET c:{batch}:{key} value EX 1\n"));
        let written = unless_full(client.call(&commands.collect::<String>()).await)?;
        if is_outage_detected(client) {
            client.expect(written.is_some(), "refused with a member down", batch);
            client.world().count("cache writes during an outage", 1);
        }
        if client.rng.chance(30) {
            Self::use_session(client).await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let present = numbers(client, "session:").await?;
        let extended = client.history.surely_changed("extend");
        client.expect_none("lost an extended session", &extended - &present);
        client.call("SET last value").await.map(drop)
    }

    async fn burst(&self, client: &mut Client, session: &mut ()) -> Step {
        self.step(client, session).await
    }
}

/// One client fills the store with tiny values until writes are refused. Writes must resume after
/// half of the values are deleted.
pub(super) struct FullStore;

impl FullStore {
    /// Fills the store, deletes every second key, and returns the outcome of a later write.
    async fn fill_and_delete(client: &mut Client) -> Step<Step> {
        const BATCH: u64 = 100;
        let mut is_full = false;
        // Every key takes more than 10 bytes.
        for _ in 0..SMALL_LIMIT / 10 / BATCH {
            let first = u64::from(client.rng.next_u64() as u32);
            let commands = (first..first + BATCH).map(|key| format!("SET k:{key} 1\n"));
            is_full = unless_full(client.call(&commands.collect::<String>()).await)?.is_none();
            if is_full {
                break;
            }
        }
        client.expect(is_full, "the limit was not enforced", ());
        let keys = numbers(client, "k:").await?.into_iter().step_by(2);
        let commands = keys.map(|key| format!("DEL k:{key}\n"));
        client.call(&commands.collect::<String>()).await?;
        sleep(RESUME_TIME).await;
        match client.call("SET probe 1").await {
            Err(Interrupted::Refused(error)) if error.contains("OOM") => {
                Ok(Err(Interrupted::Refused(error)))
            }
            outcome => outcome.map(|_| Ok(())),
        }
    }
}

impl Workload for FullStore {
    type Session = ();

    const CHECKS: &[&str] = &[
        "the limit was not enforced",
        "deleting did not end the refusal",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let is_checked = is_outage_detected(client);
        if client.node != OUTAGE_SURVIVOR {
            return Ok(());
        }
        if !is_checked && !client.rng.chance(5) {
            // A node only notices that its disk hangs if it has something to commit.
            return unless_full(client.call("SET probe 1").await).map(drop);
        }
        let probe = Self::fill_and_delete(client).await?;
        if is_checked && is_outage_detected(client) {
            client.expect(probe.is_ok(), "deleting did not end the refusal", probe);
            client.world().count("refusals during an outage", 1);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.node == OUTAGE_SURVIVOR {
            // The two sides of a partition may each have filled the store.
            client.call("FLUSHALL").await?;
            let probe = Self::fill_and_delete(client).await?;
            client.expect(probe.is_ok(), "deleting did not end the refusal", probe);
        }
        Ok(())
    }

    async fn burst(&self, client: &mut Client, session: &mut ()) -> Step {
        self.step(client, session).await
    }
}

/// Clients write several times the limit under evictable prefixes, with and without a TTL. No write
/// is refused, other keys stay, and so does most of the cache.
#[derive(Default)]
pub(super) struct Eviction {
    /// When the cache was first filled.
    filled_at: Cell<Option<Duration>>,
}

impl Eviction {
    const VALUE_SIZE: usize = 2_000;
    /// Number of keys that each client reads through cached handles until they are evicted.
    const WATCHED_KEYS: usize = 4;

    async fn fill(client: &mut Client) -> Step {
        let value = "x".repeat(Self::VALUE_SIZE);
        for key in 0..EVICTION_LIMIT / Self::VALUE_SIZE as u64 {
            client.call(&format!("SET view:{key} {value}")).await?;
        }
        Ok(())
    }

    async fn cached_bytes(client: &mut Client) -> Step<u64> {
        let keys = numbers(client, "c:").await?.len() + numbers(client, "view:").await?.len();
        Ok((keys * Self::VALUE_SIZE) as u64)
    }

    /// Checks what the faults left of the cache. Two sides of a partition hold at most two caches
    /// together, and in the merge each node evicts half of the keys, by its own choice.
    async fn check_remainder(client: &mut Client) -> Step {
        let cached = Self::cached_bytes(client).await?;
        let least = EVICTION_LIMIT >> client.world().size;
        client.expect(cached >= least, "evicted nearly everything", cached);
        Ok(())
    }

    async fn write(client: &mut Client, watched: &mut <Self as Workload>::Session) -> Step {
        let (key, value) = (client.rng.next_u64(), "x".repeat(Self::VALUE_SIZE));
        let (key, ttl) = match key % 2 {
            0 => (format!("c:{key}"), format!(" EX {}", 2 * LONG_TTL_SECS)),
            _ => (format!("view:{key}"), String::new()),
        };
        client.call(&format!("SET {key} {value}{ttl}")).await?;
        let watch = async |store: &Store| {
            if watched.len() < Self::WATCHED_KEYS {
                let key = Key::<CountedRegister<Vec<u8>>>::of(key);
                watched.push(Watched::new(store, key, |value| {
                    (!value.is_empty()).into()
                })?);
            }
            for index in (0..watched.len()).rev() {
                if watched[index].get(client, store)? == 0 {
                    watched.remove(index);
                    client.world().count("watched keys evicted", 1);
                }
            }
            Ok(())
        };
        client.with_store(watch).await?.map_err(interruption)?;
        let item = client.new_item();
        let (kind, command) = match client.rng.below(30) {
            0 => ("lock", format!("SET lock:{item} 1 EX {LONG_TTL_SECS}")),
            1 => ("persistent", format!("SET c:persistent:{item} 1")),
            _ => return Ok(()),
        };
        client.write(kind, item, &command).await.map(drop)
    }
}

impl Workload for Eviction {
    type Session = Vec<Watched<CountedRegister<Vec<u8>>>>;

    const CHECKS: &[&str] = &[
        "a cached value is outdated",
        "refused a write",
        "evicted another key",
        "evicted nearly everything",
        "wrong cache size",
    ];

    async fn step(&self, client: &mut Client, watched: &mut Self::Session) -> Step {
        match self.filled_at.get() {
            None if client.node == OUTAGE_SURVIVOR => {
                Self::fill(client).await?;
                self.filled_at.set(Some(client.world().now()));
            }
            Some(at) if client.world().now() > at + SPREAD_TIME && client.rng.chance(25) => {
                Self::check_remainder(client).await?;
            }
            _ => {}
        }
        let written = unless_full(Self::write(client, watched).await)?;
        client.expect(written.is_some(), "refused a write", ());
        Ok(())
    }

    async fn check(&self, client: &mut Client, _: &mut Self::Session) -> Step {
        for (kind, prefix) in [("lock", "lock:"), ("persistent", "c:persistent:")] {
            let present = numbers(client, prefix).await?;
            let written = items(client.history.durable(kind));
            client.expect_none("evicted another key", &written - &present);
        }
        if client.node != OUTAGE_SURVIVOR {
            return Ok(());
        }
        Self::check_remainder(client).await?;
        // The cache has to regain its size as clients write.
        Self::fill(client).await?;
        let cached = Self::cached_bytes(client).await?;
        let expected = EVICTION_LIMIT / 2..EVICTION_LIMIT;
        client.expect(expected.contains(&cached), "wrong cache size", cached);
        Ok(())
    }

    async fn burst(&self, client: &mut Client, session: &mut Self::Session) -> Step {
        self.step(client, session).await
    }
}
