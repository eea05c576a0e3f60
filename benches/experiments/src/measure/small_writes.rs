//! Measures the latency of small writes during a large transfer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::Args;

use super::latency;
use super::report::{Cell, Column, cells, number, text};
use super::threads::Node;
use super::times::Times;

pub(super) const COLUMNS: [Column; 9] = [
    text("", 44),
    number("seen", "", 0),
    number("p50", "us", 0),
    number("p99", "us", 0),
    number("most", "us", 0),
    number("took", "s", 2),
    number("payload", "MB", 1),
    number("received", "MB", 1),
    number("ratio", "", 2),
];

#[derive(Debug, Args)]
pub(super) struct SmallWrites {
    /// Number of small writes per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) rate: u32,
}

/// The small writes of one experiment. All their timestamps are relative to `began`.
pub(super) struct WriteProbe {
    rate: u32,
    began: Instant,
}

impl SmallWrites {
    pub(super) fn begin(&self) -> WriteProbe {
        WriteProbe {
            rate: self.rate,
            began: Instant::now(),
        }
    }
}

impl WriteProbe {
    /// Runs `act` while measuring the latency of small writes from `writer` to `reader`. The result
    /// also holds the duration of `act`.
    pub(super) fn measure_during(
        &self,
        (writer, reader): (&Node, &Node),
        act: impl FnOnce() -> Result<()>,
    ) -> Result<Times> {
        let (began, since) = (self.began, Instant::now());
        let watch = latency::watch(reader.store.clone(), began, 0)?;
        let watcher = reader.runtime.spawn(watch);
        let done = Arc::new(AtomicBool::new(false));
        let (store, until, interval) = (
            writer.store.clone(),
            Arc::clone(&done),
            Duration::from_secs(1) / self.rate,
        );
        let writes = std::thread::spawn(move || -> Result<()> {
            let mut at = 0;
            while !until.load(Ordering::Relaxed) {
                std::thread::sleep(interval);
                latency::write(&store, began, at % 1000)?;
                at += 1;
            }
            latency::write(&store, began, u32::MAX)
        });
        let acted = act();
        let took = since.elapsed();
        done.store(true, Ordering::Relaxed);
        match writes.join() {
            Ok(written) => written?,
            Err(_) => bail!("the writer panicked"),
        }
        acted?;
        let waiting = tokio::runtime::Builder::new_current_thread().build()?;
        let times = waiting.block_on(watcher);
        Ok(Times::of(times.context("the watcher panicked")??, took))
    }

    /// Like [`measure_during`](Self::measure_during), but without any other load.
    pub(super) fn alone(&self, nodes: (&Node, &Node)) -> Result<Times> {
        self.measure_during(nodes, || {
            std::thread::sleep(Duration::from_secs(2));
            Ok(())
        })
    }
}

/// Builds a report row from `times`, leaving the columns about the large transfer empty.
pub(super) fn row(what: &str, times: &Times) -> Vec<Cell> {
    let micros = [50.0, 99.0, 100.0].map(|percent| Cell::from(times.micros(percent)));
    let mut row = cells![what, times.count()];
    row.extend(micros);
    row.resize(COLUMNS.len(), Cell::None);
    row
}
