//! Reports which nodes wrote a value, and when, if that is known.

use std::collections::HashMap;
use std::time::{Duration, UNIX_EPOCH};

use crdt_core::kernel::{EntryRef, ValueRef};
use crdt_core::{Name, Shape, Timestamp};
use dd_lines::words::as_word;
use serde::{Deserialize, Serialize};

use crate::dates;
use crate::error::Failure;
use crate::node::running::Running;
use crate::node::value::trees;

/// Maximum number of writes listed in one response.
const MAX_WRITES: usize = 1000;
/// Types whose payloads start with a timestamp.
const TIMESTAMPED_TYPES: [&str; 5] = [
    "lww_register",
    "lww_map",
    "counted_register",
    "redis_score",
    "list",
];
/// Types whose payloads have no timestamp. They can appear in the same map as `TIMESTAMPED_TYPES`.
const UNTIMESTAMPED_TYPES: [&str; 2] = ["mv_register", "joined"];

/// The live writes under a key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Writes {
    writes: Vec<Write>,
    /// Number of writes omitted because of `MAX_WRITES`.
    more: usize,
}

/// One live write.
#[derive(Debug, Serialize, Deserialize)]
struct Write {
    shape: String,
    /// The path within the value: a set element or the keys of map entries.
    place: Vec<String>,
    /// The node that made the write, or `None` if it is no longer a member.
    node: Option<String>,
    /// Time of the write by that node's cluster clock, in Unix milliseconds.
    written_ms: Option<u64>,
    /// Start time of the process that made the write, in Unix milliseconds.
    process_started_ms: u64,
}

impl Writes {
    pub(crate) fn collect(node: &Running, key: &str) -> Result<Self, Failure> {
        let members = node.cluster.members();
        let members = members.iter().map(|member| &member.node);
        // A read replica's member list only has the node that it replicates from, so also take
        // names from the profiles that nodes publish.
        let profiles = node.store.status()?.profiles;
        let named = members.chain(profiles.keys()).map(|node| {
            let number = node.incarnation(0, 0).node();
            (number, node.as_str())
        });
        let names: HashMap<u64, &str> = named.collect();
        let (mut writes, mut more) = (Vec::new(), 0);
        for (shape, tree) in trees(&node.store, key)? {
            tree.visit(&mut Vec::new(), &mut |place, entry| {
                if writes.len() == MAX_WRITES {
                    more += 1;
                    return;
                }
                let replica = entry.dot.replica;
                writes.push(Write {
                    shape: shape.to_string(),
                    place: place.iter().map(text).collect(),
                    node: names.get(&replica.node()).map(|name| (*name).to_owned()),
                    written_ms: written(&shape, entry),
                    process_started_ms: replica.incarnation() >> 16,
                });
            });
        }
        Ok(Self { writes, more })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Formats one line per write.
    pub(crate) fn lines(&self) -> String {
        let line = |write: &Write| {
            let place: String = write.place.iter().map(|name| format!(" {name}")).collect();
            let node = write.node.as_deref().unwrap_or("a former member");
            let when = match write.written_ms {
                Some(at) => format!("at {}", date(at)),
                None => format!("after {}", date(write.process_started_ms)),
            };
            format!("{}{place}: {node}, {when}\n", write.shape)
        };
        let mut lines: String = self.writes.iter().map(line).collect();
        if self.more > 0 {
            lines += &format!("and {} more\n", self.more);
        }
        lines
    }
}

fn written(shape: &Shape, entry: EntryRef<'_>) -> Option<u64> {
    let contains_any = |types: &[&str]| types.iter().any(|name| shape.as_str().contains(name));
    let ValueRef::Bytes(payload) = entry.value else {
        return None;
    };
    let (stamp, _) = payload.split_first_chunk()?;
    let at = Timestamp::from_bits(u64::from_be_bytes(*stamp)).millis();
    (contains_any(&TIMESTAMPED_TYPES) && !contains_any(&UNTIMESTAMPED_TYPES)).then_some(at)
}

/// Formats `name` as text, or as hex if it is not printable UTF-8.
fn text(name: &Name) -> String {
    match std::str::from_utf8(name) {
        Ok(name) if !name.contains(char::is_control) => as_word(name).into_owned(),
        _ => name
            .iter()
            .fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}")),
    }
}

fn date(millis: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(millis));
    // A wrong clock can produce a time after the year 9999. Print the raw number in that case.
    time.and_then(dates::date)
        .unwrap_or_else(|| millis.to_string())
}
