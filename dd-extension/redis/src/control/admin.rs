//! Administration and monitoring commands.

use std::time::{SystemTime, UNIX_EPOCH};

use crdt_core::kernel::NodeRef;

use crate::command::{Done, Next};
use crate::keyspace::{Reader, key_of};
use crate::protocol::arguments::{Arguments, is, to_count, to_integer, to_millis};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::state::session::Session;

type Answered = Result<Next, ErrorReply>;

pub(crate) fn role(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    match s.shared.is_fed() {
        // A writable node reports itself as a master with no replication log or replicas.
        None => {
            reply.list(3);
            reply.text("master");
            reply.number(0);
            reply.list(0);
        }
        // A read replica does not report which node it replicates from.
        Some(is_fed) => {
            reply.list(5);
            reply.text("slave");
            reply.text("");
            reply.number(0);
            reply.text(if is_fed { "connected" } else { "connect" });
            reply.number(0);
        }
    }
    Ok(Next::GoOn)
}

pub(crate) fn modules(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.list(0);
    Ok(())
}

/// Replies with no latency events, like a Redis server with its default of no latency threshold.
pub(crate) fn no_latencies(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.list(0);
    Ok(())
}

pub(crate) fn latency_reset(_: Arguments<'_>, reply: &mut Reply) -> Done {
    reply.number(0);
    Ok(())
}

pub(crate) fn slow_get(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    /// Default number of entries to return.
    const USUAL: usize = 10;
    let count = match *args {
        [] => USUAL,
        [b"-1"] => usize::MAX,
        [count] => to_count(count)
            .map_err(|_| ErrorReply::new("ERR count should be greater than or equal to -1"))?,
        _ => return Err(ErrorReply::SYNTAX),
    };
    let entries = s.shared.slow_log.newest(count);
    reply.list(entries.len());
    for entry in entries {
        reply.list(6);
        reply.number(entry.id as i64);
        reply.number(entry.at as i64);
        reply.number(entry.took.as_micros() as i64);
        reply.list(entry.words.len());
        entry.words.iter().for_each(|word| reply.bytes_of(word));
        reply.text(&entry.address);
        reply.text(&entry.name);
    }
    Ok(Next::GoOn)
}

pub(crate) fn slow_len(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    reply.count(s.shared.slow_log.len());
    Ok(Next::GoOn)
}

pub(crate) fn slow_reset(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    s.shared.slow_log.clear();
    reply.ok();
    Ok(Next::GoOn)
}

/// Estimates the memory used by the subtree at `place`, by sampling up to `samples` children of
/// each node.
fn size(place: NodeRef<'_>, samples: usize) -> usize {
    /// Bytes per entry: a dot, its value and its index slot. See the documentation on memory use.
    const ENTRY: usize = 48;
    let own = place.entries().map(|entry| match entry.value {
        crdt_core::kernel::ValueRef::Bytes(bytes) => ENTRY + bytes.len(),
        _ => ENTRY,
    });
    let own: usize = own.sum();
    let children = place.children();
    let looked = children.iter().take(samples);
    let sizes: Vec<usize> = looked
        .map(|(name, child)| name.len() + size(child, samples))
        .collect();
    let average = sizes.iter().sum::<usize>() / sizes.len().max(1);
    own + average * children.len()
}

pub(crate) fn memory_usage(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    /// Default number of members to sample.
    const USUAL: usize = 5;
    let samples = match args[1..] {
        [] => USUAL,
        [option, count] if is(option, "SAMPLES") => match to_count(count)? {
            0 => usize::MAX,
            count => count,
        },
        _ => return Err(ErrorReply::SYNTAX),
    };
    let key = key_of(args[0]);
    let Some(values) = r.values.key(&key).filter(|_| r.exists(args[0])) else {
        reply.nothing();
        return Ok(());
    };
    let places = values.shapes().filter_map(|shape| values.place(shape));
    let bytes: usize = places.map(|place| size(place, samples)).sum();
    reply.count(key.len() + bytes);
    Ok(())
}

pub(crate) fn time(_: Arguments<'_>, reply: &mut Reply) -> Done {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    reply.list(2);
    reply.text(&since.as_secs().to_string());
    reply.text(&since.subsec_micros().to_string());
    Ok(())
}

pub(crate) fn wait(_: &mut Session, args: Arguments<'_>, _: &mut Reply) -> Answered {
    let nodes = usize::try_from(to_integer(args[0])?).unwrap_or(0);
    let millis = to_millis(args[1])?;
    Ok(Next::Wait { nodes, millis })
}

/// Fails if the node has no data directory. A node that has one persists its data continuously.
fn check_disk(s: &Session) -> Done {
    let text = "ERR this node has no folder: its data is on the other nodes";
    let disk = s.shared.store.by_bytes().disk()?;
    disk.map(drop).ok_or_else(|| ErrorReply::new(text))
}

pub(crate) fn save(s: &mut Session, _: Arguments<'_>, _: &mut Reply) -> Answered {
    check_disk(s)?;
    Ok(Next::Save)
}

pub(crate) fn bgsave(s: &mut Session, args: Arguments<'_>, reply: &mut Reply) -> Answered {
    if !args.iter().all(|option| is(option, "SCHEDULE")) {
        return Err(ErrorReply::SYNTAX);
    }
    check_disk(s)?;
    reply.word("Background saving started");
    Ok(Next::GoOn)
}

pub(crate) fn lastsave(s: &mut Session, _: Arguments<'_>, reply: &mut Reply) -> Answered {
    let disk = s.shared.store.by_bytes().disk()?;
    let written = disk.and_then(|disk| disk.written);
    let since = written.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    reply.number(since.unwrap_or_default().as_secs() as i64);
    Ok(Next::GoOn)
}
