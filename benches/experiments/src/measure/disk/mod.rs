//! Measures the cost of persistence: update overhead, `persisted` latency, startup time and disk
//! usage.

mod large;
mod updates;

pub(super) use large::newest;

use anyhow::Result;
use clap::Args;

use super::report::{About, Cell, Column, Output, Report, number, processors, text};

const COLUMNS: [Column; 5] = [
    text("", 60),
    text("unit", 8),
    number("here", "", 2),
    number("beside", "", 2),
    number("ratio", "", 2),
];

/// Measure a persistent store with many keys: update cost, startup time, disk usage and fsync
/// latency
#[derive(Debug, Args)]
pub(crate) struct Disk {
    /// Number of keys, each with a 100-byte value. The minimum keeps snapshots large enough to
    /// measure
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(300_000..))]
    keys: u32,
}

impl Disk {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!("Persistent store with {} keys", self.keys),
            counted: format!(
                "One in-process node ({} processors) with a data directory under {}. Each row \
                 names its baseline after the semicolon: the same without a data directory, or \
                 the payload size. CPU time is per thread. The first rows increment counters in \
                 random order.",
                processors(),
                std::env::temp_dir().display()
            ),
            columns: &COLUMNS,
        });
        let mut row = |what: &str, unit: &str, here: f64, beside: Option<f64>| {
            let ratio = beside.map(|beside| here / beside);
            let cells = [
                what.into(),
                unit.into(),
                here.into(),
                beside.into(),
                ratio.into(),
            ];
            report.row(Vec::<Cell>::from(cells))
        };
        let keys = self.keys as usize;
        updates::measure(keys, &mut row)?;
        large::measure(keys, &mut row)?;
        Ok(report)
    }
}

/// A callback that adds a report row: description, unit, measured value and baseline.
type Row<'r> = &'r mut dyn FnMut(&str, &str, f64, Option<f64>) -> Result<()>;
