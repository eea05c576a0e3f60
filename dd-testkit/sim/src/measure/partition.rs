//! Measures the cost of resynchronizing two replicas after one of them wrote during a partition.

use std::time::{Duration, Instant};

use crdt_core::LwwRegister;
use dd_gossip::{Counts, Replica, Time, UpdateError};
use dd_testkit::Rng;
use dd_testkit::net::Net;

use crate::measure::config;

/// Size of each value, in bytes.
pub const VALUE: usize = 100;
/// Virtual time within which the replicas must converge.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
const WRITER: &str = "n000";
const PEER: &str = "n001";

/// The cost of converging.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// Bytes sent by both replicas.
    pub bytes: u64,
    /// Size of the changed keys and values, in bytes.
    pub payload: u64,
    /// Combined processing time of both replicas.
    pub time: Duration,
    /// Number of reconciliations performed.
    pub comparisons: u64,
}

/// Two identical, disconnected replicas whose keys each hold a string of [`VALUE`] bytes.
#[derive(Debug)]
pub struct PartitionedPair {
    net: Net,
    keys: usize,
    rng: Rng,
    /// The cost of the initial sync into the empty second replica.
    pub whole: Outcome,
}

impl PartitionedPair {
    /// Writes `keys` keys to one replica and syncs the other. Before the sync, keys are overwritten
    /// in random order, `history` times each on average.
    ///
    /// # Errors
    ///
    /// Returns a message if a replica fails or the replicas do not converge. Neither is expected.
    pub fn new(keys: usize, history: usize) -> Result<Self, String> {
        let (mut net, mut rng) = (Net::default().without_log(), Rng::new(1));
        for at in 0..2 {
            let mut config = config(at, 2)?;
            // Do not keep tombstones for absent peers.
            config.timing.away = Duration::ZERO;
            net.put(Replica::new(config, net.now));
        }
        (0..keys).try_for_each(|key| put(&mut net, key, 0))?;
        for round in 1..=history {
            (0..keys).try_for_each(|_| put(&mut net, rng.below(keys), round))?;
        }
        let whole = Outcome {
            bytes: 0,
            payload: 0,
            time: Duration::ZERO,
            comparisons: 0,
        };
        let mut parted = Self {
            net,
            keys,
            rng,
            whole,
        };
        parted.whole = parted.sync_replicas(keys)?;
        Ok(parted)
    }

    /// Changes `keys` keys during the partition, then reconnects the replicas. If
    /// `collect_tombstone` is set, also deletes a key and collects its tombstone, which forces a
    /// reconciliation.
    ///
    /// # Errors
    ///
    /// Returns a message if a replica fails, the tombstone is not collected, or the replicas do not
    /// converge. None of these is expected.
    pub fn change(&mut self, keys: usize, collect_tombstone: bool) -> Result<Outcome, String> {
        let mut changed = std::collections::BTreeSet::new();
        while changed.len() < keys {
            changed.insert(self.rng.below(self.keys));
        }
        for key in changed {
            put(&mut self.net, key, usize::MAX)?;
        }
        if collect_tombstone {
            let now = self.net.now;
            let first = &mut self.net[WRITER];
            put_in(first, now, b"gone", "x")?;
            first
                .delete(now, b"gone")
                .map_err(|error| error.to_string())?;
            self.net.run(Duration::from_secs(1));
            if self.net[WRITER].status().records > 0 {
                return Err("the tombstone was not collected".to_owned());
            }
        }
        self.sync_replicas(keys)
    }

    fn sync_replicas(&mut self, changed: usize) -> Result<Outcome, String> {
        let counts = |net: &Net| net.replicas().map(Replica::counts).collect::<Vec<_>>();
        let before = counts(&self.net);
        let began = Instant::now();
        self.net.connect(WRITER, PEER);
        let deadline = self.net.now + SYNC_TIMEOUT;
        while self.net[WRITER].context() != self.net[PEER].context() {
            if self.net.now >= deadline {
                return Err("the replicas did not converge".to_owned());
            }
            self.net.run_millis(50);
        }
        let time = began.elapsed();
        let after = counts(&self.net);
        self.net.disconnect(WRITER, PEER);
        let risen = |of: fn(&Counts) -> u64| {
            let pairs = before.iter().zip(&after);
            pairs.map(|(before, after)| of(after) - of(before)).sum()
        };
        Ok(Outcome {
            bytes: risen(|counts| counts.bytes_sent),
            payload: (changed * (name(0).len() + VALUE)) as u64,
            time,
            comparisons: risen(|counts| counts.comparisons_received),
        })
    }
}

fn name(key: usize) -> String {
    format!("key/{key:08}")
}

fn put(net: &mut Net, key: usize, round: usize) -> Result<(), String> {
    let value = format!("{:0width$}", key ^ round, width = VALUE);
    let now = net.now;
    put_in(&mut net[WRITER], now, name(key).as_bytes(), &value)
}

fn put_in(replica: &mut Replica, now: Time, key: &[u8], value: &str) -> Result<(), String> {
    let wall = now.since(Time::ZERO).as_millis() as u64;
    let put = replica.update::<LwwRegister<String>, (), UpdateError>(now, wall, key, |register| {
        register.set(value);
        Ok(())
    });
    put.map_err(|error| error.to_string())
}
