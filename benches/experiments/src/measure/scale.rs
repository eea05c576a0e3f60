//! Measures the costs of clusters with many nodes, in a single table.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use dd_sim::fleet::{self, Load};
use dd_sim::{readers, regions, wide};

use super::report::{About, Column, Output, Report, cells, number, text};

const COLUMNS: [Column; 3] = [text("of", 68), number("measured", "", 2), text("unit", 8)];

/// Minimum and maximum packet delay between read replicas.
const DELAYS: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(150));
/// Number of members that feed the read replicas.
const MEMBERS: usize = 5;
/// Size of the fleet with which the large one is compared.
const FEW_PODS: usize = 10;

/// Simulate large clusters in virtual time
///
/// Measures the traffic per node during writes and startup, the write latency to many read replicas
/// and to all regions, and the catch-up traffic of a partitioned region.
#[derive(Debug, Args)]
pub(crate) struct Scale {
    /// Number of members. The tests of sessions and own keys use a fifth as many nodes, the
    /// region test twice as many, and the read replica test ten times as many
    #[arg(long, default_value_t = 500)]
    nodes: usize,
    /// Duration of the region's partition, in hours
    #[arg(long, default_value_t = 25, value_parser = clap::value_parser!(u32).range(1..))]
    hours: u32,
}

impl Scale {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        ensure!(
            (20..=500).contains(&self.nodes),
            "--nodes must be between 20 and 500"
        );
        let mut report = output.begin(About {
            title: format!("Large clusters of {} nodes", self.nodes),
            counted: "Replicas in virtual time on one thread. Bytes are frame sizes, excluding \
                      transport and encryption overhead. A packet takes 20 to 150 ms to reach a \
                      read replica, and half the median round trip between two Azure regions to \
                      reach another region."
                .to_owned(),
            columns: &COLUMNS,
        });
        let (nodes, few) = (self.nodes, self.nodes / 10);
        let failed = |error: String| anyhow!(error);
        let all = wide::write(nodes, nodes, 3).map_err(failed)?;
        let some = wide::write(nodes, few, 3).map_err(failed)?;
        let started = wide::start(nodes).map_err(failed)?;
        let share = |times: &[Duration]| {
            let last = times.len().saturating_sub(1);
            times
                .get(last * 99 / 100)
                .map(|time| time.as_secs_f64() * 1e3)
        };
        let (of_readers, of_regions) = (nodes * 10, nodes * 2);
        let all_regions = regions::REGIONS.min(nodes / 5);
        for (of, measured, unit) in [
            (
                format!("{nodes} nodes overwrite once per second: sent per node"),
                all.bytes / 1e3,
                "kB/s",
            ),
            (
                "processing time per replica".to_owned(),
                all.work.as_secs_f64() * 100.0,
                "% core",
            ),
            (
                format!("{few} of {nodes} nodes write: average sent per node"),
                some.bytes / 1e3,
                "kB/s",
            ),
            (
                "one majority write under that load".to_owned(),
                some.confirmed as f64 / 1e3,
                "kB",
            ),
            (
                format!("{nodes} nodes start at once: until all are ready"),
                started.after.as_secs_f64(),
                "s",
            ),
            (
                "sent per node during startup".to_owned(),
                started.bytes / 1e3,
                "kB",
            ),
            (
                "one more node joins: sent per existing node".to_owned(),
                started.joined_bytes / 1e3,
                "kB",
            ),
        ] {
            report.row(cells![of, measured, unit])?;
        }
        for (load, name) in [(Load::Sessions, "sessions"), (Load::OwnKeys, "own keys")] {
            for pods in [FEW_PODS, nodes / 5] {
                let costs = fleet::write(load, pods).map_err(failed)?;
                let of = format!("{pods} pods write {name}: sent per delivered write");
                report.row(cells![of, costs.bytes, "B"])?;
                let micros = costs.work.as_secs_f64() * 1e6;
                report.row(cells!["processing time per delivered write", micros, "µs"])?;
            }
        }
        let read = readers::spread(MEMBERS, of_readers, 5, DELAYS).map_err(failed)?;
        let of = format!("{MEMBERS} writers, {of_readers} read replicas: latency to all, p99");
        report.row(cells![of, share(&read.times), "ms"])?;
        report.row(cells!["copies received per read replica", read.copies, ""])?;
        let of = "they start at once, beside those writes: until all have data";
        report.row(cells![of, read.ready.as_secs_f64(), "s"])?;
        let spread = regions::spread(of_regions, all_regions, 100, 5).map_err(failed)?;
        let of = format!("{of_regions} nodes in {all_regions} regions: latency to all, p99");
        report.row(cells![of, share(&spread.times), "ms"])?;
        report.row(cells!["copies received per node", spread.copies, ""])?;
        let hours = self.hours;
        let cut = regions::cut_off(Duration::from_secs(60 * 60) * hours).map_err(failed)?;
        let of = format!("a region is partitioned for {hours} hours: lost writes");
        report.row(cells![of, cut.lost, ""])?;
        let of = "bytes received after healing, per missing byte";
        report.row(cells![of, cut.bytes as f64 / cut.lacked as f64, ""])?;
        ensure!(cut.lost == 0, "{} writes were lost", cut.lost);
        Ok(report)
    }
}
