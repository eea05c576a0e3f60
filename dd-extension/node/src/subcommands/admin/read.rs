//! The admin commands that read stored data.

use std::io::{Write, stdout};
use std::path::Path;

use crdt_core::printable;
use dd_store::by_bytes::Database;
use serde::Serialize;
use serde::de::DeserializeOwned;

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
    db: &DatabaseSelector,
    argument: &str,
) -> Result<(), Failure> {
    let is_empty = |reply: &Values| reply.values.is_empty();
    let (key, reply) = look_up(node, db, argument, Request::Get, is_empty)?;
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
    let (key, writes) = look_up(node, db, argument, Request::Who, Writes::is_empty)?;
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
    db: &DatabaseSelector,
    prefix: &str,
) -> Result<(), Failure> {
    let prefix = parse_prefix(prefix);
    ignore_broken_pipe(print_keys(&node.socket()?, db.get()?, &prefix, node.json))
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

/// Sends `request` for the key `argument`, and returns the store key with the reply. If that reply
/// is empty, prefers any other interpretation of `argument` whose reply is not.
fn look_up<T: DeserializeOwned>(
    node: &NodeSelector,
    db: &DatabaseSelector,
    argument: &str,
    request: fn(String) -> Request,
    is_empty: impl Fn(&T) -> bool,
) -> Result<(String, T), Failure> {
    let key = db.store_key(&parse_key(argument))?;
    let socket = node.socket()?;
    let reply = send_request(&socket, &request(key.clone()))?;
    if is_empty(&reply) {
        for other in other_readings(argument) {
            let other = db.store_key(&other)?;
            let reply = send_request(&socket, &request(other.clone()))?;
            if !is_empty(&reply) {
                return Ok((other, reply));
            }
        }
    }
    Ok((key, reply))
}

/// Prints all keys, a page at a time.
fn print_keys(
    socket: &Path,
    database: Option<Database>,
    prefix: &str,
    json: bool,
) -> Result<(), Failure> {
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
                let key = serde_json::to_string(key)?;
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
    Ok(())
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
