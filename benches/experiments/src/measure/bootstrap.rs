//! Measures how an empty node catches up with a populated cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use dd_extension::types::{LwwRegister, OrSet};
use dd_extension::{Key, Keys};

use super::report::{About, Cell, Output, Report, cells, processors};
use super::small_writes::{COLUMNS, SmallWrites, row};
use super::threads::{self, Node, equal, until};

const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
const REMOVED: Keys<LwwRegister<u64>> = Keys::with_prefix("gone/");
const BLOB: Key<LwwRegister<Vec<u8>>> = Key::new("blob");
const SET: Key<OrSet<u64>> = Key::new("set");
/// Size of a regular value in bytes.
const VALUE: usize = 100;
const MEMBERS: u64 = 20_000;

/// Measure the initial sync of an empty node: time, traffic, each peer's share, and the latency of
/// concurrent small writes between two peers
#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Number of keys, each with a 100-byte value. They are written in a scattered order
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Size of one additional large value, in bytes
    #[arg(long, default_value_t = 10_000_000)]
    blob: usize,
    /// Number of populated nodes (at least two)
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..=9))]
    full: u8,
    /// Number of extra keys that are deleted and garbage-collected before the node joins
    #[arg(long, default_value_t = 1_000)]
    removed: usize,
    #[command(flatten)]
    small: SmallWrites,
}

impl Bootstrap {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!(
                "An empty node joins {} nodes that hold {} keys: small writes before and during \
                 the sync",
                self.full, self.keys
            ),
            counted: format!(
                "{} in-process nodes over QUIC on loopback, each with its own runtime and thread \
                 ({} processors). All but one hold keys with {VALUE}-byte values, one value of \
                 {} bytes and a set of {MEMBERS} elements, and have deleted and \
                 garbage-collected {} other keys. The remaining node starts empty. Payload: \
                 keys, values and elements. Received: frames. In brackets: each peer's share of \
                 the events sent. Meanwhile, the first node writes {} times per second and the \
                 second measures the latency.",
                self.full + 1,
                processors(),
                self.blob,
                self.removed,
                self.small.rate
            ),
            columns: &COLUMNS,
        });
        let addresses = threads::addresses(usize::from(self.full) + 1)?;
        let full: Vec<Node> = (0..usize::from(self.full))
            .map(|at| Node::start(at, &addresses[..usize::from(self.full)]))
            .collect::<Result<_>>()?;
        threads::ready(&full)?;
        self.fill(&full[0])?;
        equal(&full)?;
        self.remove(&full)?;
        let [writer, reader, ..] = &full[..] else {
            bail!("at least two populated nodes are required");
        };
        let small = self.small.begin();
        let quiet = small.alone((writer, reader))?;
        report.row(row("small writes before", &quiet))?;

        let payload = self.keys * (VALUE + 14) + self.blob + MEMBERS as usize * 8;
        let joined = Instant::now();
        let joiner = Node::start(full.len(), &addresses)?;
        let mut took = Duration::ZERO;
        let measure_during = small.measure_during((writer, reader), || {
            until("the new node has caught up", || {
                Ok(joiner.store.status()?.replica.keys >= self.keys)
            })?;
            took = joined.elapsed();
            Ok(())
        })?;
        report.row(row("small writes during the sync", &measure_during))?;
        let status = joiner.store.status()?.replica;
        let brought = status.peers.iter().map(|peer| peer.brought);
        let all = brought.clone().sum::<u64>().max(1);
        let shares = brought.map(|events| format!("{} %", events * 100 / all));
        let shares: Vec<String> = shares.collect();
        let received = status.counts.bytes_received;
        let (none, payload, received) = (Cell::None, payload as f64, received as f64);
        report.row(cells![
            format!("caught up ({})", shares.join(", ")),
            none.clone(),
            none.clone(),
            none.clone(),
            none,
            took.as_secs_f64(),
            payload / 1e6,
            received / 1e6,
            received / payload,
        ])?;
        let mut all = full;
        all.push(joiner);
        equal(&all)?;
        all.into_iter().try_for_each(Node::stop)?;
        Ok(report)
    }

    /// Creates and deletes keys, then waits until every node has collected the tombstones.
    fn remove(&self, full: &[Node]) -> Result<()> {
        let gone = |at| REMOVED.key(format!("{at:08}"));
        for at in 0..self.removed {
            full[0].store.update(&gone(at), |value| value.set(&0))?;
        }
        for at in 0..self.removed {
            full[0].store.delete(&gone(at))?;
        }
        for node in full {
            until("the tombstones are collected", || {
                let replica = node.store.status()?.replica;
                let forgotten = replica.counts.records_forgotten >= self.removed as u64;
                Ok(forgotten && replica.records == 0)
            })?;
        }
        equal(full)
    }

    fn fill(&self, node: &Node) -> Result<()> {
        for at in 0..self.keys {
            let value = format!("{at:0VALUE$}");
            // The keys are sent in their own order, which is rarely that of the writes. The factor
            // is a prime, so every key is written once.
            let key = VALUES.key(format!(
                "{:08}",
                at as u64 * 2_654_435_761 % self.keys as u64
            ));
            node.store.update(&key, |register| register.set(&value))?;
        }
        node.store
            .update(&BLOB, |blob| blob.set(&vec![7; self.blob]))?;
        node.store.update(&SET, |set| {
            for element in 0..MEMBERS {
                set.insert(&element);
            }
        })?;
        Ok(())
    }
}
