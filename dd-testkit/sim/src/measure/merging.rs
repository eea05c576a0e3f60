//! Measures the cost of merging each kind of event into a large replica.

use std::time::{Duration, Instant};

use crdt_core::{OrSet, PnCounter};
use dd_gossip::{NodeId, Replica, Time, UpdateError};
use dd_testkit::Rng;

use crate::measure::mesh::config;

/// The cost of one merge.
#[derive(Clone, Copy, Debug)]
pub struct MergeCost {
    /// The kind of event that was merged.
    pub what: &'static str,
    /// Number of events.
    pub events: usize,
    /// Total time spent handling frames, including acknowledgements on the sender.
    pub receiving: Duration,
    /// The longest time spent handling one frame, which is how long a read may be blocked.
    pub longest: Duration,
    /// Total time spent building frames, including acknowledgements on the receiver.
    pub sending: Duration,
    /// Bytes sent in both directions.
    pub bytes: u64,
}

impl MergeCost {
    fn new(what: &'static str, events: usize) -> Self {
        Self {
            what,
            events,
            receiving: Duration::ZERO,
            longest: Duration::ZERO,
            sending: Duration::ZERO,
            bytes: 0,
        }
    }
}

const SET: &[u8] = b"set";

/// Two replicas with the same keys.
#[derive(Debug)]
struct Pair {
    now: Time,
    nodes: [NodeId; 2],
    replicas: [Replica; 2],
    rng: Rng,
    keys: usize,
}

/// Fills one replica with `keys` counters and reports the cost of each merge to `each`.
///
/// The first merge copies the counters to an empty replica. Each following merge carries `events`
/// events (at most `keys`) of one kind: new keys, updates, updates by a second writer, insertions
/// into one set, element removals and key deletions. The last report is the receiver's cost of
/// collecting the tombstones.
///
/// # Errors
///
/// Returns a message if a replica fails or a step does not finish. Neither is expected.
pub fn merge(
    keys: usize,
    events: usize,
    chunk: usize,
    mut each: impl FnMut(MergeCost),
) -> Result<(), String> {
    let events = events.min(keys);
    let replica = |at: usize| -> Result<Replica, String> {
        let config = dd_gossip::Config {
            chunk,
            ..config(at, 2)?
        };
        Ok(Replica::new(config, Time::ZERO))
    };
    let replicas = [replica(0)?, replica(1)?];
    let nodes = [replicas[0].node().clone(), replicas[1].node().clone()];
    let mut pair = Pair {
        now: Time::ZERO,
        nodes,
        replicas,
        rng: Rng::new(1),
        keys,
    };
    (0..keys).try_for_each(|key| pair.count(0, key))?;
    each(pair.sync_replicas(0, "keys, into an empty replica", keys)?);
    (keys..keys + events).try_for_each(|key| pair.count(0, key))?;
    each(pair.sync_replicas(0, "new keys", events)?);
    pair.increment_random_keys(0, events)?;
    each(pair.sync_replicas(0, "updates of existing keys", events)?);
    pair.increment_random_keys(1, events)?;
    each(pair.sync_replicas(1, "updates by a second writer", events)?);
    (0..events).try_for_each(|n| pair.change_set(n, true))?;
    each(pair.sync_replicas(0, "insertions into one set", events)?);
    (0..events).try_for_each(|n| pair.change_set(n, false))?;
    each(pair.sync_replicas(0, "element removals", events)?);
    (0..events).try_for_each(|key| pair.delete(key))?;
    each(pair.sync_replicas(0, "key deletes", events)?);
    each(pair.collect_tombstones()?);
    Ok(())
}

impl Pair {
    /// Increments `events` distinct, randomly chosen keys on replica `at`.
    fn increment_random_keys(&mut self, at: usize, events: usize) -> Result<(), String> {
        let mut some = std::collections::BTreeSet::new();
        while some.len() < events {
            some.insert(self.rng.below(self.keys));
        }
        some.into_iter().try_for_each(|key| self.count(at, key))
    }

    fn count(&mut self, at: usize, key: usize) -> Result<(), String> {
        let counted = self.replicas[at].update::<PnCounter, _, UpdateError>(
            self.now,
            0,
            &name(key),
            |counter| {
                counter.add(1);
                Ok(())
            },
        );
        counted.map_err(|error| error.to_string())
    }

    fn change_set(&mut self, element: usize, insert: bool) -> Result<(), String> {
        let element = spread(element);
        let changed =
            self.replicas[0].update::<OrSet<u64>, _, UpdateError>(self.now, 0, SET, |set| {
                Ok(if insert {
                    set.insert(&element)
                } else {
                    set.remove(&element)
                })
            });
        changed.map(|_| ()).map_err(|error| error.to_string())
    }

    fn delete(&mut self, key: usize) -> Result<(), String> {
        let deleted = self.replicas[0].delete(self.now, &name(key));
        deleted.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Connects the replicas until they converge, then disconnects them.
    fn sync_replicas(
        &mut self,
        from: usize,
        what: &'static str,
        events: usize,
    ) -> Result<MergeCost, String> {
        let mut merged = MergeCost::new(what, events);
        for at in 0..2 {
            self.replicas[at].handle_connected(self.now, &self.nodes[1 - at]);
        }
        let end = self.now + Duration::from_secs(60);
        while self.replicas[0].status().context_hash != self.replicas[1].status().context_hash {
            if self.now > end {
                return Err(format!(
                    "{what}: the replicas did not converge within a minute"
                ));
            }
            self.now = self.now + Duration::from_millis(50);
            for replica in &mut self.replicas {
                if replica.poll_timeout() <= self.now {
                    replica.handle_timeout(self.now);
                }
            }
            while self.deliver_frame(from, &mut merged)?
                | self.deliver_frame(1 - from, &mut merged)?
            {}
        }
        for at in 0..2 {
            self.replicas[at].handle_disconnected(self.now, &self.nodes[1 - at]);
        }
        Ok(merged)
    }

    /// Connects the replicas until both have collected their tombstones. Both have already seen all
    /// removals.
    fn collect_tombstones(&mut self) -> Result<MergeCost, String> {
        let tombstones = |replica: &Replica| replica.state().tombstone_count();
        let kept = tombstones(&self.replicas[1]);
        let mut merged = MergeCost::new("tombstone collection", kept);
        for at in 0..2 {
            self.replicas[at].handle_connected(self.now, &self.nodes[1 - at]);
        }
        let end = self.now + Duration::from_secs(3600);
        while self.replicas.iter().any(|replica| tombstones(replica) > 0) {
            if self.now > end {
                return Err("tombstones were not collected within an hour".to_owned());
            }
            let next = self.replicas.iter().map(Replica::poll_timeout).min();
            self.now = next.map_or(self.now, |next| next.max(self.now));
            for at in 0..2 {
                let began = Instant::now();
                self.replicas[at].handle_timeout(self.now);
                let took = began.elapsed();
                if at == 1 {
                    merged.receiving += took;
                    merged.longest = merged.longest.max(took);
                }
            }
            let mut others = merged;
            while self.deliver_frame(0, &mut others)? | self.deliver_frame(1, &mut others)? {}
            merged.bytes = others.bytes;
        }
        Ok(merged)
    }

    /// Delivers one frame from replica `at`, if there is one, and adds its cost to `merged`.
    fn deliver_frame(&mut self, at: usize, merged: &mut MergeCost) -> Result<bool, String> {
        let (now, to) = (self.now, 1 - at);
        let began = Instant::now();
        let frame = self.replicas[at].poll_transmit(now, &self.nodes[to]);
        let sending = began.elapsed();
        let Some(frame) = frame else {
            return Ok(false);
        };
        let began = Instant::now();
        let handled = self.replicas[to].handle_frame(now, &self.nodes[at], &frame);
        let receiving = began.elapsed();
        handled.map_err(|error| error.to_string())?;
        while self.replicas[to].poll_event().is_some() {}
        merged.sending += sending;
        merged.receiving += receiving;
        merged.longest = merged.longest.max(receiving);
        merged.bytes += frame.len() as u64;
        Ok(true)
    }
}

fn name(key: usize) -> [u8; 16] {
    let mut name = *b"counter/        ";
    name[8..].copy_from_slice(&spread(key).to_be_bytes());
    name
}

/// Scrambles `n` so that consecutive inputs are not in sorted order.
fn spread(n: usize) -> u64 {
    (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_event_kind_is_measured() {
        let mut kinds = Vec::new();
        merge(500, 100, 4096, |merged| {
            let costs_bytes = merged.bytes > 2 * merged.events as u64;
            assert!(
                costs_bytes || merged.what == "tombstone collection",
                "{merged:?}"
            );
            kinds.push((merged.what, merged.events));
        })
        .unwrap();
        assert_eq!(kinds.len(), 8);
        assert_eq!(kinds[7].1, 200, "elements and keys");
    }
}
