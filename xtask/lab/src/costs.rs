//! `cargo xtask costs`: measures the table of protocol costs.

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use dd_sim::costs;

/// Measure what catching up and replicating cost in virtual time, and compare that with the record
#[derive(Debug, Args)]
pub(crate) struct Costs {
    /// Measure these rows instead of the table's, such as 'join load=70 mbit=100'
    #[arg(conflicts_with = "record")]
    rows: Vec<String>,
    /// Replace the recorded figures. If any is worse, say why in the commit
    #[arg(long)]
    record: bool,
}

impl Costs {
    pub(crate) fn run(&self) -> Result<()> {
        let rows = match self.rows.is_empty() {
            true => Vec::from_iter(costs::rows()),
            false => Vec::from_iter(self.rows.iter().map(String::as_str)),
        };
        let comments = costs::TABLE.lines().filter(|line| line.starts_with('#'));
        let mut table = String::from_iter(comments.map(|line| format!("{line}\n")));
        let mut regressions = Vec::new();
        for row in rows {
            let measured = costs::measure(row).map_err(|error| anyhow!(error))?;
            println!("{}", measured.row);
            table += &format!("{}\n", measured.row);
            regressions.extend(measured.regressions);
        }
        for regression in &regressions {
            println!("worse: {regression}");
        }
        if self.record {
            return Ok(std::fs::write(costs::TABLE_PATH, table)?);
        }
        ensure!(regressions.is_empty(), "some costs are worse than recorded");
        Ok(())
    }
}
