//! Measures memory usage after many keys have been created and deleted.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;

use super::chart::Chart;
use super::report::{About, Cell, Column, Output, Report, cells, number, text};
use xtask::cargo::cargo;
use xtask::cluster::{Cluster, NODES, POLL_INTERVAL, Settings};
use xtask::resident;

/// Timeout for all tombstones to be collected.
const TIMEOUT: Duration = Duration::from_secs(300);

const PROCESSES: [Column; 8] = [
    text("", 20),
    number("a", "MiB", 1),
    number("b", "MiB", 1),
    number("c", "MiB", 1),
    number("a of empty", "%", 1),
    number("b of empty", "%", 1),
    number("c of empty", "%", 1),
    number("took", "s", 0),
];
const HEAP: [Column; 4] = [
    text("", 20),
    number("not freed", "MiB", 2),
    number("resident", "MiB", 1),
    number("not freed of empty", "%", 1),
];

/// Measure the memory of three node processes before, during and after creating and deleting keys
#[derive(Debug, Args)]
pub(crate) struct Churn {
    /// Total number of keys per round
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Batch size: number of keys that are created before they are deleted again
    #[arg(long, default_value_t = 10_000)]
    at_once: usize,
    /// Number of rounds. Growth from one round to the next indicates a leak
    #[arg(long, default_value_t = 2)]
    rounds: usize,
    /// Run three stores in one process and count their live heap bytes, which excludes memory that
    /// the allocator retains
    #[arg(long)]
    heap: bool,
}

impl Churn {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let (counted, columns, values): (_, &[Column], &[&str]) = match self.heap {
            true => (
                "Three stores in one process. Shows their combined live heap bytes, and resident \
                 memory, which includes what the allocator retains",
                &HEAP,
                &["not freed"],
            ),
            false => (
                "Three node processes. Shows the resident memory of each (VmRSS, which includes \
                 what the allocator retains; --heap shows live heap bytes)",
                &PROCESSES,
                &["a", "b", "c"],
            ),
        };
        let mut report = output.begin(About {
            title: format!("Memory while {} keys are created and deleted", self.keys),
            counted: format!(
                "{counted}: when empty, at the peak, and after tombstone collection. Over QUIC \
                 on loopback. The first node creates and deletes keys, each a set of one \
                 element, {} at a time.",
                self.at_once
            ),
            columns,
            chart: Chart::bars(&[""], values),
        });
        match self.heap {
            true => self.count_heap(&mut report)?,
            false => self.watch_processes(&mut report)?,
        }
        Ok(report)
    }

    fn watch_processes(&self, report: &mut Report<'_>) -> Result<()> {
        let mut cluster = Cluster::start(Settings::default())?;
        let processes = (0..NODES.len()).map(|at| Ok(cluster.node(at)?.process.child.id()));
        let processes = processes.collect::<Result<Vec<_>>>()?;
        let memory = || processes.iter().map(resident).collect::<Result<Vec<_>>>();
        // Warm up, so that one-time allocations are part of the baseline.
        self.batch(&mut cluster, "warm", 1000)?;
        await_tombstone_gc(&mut cluster)?;
        let before = memory()?;
        let mut line = |what: String, each: &[f64], took: Option<f64>| {
            let mut row = cells![what];
            row.extend(each.iter().map(|now| Cell::from(*now)));
            let shares = each.iter().zip(&before);
            row.extend(shares.map(|(now, then)| Cell::from(now / then * 100.0)));
            row.push(took.into());
            report.row(row)
        };
        line("empty".to_owned(), &before, None)?;
        for round in 1..=self.rounds {
            let mut peak = before.clone();
            let began = Instant::now();
            let mut left = self.keys;
            while left > 0 {
                let count = left.min(self.at_once.max(1));
                self.batch(&mut cluster, &format!("r{round}-{left}"), count)?;
                left -= count;
                let now = memory()?;
                peak = peak.iter().zip(now).map(|(a, b)| b.max(*a)).collect();
            }
            await_tombstone_gc(&mut cluster)?;
            line(format!("peak, round {round}"), &peak, None)?;
            let took = began.elapsed().as_secs_f64();
            line(format!("after GC, round {round}"), &memory()?, Some(took))?;
        }
        cluster.stop()
    }

    fn count_heap(&self, report: &mut Report<'_>) -> Result<()> {
        let numbers = [self.keys, self.at_once, self.rounds];
        report.rows_of(
            cargo()
                .args(["run", "--release", "--quiet", "--package", "lab"])
                .args(["--example", "churn-heap", "--"])
                .args(numbers.map(|number| number.to_string())),
        )
    }

    fn batch(&self, cluster: &mut Cluster, name: &str, count: usize) -> Result<()> {
        let first = cluster.node(0)?;
        first.ask(&format!("repeat {count} insert key-{name}-{{i}} element"))?;
        first.ask(&format!("repeat {count} delete key-{name}-{{i}}"))?;
        Ok(())
    }
}

/// Waits until no node has any keys or tombstones left.
fn await_tombstone_gc(cluster: &mut Cluster) -> Result<()> {
    let began = Instant::now();
    for at in cluster.all() {
        while cluster.number(at, "keys")? + cluster.number(at, "records")? > 0 {
            ensure!(began.elapsed() < TIMEOUT, "keys or tombstones remain");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    // Let the last frames arrive and buffers drain.
    std::thread::sleep(Duration::from_secs(2));
    Ok(())
}
