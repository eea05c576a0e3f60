//! The admin commands that bring back earlier or set-aside data.

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Args;

use super::selectors::{DatabaseSelector, NodeSelector};
use crate::control::client::send_request;
use crate::control::databases::store_prefix;
use crate::control::protocol::{self, Request};
use crate::control::replies::{MergedAside, Restored, Reverted};
use crate::control::status::Status;
use crate::control::upload;
use crate::dates::arguments::{in_both_zones, parse_past_time};
use crate::error::Failure;
use crate::subcommands::key_words::{KeyLister, describe_key, parse_key, parse_prefix};
use crate::subcommands::report::counted;

/// The argument of `--from` that selects standard input.
const STDIN: &str = "-";
/// Maximum number of skipped keys to list after a revert. `--json` lists all of them.
const MAX_SKIPPED_KEYS: usize = 10;

/// The state to restore from.
#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RestoreSource {
    /// Restore from a backup: any node's data directory or .dd file, or `-` for standard input
    #[arg(long, value_name = "PATH")]
    from: Option<PathBuf>,
    /// Restore the state at this time (needs --history): 14:03 (UTC), 14:03+02:00, "2026-12-22
    /// 14:03" or 10m (ten minutes ago)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    at: Option<SystemTime>,
}

impl RestoreSource {
    fn for_node(&self) -> Result<protocol::RestoreSource, Failure> {
        match (&self.from, self.at) {
            (Some(from), _) if from != Path::new(STDIN) => {
                Ok(protocol::RestoreSource::Backup(std::path::absolute(from)?))
            }
            (Some(_), _) if stdin().is_terminal() => {
                let why = "refusing to read a backup from a terminal: redirect it with \
                           `--from - < monday.dd`";
                Err(why.into())
            }
            (Some(_), _) => Ok(protocol::RestoreSource::Upload),
            (None, Some(at)) => Ok(protocol::RestoreSource::At(at)),
            (None, None) => Err("specify --from or --at".into()),
        }
    }
}

pub(super) fn restore_keys(
    node: &NodeSelector,
    db: &DatabaseSelector,
    prefix: &str,
    is_exact: bool,
    source: &RestoreSource,
    dry_run: bool,
) -> Result<(), Failure> {
    let source = source.for_node()?;
    let prefix = match is_exact {
        true => db.store_key(&parse_key(prefix))?,
        false => store_prefix(db.get()?, &parse_prefix(prefix)),
    };
    let socket = node.socket()?;
    let send = |dry_run| {
        send_with_backup(&socket, source.clone(), |source| Request::RestoreKeys {
            source,
            prefix: prefix.clone(),
            is_exact,
            dry_run,
        })
    };
    if let protocol::RestoreSource::At(time) = source {
        announce(time);
    }
    if !dry_run && stdin().is_terminal() {
        confirm(&send(true)?.into_parts().0)?;
    }
    let (keys, skipped) = send(dry_run)?.into_parts();
    report_budget_keys(skipped);
    if let protocol::RestoreSource::Backup(backup) = &source
        && dry_run
        && !node.json
    {
        warn_if_other_cluster(&socket, backup)?;
    }
    node.print(&keys, |keys| format_changed_keys(keys, dry_run))
}

pub(super) fn revert(
    node: &NodeSelector,
    name: &str,
    since: SystemTime,
    dry_run: bool,
) -> Result<(), Failure> {
    let socket = node.socket()?;
    let send = |dry_run| {
        let node = name.to_owned();
        send_request::<Reverted>(
            &socket,
            &Request::Revert {
                node,
                since,
                dry_run,
            },
        )
    };
    announce(since);
    if !dry_run && stdin().is_terminal() {
        confirm(&send(true)?.keys)?;
    }
    let reverted = send(dry_run)?;
    report_budget_keys(reverted.skipped_budget_keys);
    node.print(&reverted, |reverted| {
        report_shared_keys(&reverted.shared);
        format_changed_keys(&reverted.keys, dry_run)
    })
}

pub(super) fn merge_aside(node: &NodeSelector, dry_run: bool) -> Result<(), Failure> {
    let merged: MergedAside = node.send(&Request::MergeAside { dry_run })?;
    node.print(&merged, |merged| {
        for key in &merged.incomplete {
            let key = describe_key(key);
            eprintln!("skipped increments because the counter was reset: {key}");
        }
        format_changed_keys(&merged.keys, dry_run)
    })
}

/// Sends the `request` for `source`, and streams a backup unless the node can read it itself.
fn send_with_backup(
    socket: &Path,
    source: protocol::RestoreSource,
    request: impl FnOnce(protocol::RestoreSource) -> Request,
) -> Result<Restored, Failure> {
    if let protocol::RestoreSource::Backup(path) = &source
        && let Some(file) = upload::open_for_node(socket, path)
    {
        return upload::send(socket, &request(protocol::RestoreSource::Upload), file);
    }
    match source {
        protocol::RestoreSource::Upload => upload::send(socket, &request(source), stdin().lock()),
        _ => send_request(socket, &request(source)),
    }
}

fn announce(time: SystemTime) {
    eprintln!("using the state at {}", in_both_zones(time));
}

/// Asks the user to confirm a change to `keys`, because it can't be undone.
fn confirm(keys: &[String]) -> Result<(), Failure> {
    if keys.is_empty() {
        return Ok(());
    }
    let keys = counted(keys.len() as u64, "key");
    eprint!("Change {keys} on all nodes? Use --dry-run to list the keys first. [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err("cancelled: no keys were changed".into()),
    }
}

/// Warns if `backup` is from a different cluster, which may be a mistake.
fn warn_if_other_cluster(socket: &Path, backup: &Path) -> Result<(), Failure> {
    let Ok(backup) = dd_store::verify(backup) else {
        return Ok(());
    };
    let status: Status = send_request(socket, &Request::Status)?;
    if let Some(own) = status.cluster.filter(|own| own != backup.cluster.as_str()) {
        let other = backup.cluster;
        eprintln!("warning: the backup is from cluster {other}, but this node is in cluster {own}");
    }
    Ok(())
}

fn report_budget_keys(skipped: u64) {
    if skipped > 0 {
        eprintln!("skipped keys of budgets ({skipped}): use `count` to correct a stock");
    }
}

fn report_shared_keys(shared: &[String]) {
    if shared.is_empty() {
        return;
    }
    let mut listed: Vec<_> = shared
        .iter()
        .take(MAX_SKIPPED_KEYS)
        .map(|key| describe_key(key))
        .collect();
    if shared.len() > MAX_SKIPPED_KEYS {
        listed.push("…".to_owned());
    }
    let (count, listed) = (shared.len(), listed.join(" "));
    eprintln!("skipped keys that other nodes also wrote ({count}): {listed}");
}

/// Formats the changed keys, one per line. Prints their count to standard error, to keep it out of
/// the list.
fn format_changed_keys(keys: &[String], dry_run: bool) -> String {
    let label = match dry_run {
        true => "keys that would change",
        false => "keys changed",
    };
    eprintln!("{label}: {}", keys.len());
    let mut lister = KeyLister::new();
    keys.iter().map(|key| lister.line(key) + "\n").collect()
}
