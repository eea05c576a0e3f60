//! Admin subcommands, which talk to a running local node over its control socket. `get` and `keys`
//! can read a backup instead.

mod backup_reader;
mod cluster;
mod expire;
mod read;
mod selectors;
mod undo;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::SystemTime;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use self::selectors::DatabaseSelector;
pub(super) use self::selectors::NodeSelector;
use self::undo::RestoreSource;
use crate::dates::arguments::parse_past_time;
use crate::error::Failure;

#[derive(Subcommand)]
pub(crate) enum AdminCommand {
    /// Lists the cluster's members with their address and state, and its read replicas with their
    /// sources
    Members(NodeSelector),
    /// Shows the running node's status, and any problems of the node or cluster with their remedies
    Status {
        /// Print a single line for monitoring. Exits with 0 if healthy, 1 on a warning, 2 on a
        /// critical problem, or 3 if the node does not respond
        #[arg(long)]
        check: bool,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Backs up the running node to an empty directory, from which a node can start. Use `-` to
    /// write a single file for `restore` and `verify` to standard output: dd-node backup - | ssh
    /// host 'umask 077; cat > monday.dd'
    Backup {
        /// An empty directory, or `-` for standard output
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Removes a member permanently. Don't remove a member that is only temporarily down: the
    /// cluster waits for it
    Remove {
        /// The name of the member to remove
        name: String,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Makes the running node hand over its data, leave the cluster permanently and stop. If
    /// restarted with the same data directory, it waits until it is given --rejoin
    Leave {
        /// Leave even if no majority has confirmed all of this node's data
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Makes the running node reload its certificates, passwords, users and tokens. Then checks its
    /// --config file, applies a higher max-memory, and names the options that need a restart
    Renew(NodeSelector),
    /// Prints the values stored at a key
    Get {
        /// The key to look up
        key: String,
        /// Read this backup (a directory, a .dd file, or - for standard input) instead of a running
        /// node
        #[arg(long, value_name = "BACKUP")]
        from: Option<PathBuf>,
        #[command(flatten)]
        db: DatabaseSelector,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Shows which nodes wrote a key's current values, and when, if known
    Who {
        /// The key to look up
        key: String,
        #[command(flatten)]
        db: DatabaseSelector,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Lists all keys, or the keys that start with a prefix
    Keys {
        /// The key prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
        /// Read this backup (a directory, a .dd file, or - for standard input) instead of a running
        /// node
        #[arg(long, value_name = "BACKUP")]
        from: Option<PathBuf>,
        #[command(flatten)]
        db: DatabaseSelector,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Restores keys on all nodes from a backup or an earlier time, and lists the changed keys.
    /// Other keys, including keys that did not exist then, are left unchanged. Fails if no key
    /// matches
    RestoreKeys {
        /// The key prefix, or "" for all keys
        prefix: String,
        #[command(flatten)]
        db: DatabaseSelector,
        /// Restore only the key with exactly this name
        #[arg(long)]
        exact: bool,
        #[command(flatten)]
        source: RestoreSource,
        /// List the keys that would change, without changing them
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Merges the writes in the node's aside-… files back into the store, and lists the keys that
    /// this changed. What other nodes wrote in the meantime is kept
    MergeAside {
        /// Only list the keys that have set-aside writes
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Gives a TTL to the keys with a prefix that have none, and removes the idle timeout that a
    /// release up to 0.1.8 has stored for that prefix
    ExpireAll {
        /// The prefix, as the problem `idle_timeout_ignored` shows it
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        prefix: String,
        /// The TTL in seconds
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        seconds: u32,
        #[command(flatten)]
        node: NodeSelector,
    },
    /// Undoes one node's writes since a given time, on all nodes, and lists the keys. Keys that
    /// other nodes also wrote are left unchanged. The node that runs the command needs --history
    Revert {
        /// The node whose writes to undo
        name: String,
        /// Undo writes after this time: 14:03 (UTC), 14:03+02:00, "2026-12-22 14:03" or 10m (ten
        /// minutes ago)
        #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
        since: SystemTime,
        /// List the keys that would change, without changing them
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        node: NodeSelector,
    },
}

impl AdminCommand {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let done = match self {
            Self::Members(node) => cluster::members(node),
            Self::Status { check: true, node } => return cluster::check_status(node),
            Self::Status { check: false, node } => cluster::status(node),
            Self::Remove { name, node } => cluster::remove(node, name),
            Self::Leave { force, node } => cluster::leave(node, *force),
            Self::Renew(node) => cluster::renew(node),
            Self::Backup { folder, node } => read::back_up(node, folder),
            Self::Get {
                key,
                from,
                db,
                node,
            } => read::get(node, from.as_deref(), db, key),
            Self::Who { key, db, node } => read::who(node, db, key),
            Self::Keys {
                prefix,
                from,
                db,
                node,
            } => read::keys(node, from.as_deref(), db, prefix),
            Self::RestoreKeys {
                prefix,
                db,
                exact,
                source,
                dry_run,
                node,
            } => undo::restore_keys(node, db, prefix, *exact, source, *dry_run),
            Self::Revert {
                name,
                since,
                dry_run,
                node,
            } => undo::revert(node, name, *since, *dry_run),
            Self::MergeAside { dry_run, node } => undo::merge_aside(node, *dry_run),
            Self::ExpireAll {
                prefix,
                seconds,
                node,
            } => expire::expire_all(node, prefix, *seconds),
        };
        done.map(|()| ExitCode::SUCCESS)
    }
}
