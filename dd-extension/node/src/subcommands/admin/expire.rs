//! The admin command that gives keys a TTL.

use std::time::Duration;

use super::selectors::NodeSelector;
use crate::control::protocol::Request;
use crate::error::Failure;

pub(super) fn expire_all(node: &NodeSelector, prefix: &str, seconds: u32) -> Result<(), Failure> {
    let count: usize = node.send(&Request::ExpireAll {
        prefix: prefix.strip_suffix('*').unwrap_or(prefix).to_owned(),
        ttl: Duration::from_secs(seconds.into()),
    })?;
    node.print(&count, |count| format!("keys that got a TTL: {count}\n"))
}
