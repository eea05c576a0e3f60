//! Measures the cost for two replicas to converge after a network partition.

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use dd_sim::partition::{Outcome, PartitionedPair, VALUE};

use super::report::{About, Cell, Column, Output, Report, cells, number, text};

const COLUMNS: [Column; 7] = [
    text("how", 18),
    number("changed", "keys", 0),
    number("payload", "B", 0),
    number("bytes", "B", 0),
    number("ratio", "", 2),
    number("over, each", "B", 1),
    number("work of both", "ms", 1),
];

/// Measure the traffic and time for two replicas with many keys to converge after a partition
///
/// One replica changes some keys during the partition. The experiment covers both a normal sync of
/// the missing events and a reconciliation, which is needed when a tombstone has already been
/// collected.
#[derive(Debug, Args)]
pub(crate) struct Partition {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000)]
    keys: usize,
    /// Numbers of keys to change during the partition, each measured separately. Each must be
    /// between 1 and `--keys`
    #[arg(long, value_delimiter = ',', default_value = "1,100,10000,100000")]
    changed: Vec<usize>,
    /// Average number of times each key is overwritten beforehand, in random order
    #[arg(long, default_value_t = 0)]
    history: usize,
}

impl Partition {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        self.check()?;
        let mut report = output.begin(About {
            title: format!(
                "Two replicas with {} keys, some changed during a partition: the cost of \
                 converging",
                self.keys
            ),
            counted: format!(
                "Two replicas on one thread, without a network. Keys are 12 bytes, and each is a \
                 register with a {VALUE}-byte string that was written {} times. Payload: changed \
                 keys and values. Bytes: frames in both directions. Over: bytes beyond the \
                 payload, per changed key. Time: combined processing time of both replicas.",
                self.history + 1
            ),
            columns: &COLUMNS,
        });
        let mut parted =
            PartitionedPair::new(self.keys, self.history).map_err(|what| anyhow!(what))?;
        report.row(row("an empty replica", self.keys, &parted.whole))?;
        for (what, forgotten) in [("by events", false), ("by reconciliation", true)] {
            for changed in &self.changed {
                let outcome = parted.change(*changed, forgotten);
                let outcome = outcome.map_err(|what| anyhow!(what))?;
                if (outcome.comparisons > 0) != forgotten {
                    return Err(anyhow!("{what}: {} reconciliations", outcome.comparisons));
                }
                report.row(row(what, *changed, &outcome))?;
            }
        }
        Ok(report)
    }

    /// Checks that every `--changed` value is between 1 and the number of keys.
    fn check(&self) -> Result<()> {
        for changed in &self.changed {
            ensure!(
                (1..=self.keys).contains(changed),
                "with {} keys, {changed} can't be changed: --changed must be between 1 and --keys",
                self.keys
            );
        }
        Ok(())
    }
}

fn row(what: &str, changed: usize, outcome: &Outcome) -> Vec<Cell> {
    let (bytes, payload) = (outcome.bytes as f64, outcome.payload as f64);
    cells![
        what,
        changed,
        outcome.payload,
        outcome.bytes,
        bytes / payload,
        (bytes - payload) / changed as f64,
        outcome.time.as_secs_f64() * 1e3,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_changed_counts_are_rejected() {
        let check = |keys, changed| {
            let partition = Partition {
                keys,
                changed: vec![1, changed],
                history: 0,
            };
            partition.check()
        };
        check(10, 10).unwrap();
        for (keys, changed) in [(10, 100), (10, 0), (0, 1)] {
            let error = check(keys, changed).unwrap_err().to_string();
            assert!(error.contains("can't be changed"), "{error}");
        }
    }
}
