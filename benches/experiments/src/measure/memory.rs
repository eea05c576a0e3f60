//! Measures the memory usage of keys and elements.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;

use super::report::{About, Cell, Column, Output, Report, cells, number, text};
use dd_processes::cargo::cargo;

const COLUMNS: [Column; 4] = [
    text("", 44),
    number("each", "B", 1),
    number("its name", "B", 0),
    number("over its name", "B", 1),
];

/// Measure heap bytes per counter, register and set element: when new, after many updates, and
/// after deletion
#[derive(Debug, Args)]
pub(crate) struct Memory {
    /// Number of keys or elements of each kind
    #[arg(long, default_value_t = 1_000_000)]
    items: usize,
}

impl Memory {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: format!(
                "Memory usage of {} keys or elements of each kind",
                self.items
            ),
            counted:
                "Live heap bytes as requested from the allocator, including all of the store's \
                 overhead: index, fingerprints and shapes. One writer, no peers. Its name: the \
                 stored size of the key or element."
                    .to_owned(),
            columns: &COLUMNS,
        });
        for (what, each, name) in heap(self.items)? {
            let over = each - f64::from(name);
            let name = (name > 0).then_some(name);
            report.row(cells![
                what,
                each,
                name,
                name.map_or(Cell::None, |_| over.into())
            ])?;
        }
        Ok(report)
    }
}

/// Runs the `items-heap` binary. Returns each kind of item with its heap bytes per item and the
/// length of its name.
pub(super) fn heap(items: usize) -> Result<Vec<(String, f64, u32)>> {
    let output = cargo()
        .args(["run", "--release", "--quiet", "--package", "experiments"])
        .args(["--bin", "items-heap", "--", &items.to_string()])
        .stderr(Stdio::inherit())
        .output()
        .context("running cargo")?;
    ensure!(output.status.success(), "items-heap failed");
    let rows: Vec<Value> =
        serde_json::from_slice(&output.stdout).context("parsing the output of items-heap")?;
    let row = |row: &Value| {
        let (what, each) = (row[0].as_str()?, row[1].as_f64()?);
        let name = u32::try_from(row[2].as_u64()?).ok()?;
        Some((what.to_owned(), each, name))
    };
    let rows: Option<Vec<_>> = rows.iter().map(row).collect();
    rows.context("items-heap printed no rows")
}
