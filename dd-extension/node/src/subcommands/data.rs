//! The `verify` and `restore` subcommands, which work on files and need no running node.

use std::fmt::Write as _;
use std::io::{Write as _, stdout};
use std::path::PathBuf;

use clap::Args;
use dd_store::{ClusterId, DataReport, FileDamage, NodeId, restore, restore_for_cluster, verify};

use super::backup_source::BackupSource;
use crate::dates;
use crate::error::Failure;
use crate::process::output::print_error;

/// Checks a data directory, backup or store file by reading it as a starting node would, and
/// summarizes its contents. Changes nothing, so it is safe while the node is running. If anything
/// is damaged, fails and explains what to do.
#[derive(Args)]
pub(crate) struct Verify {
    /// A data directory, a backup directory, a .dd file, or - for standard input
    path: PathBuf,
}

impl Verify {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let backup = BackupSource::open(&self.path)?;
        let mut report = verify(&backup.path).map_err(|error| backup.describe(error))?;
        if backup.is_stdin() {
            report.written = None;
        }
        stdout().write_all(backup.describe(describe(&report)?).as_bytes())?;
        let Some((last, others)) = report.damage.split_last() else {
            return Ok(());
        };
        for damage in others {
            print_error(format_args!("error: {damage}"));
        }
        Err(backup.describe(last).into())
    }
}

/// Formats `report` as `name: value` lines.
fn describe(report: &DataReport) -> Result<String, Failure> {
    let (mut text, tail) = (String::new(), report.bytes - report.whole_to);
    writeln!(text, "node: {} in cluster {}", report.node, report.cluster)?;
    let file = report.file.display();
    writeln!(text, "file: {file}, format {}", report.format)?;
    let written = report.written.and_then(dates::date);
    let written = written.as_deref().unwrap_or("unknown");
    writeln!(text, "written: {written}")?;
    let is_truncated = |damage| matches!(damage, &FileDamage::Behind { .. });
    let end = match (report.damage.iter().any(is_truncated), tail) {
        (true, _) => format!("only up to byte {}", report.whole_to),
        (false, 0) => "yes".to_owned(),
        (false, _) => format!(
            "yes, up to byte {}; the rest is an incomplete commit (in progress or truncated) \
             and is ignored",
            report.whole_to
        ),
    };
    writeln!(text, "whole: {end}")?;
    writeln!(text, "bytes: {}", report.bytes)?;
    writeln!(text, "keys: {}", report.keys)?;
    writeln!(text, "tombstones: {}", report.tombstones)?;
    let members = report.members.iter();
    let members = members.map(|member| format!("{} {}", member.node, member.state));
    let members: Vec<String> = members.collect();
    writeln!(text, "members: {}", members.join(", "))?;
    Ok(text)
}

/// Restores a backup into an empty data directory, for a node of any name. Use it to rebuild a lost
/// cluster or to set up a new machine.
#[derive(Args)]
pub(crate) struct Restore {
    /// The backup: a directory, a .dd file, or - for standard input
    backup: PathBuf,
    /// The data directory to restore into (the node's --data)
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// Name of the node that will use the directory
    #[arg(long)]
    node: NodeId,
    /// Name of the node's cluster, if it differs from the backup's, for example to test with
    /// production data
    #[arg(long)]
    cluster: Option<ClusterId>,
}

impl Restore {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let backup = BackupSource::open(&self.backup)?;
        let restored = match &self.cluster {
            None => restore(&backup.path, &self.folder, &self.node),
            Some(cluster) => restore_for_cluster(&backup.path, &self.folder, cluster, &self.node),
        };
        restored.map_err(|error| backup.describe(error))?;
        let (folder, node) = (self.folder.display(), &self.node);
        writeln!(
            stdout(),
            "Restored the data to {folder}. Start node {node} with its usual command line and \
             --data {folder}. Start any other stopped nodes with empty data directories. If no \
             member is still running, leave out --join-only on all nodes for this start. Don't \
             run this directory alone if it will join a running cluster: it would delete keys whose \
             TTL that cluster has extended. For a copy beside the original cluster, use another \
             secret, and none of its seeds."
        )?;
        Ok(())
    }
}
