//! The motivating workload from `actor-ts`: many sets, written on one of three nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use dd_extension::Keys;
use dd_extension::types::OrSet;

use super::report::{About, Column, Output, Report, cells, number};
use super::threads::{self, Node};
use super::times::Times;
use super::traffic::{self, Sent};

const SETS: Keys<OrSet<String>> = Keys::with_prefix("set/");

/// Write many small sets on one of three nodes: time to converge, and latency of a later change
#[derive(Debug, Args)]
pub(crate) struct Original {
    /// Number of sets
    #[arg(long, default_value_t = 10_000)]
    pub(super) keys: usize,
    /// Number of elements per set
    #[arg(long, default_value_t = 10)]
    pub(super) elements: usize,
    /// Number of sets to change afterwards, one at a time
    #[arg(long, default_value_t = 100)]
    pub(super) changes: usize,
}

/// The results of one run.
pub(super) struct Measured {
    written: Duration,
    /// Time from the first write until all nodes had all sets.
    pub(super) all: Duration,
    sent: Sent,
    /// Time from each change until the subscribers on both other nodes were notified.
    pub(super) changes: Times,
}

const COLUMNS: [Column; 9] = [
    number("keys", "", 0),
    number("elements of each", "", 0),
    number("written locally", "s", 3),
    number("all have all", "s", 3),
    number("frames, key and receiver", "B", 1),
    number("UDP, key and receiver", "B", 1),
    number("frames in all", "B", 0),
    number("one change seen, p50", "ms", 2),
    number("one change seen, p99", "ms", 2),
];

impl Original {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "Sets written on one of three nodes, until all three have converged".to_owned(),
            counted: "Bytes: frames that all three nodes passed to the transport, and whole UDP \
                      datagrams including QUIC overhead. Afterwards, one set is changed and \
                      timed until subscribers on both other nodes are notified."
                .to_owned(),
            columns: &COLUMNS,
        });
        let measured = self.measure()?;
        let receivers = (self.keys * 2) as f64;
        report.row(cells![
            self.keys,
            self.elements,
            measured.written.as_secs_f64(),
            measured.all.as_secs_f64(),
            measured.sent.frames as f64 / receivers,
            measured.sent.udp as f64 / receivers,
            measured.sent.frames,
            measured.changes.micros(50.0) / 1e3,
            measured.changes.micros(99.0) / 1e3,
        ])?;
        Ok(report)
    }

    pub(super) fn measure(&self) -> Result<Measured> {
        let nodes = threads::start(3)?;
        let before = traffic::sent(&nodes)?;
        let began = Instant::now();
        for at in 0..self.keys {
            nodes[0]
                .store
                .update(&SETS.key(format!("{at:06}")), |set| {
                    for element in 0..self.elements {
                        set.insert(&format!("element-{element}"));
                    }
                })?;
        }
        let written = began.elapsed();
        threads::equal(&nodes)?;
        let all = began.elapsed();
        let sent = traffic::sent(&nodes)?.since(before);
        let changes = super::block_on(self.changes(&nodes))?;
        nodes.into_iter().try_for_each(Node::stop)?;
        Ok(Measured {
            written,
            all,
            sent,
            changes,
        })
    }

    async fn changes(&self, nodes: &[Node]) -> Result<Times> {
        let start = Instant::now();
        let mut times = Vec::new();
        for at in 0..self.changes {
            let key = SETS.key(format!("{:06}", at * 7919 % self.keys.max(1)));
            let mut watchers = Vec::new();
            for Node { store, .. } in &nodes[1..] {
                let mut watcher = store.subscribe(&key)?;
                watcher.next().await.context("the store was stopped")?;
                watchers.push(watcher);
            }
            let began = Instant::now();
            nodes[0].store.update(&key, |set| set.insert("one more"))?;
            for watcher in &mut watchers {
                watcher.next().await.context("the store was stopped")?;
            }
            times.push(began.elapsed());
        }
        Ok(Times::of(times, start.elapsed()))
    }
}
