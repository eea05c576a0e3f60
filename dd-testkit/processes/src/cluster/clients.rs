//! Queries of a node's status page and Redis server.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result};
use dd_testkit::redis::Client;
use serde_json::Value;

use super::{PollTimeout, TIMEOUT, node_named};

/// Fetches `path` from the status page at the address `page`.
pub fn fetch_json(page: &str, path: &str) -> Result<Value> {
    let mut stream = TcpStream::connect(page)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {page}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").context("no HTTP body")?;
    serde_json::from_str(body).with_context(|| format!("{path}: {body}"))
}

/// Returns the numeric field `name` in `section` of `INFO`.
pub fn info(client: &mut Client, section: &str, name: &str) -> Result<u64> {
    let reply = client
        .ask(&format!("INFO {section}"))
        .context("asking for INFO")?;
    let mut lines = reply.split("\\r\\n");
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    Ok(value
        .with_context(|| format!("no {name} in {reply}"))?
        .parse()?)
}

/// Waits until `nodes` agree that one of them is the primary, and returns it with its term.
/// `replication` returns the text of a node's `INFO replication`.
pub fn await_primary(
    nodes: &[usize],
    mut replication: impl FnMut(usize) -> Result<String>,
) -> Result<(usize, u64)> {
    let timeout = PollTimeout::begin();
    loop {
        let views = nodes.iter().map(|at| primary_in(&replication(*at)?));
        let views = views.collect::<Result<Vec<_>>>()?;
        if let Some(primary) = views[0]
            && nodes.contains(&primary.0)
            && views.iter().all(|view| *view == views[0])
        {
            return Ok(primary);
        }
        timeout.wait(format_args!("the primaries and terms are {views:?}"))?;
    }
}

fn primary_in(info: &str) -> Result<Option<(usize, u64)>> {
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    match (field("primary_node:"), field("primary_term:")) {
        (Some(node), Some(term)) => Ok(Some((node_named(node)?, term.parse()?))),
        _ => Ok(None),
    }
}
