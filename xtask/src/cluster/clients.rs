//! Queries of a node's status page and Redis server.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result};
use dd_testkit::redis::Client;
use serde_json::Value;

use super::TIMEOUT;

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
