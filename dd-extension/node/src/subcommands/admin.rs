//! Admin subcommands, which talk to a running local node over its control socket.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write, stdin, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

use clap::{Args, Subcommand};
use crdt_core::printable;
use dd_store::by_bytes::Database;
use serde_json::{Value, json};
use toml::Table;

use super::key_words::{
    KeyLister, describe_key, key_as_word, other_readings, parse_key, shell_quote,
};
use super::report::{check, counted, report, text};
use crate::config::sources::{DEFAULT_CONFIG, read_file, read_valid_lines};
use crate::control::client::{EXIT_UNREACHABLE, Unreachable, send_request};
use crate::control::databases::{self, Page, store_key, store_prefix};
use crate::control::protocol::{self, Request, SOCKET};
use crate::control::who::Writes;
use crate::control::{backup, upload};
use crate::dates::{in_both_zones, parse_past_time};
use crate::error::Failure;

/// The argument of `--from` that selects standard input.
const STDIN: &str = "-";
/// Maximum number of skipped keys to list after a revert. `--json` lists all of them.
const MAX_SKIPPED_KEYS: usize = 10;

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

/// Selects a Redis database.
#[derive(Args)]
pub(crate) struct DatabaseSelector {
    /// The Redis database, from 0 to 15. Without it, keys are given and listed as they are stored
    #[arg(long, value_name = "NUMBER")]
    db: Option<u8>,
}

impl DatabaseSelector {
    fn get(&self) -> Result<Option<Database>, Failure> {
        self.db.map(databases::database).transpose()
    }

    fn store_key(&self, name: &str) -> Result<String, Failure> {
        Ok(store_key(self.get()?, name))
    }
}

/// Selects the node to contact. Defaults to the node in the configuration file.
#[derive(Args)]
pub(crate) struct NodeSelector {
    /// The node's data directory (its --data option)
    #[arg(long, value_name = "DIR", env = "DD_NODE_DATA")]
    data: Option<PathBuf>,
    /// The node's control socket (its --control option)
    #[arg(long, value_name = "PATH", env = "DD_NODE_CONTROL")]
    control: Option<PathBuf>,
    /// The node's configuration file
    #[arg(
        long,
        value_name = "FILE",
        env = "DD_NODE_CONFIG",
        default_value = DEFAULT_CONFIG
    )]
    config: PathBuf,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl AdminCommand {
    pub(crate) fn run(&self) -> Result<ExitCode, Failure> {
        let (node, request) = match self {
            Self::Members(node) => (node, Request::Members),
            Self::Status { node, .. } => (node, Request::Status),
            Self::Backup { folder, node } => return back_up(node, folder),
            Self::Remove { name, node } => (node, Request::Remove(name.clone())),
            Self::Leave { force: false, node } => (node, Request::Leave),
            Self::Leave { force: true, node } => (node, Request::ForceLeave),
            Self::Renew(node) => (node, Request::Renew),
            Self::Get { key, db, node } => (node, Request::Get(db.store_key(&parse_key(key))?)),
            Self::Who { key, db, node } => (node, Request::Who(db.store_key(&parse_key(key))?)),
            Self::RestoreKeys {
                prefix,
                db,
                exact,
                source,
                dry_run,
                node,
            } => {
                let request = Request::RestoreKeys {
                    source: match (&source.from, source.at) {
                        (Some(from), _) if from == Path::new(STDIN) => {
                            if stdin().is_terminal() {
                                let why = "refusing to read a backup from a terminal: redirect \
                                           it with `--from - < monday.dd`";
                                return Err(why.into());
                            }
                            protocol::RestoreSource::Upload
                        }
                        (Some(from), _) => {
                            protocol::RestoreSource::Backup(std::path::absolute(from)?)
                        }
                        (None, Some(at)) => protocol::RestoreSource::At(at),
                        (None, None) => return Err("specify --from or --at".into()),
                    },
                    prefix: match exact {
                        true => db.store_key(&parse_key(prefix))?,
                        false => store_prefix(db.get()?, &parse_prefix(prefix)),
                    },
                    is_exact: *exact,
                    dry_run: *dry_run,
                };
                (node, request)
            }
            Self::Revert {
                name,
                since,
                dry_run,
                node,
            } => {
                let request = Request::Revert {
                    node: name.clone(),
                    since: *since,
                    dry_run: *dry_run,
                };
                (node, request)
            }
            Self::MergeAside { dry_run, node } => {
                let dry_run = *dry_run;
                (node, Request::MergeAside { dry_run })
            }
            Self::Keys { prefix, db, node } => {
                let prefix = parse_prefix(prefix);
                return ignore_broken_pipe(keys(&node.socket()?, db.get()?, &prefix, node.json));
            }
        };
        let socket = match self {
            // The node must reload its credentials even if the file is broken. It then reports why.
            Self::Renew(_) => node
                .socket()
                .or_else(|error| socket_in(&read_valid_lines(&node.config)).ok_or(error))?,
            _ => node.socket()?,
        };
        if let Some(time) = request.restore_time() {
            eprintln!("using the state at {}", in_both_zones(time));
        }
        if let Some(dry_run) = request.dry_run()
            && stdin().is_terminal()
        {
            confirm(&socket, &dry_run)?;
        }
        let mut reply = match (send_with_backup(&socket, &request), self) {
            // Monitoring tools read standard output, so report the error there.
            (Err(error), Self::Status { check: true, .. }) => return report_check_failure(&error),
            (reply, Self::Get { key, db, .. }) => {
                or_other_reading(reply?, &socket, db, key, Request::Get)?
            }
            (reply, Self::Who { key, db, .. }) => {
                or_other_reading(reply?, &socket, db, key, Request::Who)?
            }
            (reply, _) => reply?,
        };
        if let Some(skipped) = reply["skipped_budget_keys"].as_u64() {
            eprintln!("skipped keys of budgets ({skipped}): use `count` to correct a stock");
            if matches!(request, Request::RestoreKeys { .. }) {
                reply = reply["keys"].take();
            }
        }
        let mut status = 0;
        let text = match &request {
            Request::Status if matches!(self, Self::Status { check: true, .. }) => {
                let (line, code) = check(&reply);
                status = code;
                line
            }
            _ if node.json => format_json(&reply),
            Request::Members => members(&reply)?,
            Request::Status => {
                node.qualify_commands(&mut reply)?;
                report(&reply)?
            }
            Request::Get(key) => {
                if reply["values"].as_array().is_some_and(Vec::is_empty) {
                    eprintln!("key {} not found", describe_key(key));
                }
                values(&reply)
            }
            Request::Who(key) => {
                let lines = serde_json::from_value::<Writes>(reply)?.lines();
                if lines.is_empty() {
                    eprintln!(
                        "key {} not found; it may have been deleted",
                        describe_key(key)
                    );
                }
                lines
            }
            Request::RestoreKeys {
                dry_run, source, ..
            } => {
                if let (true, protocol::RestoreSource::Backup(backup)) = (dry_run, source) {
                    warn_if_other_cluster(&socket, backup)?;
                }
                format_changed_keys(&reply, *dry_run)
            }
            Request::Revert { dry_run, .. } => {
                let shared = reply["shared"].as_array().map_or(&[][..], Vec::as_slice);
                if !shared.is_empty() {
                    let first = shared
                        .iter()
                        .take(MAX_SKIPPED_KEYS)
                        .filter_map(Value::as_str);
                    let first: Vec<_> = first.map(describe_key).collect();
                    let more = if shared.len() > MAX_SKIPPED_KEYS {
                        " …"
                    } else {
                        ""
                    };
                    let (count, first) = (shared.len(), first.join(" "));
                    eprintln!("skipped keys that other nodes also wrote ({count}): {first}{more}");
                }
                format_changed_keys(&reply["keys"], *dry_run)
            }
            Request::MergeAside { dry_run } => {
                let incomplete = reply["incomplete"].as_array().into_iter().flatten();
                for key in incomplete.filter_map(Value::as_str).map(describe_key) {
                    eprintln!("skipped increments because the counter was reset: {key}");
                }
                format_changed_keys(&reply["keys"], *dry_run)
            }
            Request::Renew => {
                for field in reply
                    .as_object_mut()
                    .into_iter()
                    .flat_map(|it| it.values_mut())
                {
                    if let Some(names) = field.as_array() {
                        let names: Vec<_> = names.iter().map(text).collect();
                        *field = match names.is_empty() {
                            true => "none".into(),
                            false => names.join(", ").into(),
                        };
                    }
                }
                format_fields(&reply)
            }
            _ => format_fields(&reply),
        };
        let written = stdout().write_all(text.as_bytes());
        ignore_broken_pipe(written.map_err(Failure::from)).map(|()| ExitCode::from(status))
    }
}

/// Sends `request`, and streams the backup that it names unless the node can read that itself.
fn send_with_backup(socket: &Path, request: &Request) -> Result<Value, Failure> {
    let mut request = request.clone();
    if let Request::RestoreKeys { source, .. } = &mut request {
        if matches!(source, protocol::RestoreSource::Upload) {
            return upload::send(socket, &request, stdin().lock());
        }
        if let protocol::RestoreSource::Backup(path) = source
            && let Some(file) = upload::open_for_node(socket, path)
        {
            *source = protocol::RestoreSource::Upload;
            return upload::send(socket, &request, file);
        }
    }
    send_request(socket, &request)
}

/// Treats a broken pipe as success, for consumers such as `head` that exit early.
fn ignore_broken_pipe<T: Default>(result: Result<T, Failure>) -> Result<T, Failure> {
    let is_closed = |error: &Failure| {
        let error = error.downcast_ref::<io::Error>();
        error.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
    };
    match result {
        Err(error) if is_closed(&error) => Ok(T::default()),
        result => result,
    }
}

/// Prints the monitoring line for a failed status request and returns the exit code.
fn report_check_failure(error: &Failure) -> Result<ExitCode, Failure> {
    let (word, status) = match error.is::<Unreachable>() {
        true => ("UNKNOWN", EXIT_UNREACHABLE),
        false => ("WARNING", 1),
    };
    writeln!(stdout(), "{word}: {error}")?;
    Ok(ExitCode::from(status))
}

impl NodeSelector {
    pub(super) fn socket(&self) -> Result<PathBuf, Failure> {
        let in_data = self.data.as_ref().map(|folder| folder.join(SOCKET));
        let mut socket = self.control.clone().or(in_data);
        let config = || self.config.try_exists();
        if socket.is_none() && config().map_err(|error| Unreachable::at(&self.config, error))? {
            let options = read_file(&self.config)
                .map_err(|error| error.to_string().replacen("error: ", "", 1))?;
            socket = socket_in(&options);
        }
        socket
            .ok_or_else(|| "no node specified: pass the node's --data DIR or --control PATH".into())
    }

    /// Rewrites the suggested commands in `status` so that they can be pasted into the caller's
    /// shell.
    fn qualify_commands(&self, status: &mut Value) -> Result<(), Failure> {
        let program = std::env::args()
            .next()
            .ok_or("cannot determine the name of this executable")?;
        let sudo = std::env::var_os("SUDO_USER").map_or("", |_| "sudo ");
        let selector = match (&self.control, &self.data) {
            (Some(control), _) => Some(("control", control)),
            (None, Some(data)) => Some(("data", data)),
            (None, None) if self.config == Path::new(DEFAULT_CONFIG) => None,
            (None, None) => Some(("config", &self.config)),
        };
        let selector = selector.map(|(option, path)| {
            let path = path.to_string_lossy();
            format!(" --{option} {}", shell_quote(&path))
        });
        let problems = status["problems"].as_array_mut();
        for command in problems.into_iter().flatten().map(|p| &mut p["command"]) {
            if let Some(rest) = command.as_str().and_then(|c| c.strip_prefix("dd-node ")) {
                let selector = selector.as_deref().unwrap_or_default();
                *command = format!("{sudo}{} {rest}{selector}", shell_quote(&program)).into();
            }
        }
        Ok(())
    }
}

/// Returns the control socket of a node whose configuration file has `options`.
fn socket_in(options: &Table) -> Option<PathBuf> {
    let named = |option: &str| options.get(option)?.as_str().map(PathBuf::from);
    named("control").or_else(|| Some(named("data")?.join(SOCKET)))
}

/// Parses a key prefix. A trailing `*` is ignored, as in the line-based command language.
fn parse_prefix(text: &str) -> String {
    parse_key(text.strip_suffix('*').unwrap_or(text))
}

/// Retries a `get` or `who` request whose `reply` is empty, using other interpretations of the key
/// `argument`. Returns the first reply that found something, or else the original `reply`.
fn or_other_reading(
    reply: Value,
    socket: &Path,
    db: &DatabaseSelector,
    argument: &str,
    request: fn(String) -> Request,
) -> Result<Value, Failure> {
    let is_found = |reply: &Value| !reply["values"][0].is_null() || !reply["writes"][0].is_null();
    if !is_found(&reply) {
        for key in other_readings(argument) {
            let other = send_request(socket, &request(db.store_key(&key)?))?;
            if is_found(&other) {
                return Ok(other);
            }
        }
    }
    Ok(reply)
}

/// Warns if `backup` is from a different cluster, which may be a mistake.
fn warn_if_other_cluster(socket: &Path, backup: &Path) -> Result<(), Failure> {
    let Ok(backup) = dd_store::verify(backup) else {
        return Ok(());
    };
    let (backup_cluster, status) = (backup.cluster, send_request(socket, &Request::Status)?);
    match status["cluster"].as_str() {
        Some(own) if own != backup_cluster.as_str() => {
            eprintln!(
                "warning: the backup is from cluster {backup_cluster}, but this node is in \
                 cluster {own}"
            );
        }
        _ => {}
    }
    Ok(())
}

/// Sends the request `dry_run` to preview a change, and asks the user to confirm it, because it
/// can't be undone.
fn confirm(socket: &Path, dry_run: &Request) -> Result<(), Failure> {
    let reply = send_with_backup(socket, dry_run)?;
    let keys = reply.as_array().or(reply["keys"].as_array());
    let count = keys.map_or(0, Vec::len);
    if count == 0 {
        return Ok(());
    }
    let keys = counted(count as u64, "key");
    eprint!("Change {keys} on all nodes? Use --dry-run to list the keys first. [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err("cancelled: no keys were changed".into()),
    }
}

fn format_json(reply: &Value) -> String {
    printable(&reply.to_string()).into_owned() + "\n"
}

fn back_up(node: &NodeSelector, folder: &Path) -> Result<ExitCode, Failure> {
    backup::write(&node.socket()?, folder)?;
    if folder == Path::new(backup::STDOUT) {
        return Ok(ExitCode::SUCCESS);
    }
    let folder = std::path::absolute(folder)?.display().to_string();
    let result = json!({ "folder": folder });
    let text = match node.json {
        true => format_json(&result),
        false => format_fields(&result),
    };
    stdout().write_all(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints all keys, a page at a time.
fn keys(
    socket: &Path,
    database: Option<Database>,
    prefix: &str,
    json: bool,
) -> Result<ExitCode, Failure> {
    let (mut out, mut after, mut is_first) = (stdout().lock(), None, true);
    let mut lister = KeyLister::new();
    if json {
        write!(out, "[")?;
    }
    loop {
        let page = request_page(socket, database, prefix.to_owned(), after.take())?;
        for key in &page.names {
            if json {
                let comma = if is_first { "" } else { "," };
                let key = Value::from(key.as_str()).to_string();
                write!(out, "{comma}{}", printable(&key))?;
            } else if database.is_some() {
                writeln!(out, "{}", key_as_word(key))?;
            } else {
                writeln!(out, "{}", lister.line(key))?;
            }
            is_first = false;
        }
        after = page.after;
        if after.is_none() {
            break;
        }
    }
    if json {
        writeln!(out, "]")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Requests one page of the Redis keys in `database`, or of the store keys if `database` is `None`.
fn request_page(
    socket: &Path,
    database: Option<Database>,
    prefix: String,
    after: Option<String>,
) -> Result<Page, Failure> {
    if let Some(database) = database.map(Database::index) {
        let request = Request::Names {
            database,
            prefix,
            after,
        };
        return Ok(serde_json::from_value(send_request(socket, &request)?)?);
    }
    let reply = send_request(socket, &Request::Keys { prefix, after })?;
    let names: Vec<String> = serde_json::from_value(reply)?;
    let after = names.last().cloned();
    Ok(Page { names, after })
}

/// Formats a table with one row per member or read replica. The last column holds a member's
/// region, if any, or a read replica's source.
fn members(reply: &Value) -> Result<String, Failure> {
    let members = reply
        .as_array()
        .ok_or("invalid reply from the node: expected a list of members")?;
    let column = |name: &str| {
        let texts = members.iter().map(|member| text(&member[name]));
        let texts: Vec<String> = texts.collect();
        let width = texts.iter().map(String::len).max().unwrap_or(0);
        (texts, width)
    };
    let ((names, name), (states, state)) = (column("node"), column("state"));
    let (addresses, address) = column("address");
    let more = members.iter().map(|member| {
        let source = member["source"].as_str();
        let source = source.map(|source| format!("fed by {source}"));
        source.or(member["region"].as_str().map(str::to_owned))
    });
    let mut out = String::new();
    for (((node, how), at), more) in names.iter().zip(&states).zip(&addresses).zip(more) {
        match more {
            Some(more) => writeln!(out, "{node:name$}  {how:state$}  {at:address$}  {more}")?,
            None => writeln!(out, "{node:name$}  {how:state$}  {at}")?,
        }
    }
    Ok(out)
}

/// Formats a key's values, one line per type.
fn values(reply: &Value) -> String {
    let values = reply["values"].as_array().map_or(&[][..], Vec::as_slice);
    let lines = values.iter().map(|value| text(value) + "\n");
    lines.collect()
}

/// Formats the changed keys, one per line. Prints their count to standard error, to keep it out of
/// the list.
fn format_changed_keys(reply: &Value, dry_run: bool) -> String {
    let keys = reply.as_array().map_or(&[][..], Vec::as_slice);
    let label = if dry_run {
        "keys that would change"
    } else {
        "keys changed"
    };
    eprintln!("{label}: {}", keys.len());
    let mut lister = KeyLister::new();
    let keys = keys.iter().filter_map(Value::as_str);
    keys.map(|key| lister.line(key) + "\n").collect()
}

/// Formats each field of a JSON object as a `name: value` line.
fn format_fields(reply: &Value) -> String {
    let format_fields = reply.as_object().into_iter().flatten();
    let lines =
        format_fields.map(|(name, value)| format!("{}: {}\n", name.replace('_', " "), text(value)));
    lines.collect()
}
