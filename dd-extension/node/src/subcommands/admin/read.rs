//! The admin commands that read stored data.

use std::io::{Write, stdout};
use std::path::Path;

use crdt_core::printable;
use dd_store::by_bytes::Database;
use serde::Serialize;

use super::backup_reader::BackupReader;
use super::selectors::{DatabaseSelector, NodeSelector, ignore_broken_pipe};
use crate::control::backup;
use crate::control::client::send_request;
use crate::control::databases::Page;
use crate::control::protocol::Request;
use crate::control::replies::Values;
use crate::control::who::Writes;
use crate::error::Failure;
use crate::subcommands::key_words::{
    KeyLister, describe_key, key_as_word, other_readings, parse_key, parse_prefix,
};

pub(super) fn get(
    node: &NodeSelector,
    backup: Option<&Path>,
    db: &DatabaseSelector,
    argument: &str,
) -> Result<(), Failure> {
    let is_empty = |reply: &Values| reply.values.is_empty();
    let mut backup = backup.map(BackupReader::open).transpose()?;
    let read = |key| match &mut backup {
        Some(backup) => backup.get(key),
        None => node.send(&Request::Get(key)),
    };
    let (key, reply) = look_up(db, argument, read, is_empty)?;
    node.print(&reply, |reply| {
        if is_empty(reply) {
            eprintln!("key {} not found", describe_key(&key));
        }
        let line = |value: &String| format!("{}\n", printable(value));
        reply.values.iter().map(line).collect()
    })
}

pub(super) fn who(
    node: &NodeSelector,
    db: &DatabaseSelector,
    argument: &str,
) -> Result<(), Failure> {
    let read = |key| node.send(&Request::Who(key));
    let (key, writes) = look_up(db, argument, read, Writes::is_empty)?;
    node.print(&writes, |writes| {
        if writes.is_empty() {
            eprintln!(
                "key {} not found; it may have been deleted",
                describe_key(&key)
            );
        }
        writes.lines()
    })
}

pub(super) fn keys(
    node: &NodeSelector,
    backup: Option<&Path>,
    db: &DatabaseSelector,
    prefix: &str,
) -> Result<(), Failure> {
    let prefix = parse_prefix(prefix);
    let database = db.get()?;
    ignore_broken_pipe(match backup {
        Some(path) => {
            let mut backup = BackupReader::open(path)?;
            print_keys(database, node.json, |print| {
                backup.for_each_key(database, &prefix, print)
            })
        }
        None => {
            let socket = node.socket()?;
            print_keys(database, node.json, |print| {
                for_each_key(&socket, database, &prefix, print)
            })
        }
    })
}

pub(super) fn back_up(node: &NodeSelector, folder: &Path) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Written {
        folder: String,
    }

    backup::write(&node.socket()?, folder)?;
    if folder == Path::new(backup::STDOUT) {
        return Ok(());
    }
    let folder = std::path::absolute(folder)?.display().to_string();
    node.print(&Written { folder }, |written| {
        format!("folder: {}\n", printable(&written.folder))
    })
}

/// Calls `read` for the key `argument`, and returns the store key with the reply. If that reply
/// is empty, prefers any other interpretation of `argument` whose reply is not.
fn look_up<T>(
    db: &DatabaseSelector,
    argument: &str,
    mut read: impl FnMut(String) -> Result<T, Failure>,
    is_empty: impl Fn(&T) -> bool,
) -> Result<(String, T), Failure> {
    let key = db.store_key(&parse_key(argument))?;
    let reply = read(key.clone())?;
    if is_empty(&reply) {
        for other in other_readings(argument) {
            let other = db.store_key(&other)?;
            let reply = read(other.clone())?;
            if !is_empty(&reply) {
                return Ok((other, reply));
            }
        }
    }
    Ok((key, reply))
}

/// Receives one key of a list.
type KeyVisitor<'a> = &'a mut dyn FnMut(&str) -> Result<(), Failure>;

/// Prints the keys that `list` passes to its argument.
fn print_keys(
    database: Option<Database>,
    json: bool,
    list: impl FnOnce(KeyVisitor<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut out = stdout().lock();
    let mut is_first = true;
    let mut lister = KeyLister::new();
    if json {
        write!(out, "[")?;
    }
    list(&mut |key| {
        if json {
            let comma = if is_first { "" } else { "," };
            let key = serde_json::to_string(key)?;
            write!(out, "{comma}{}", printable(&key))?;
        } else if database.is_some() {
            writeln!(out, "{}", key_as_word(key))?;
        } else {
            writeln!(out, "{}", lister.line(key))?;
        }
        is_first = false;
        Ok(())
    })?;
    if json {
        writeln!(out, "]")?;
    }
    Ok(())
}

/// Requests the keys of the node at `socket` a page at a time, and passes each to `visit`.
fn for_each_key(
    socket: &Path,
    database: Option<Database>,
    prefix: &str,
    visit: KeyVisitor<'_>,
) -> Result<(), Failure> {
    let mut after = None;
    loop {
        let page = request_page(socket, database, prefix.to_owned(), after)?;
        page.names.iter().try_for_each(|key| visit(key))?;
        after = page.after;
        if after.is_none() {
            return Ok(());
        }
    }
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
        return send_request(socket, &request);
    }
    let names: Vec<String> = send_request(socket, &Request::Keys { prefix, after })?;
    let after = names.last().cloned();
    Ok(Page { names, after })
}
