//! The `XINFO` command, which describes a stream, its groups and their consumers.

use std::collections::BTreeMap;

use super::groups::{group_of, no_group, shares};
use super::streams::{BLOCK, show};
use crate::keyspace::Reader;
use crate::protocol::arguments::{Arguments, is, to_integer};
use crate::protocol::error_reply::ErrorReply;
use crate::protocol::reply::Reply;
use crate::types::stream::{Id, Pending, RedisStream, RedisStreamView, StreamGroupView};

type Done = Result<(), ErrorReply>;

pub(crate) fn stream(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let stream = r.get::<RedisStream>(args[0])?.ok_or(ErrorReply::NO_KEY)?;
    // With `FULL`, the maximum number of items to show per list.
    let most = match args[1..] {
        [] => None,
        [full] if is(full, "FULL") => Some(10),
        [full, option, count] if is(full, "FULL") && is(option, "COUNT") => {
            let count = usize::try_from(to_integer(count)?).unwrap_or(10);
            Some(if count == 0 { usize::MAX } else { count })
        }
        _ => {
            return Err(ErrorReply::new(
                "ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP.",
            ));
        }
    };
    let (last, added) = stream.end()?;
    let mut entries = stream.entries().between(Id::default(), Id::MAX);
    let len = entries.count_left();
    let first = entries.clone().next();
    reply.map(if most.is_some() { 9 } else { 10 });
    let blocks = len.div_ceil(BLOCK);
    // Clients expect the statistics of Redis's radix tree, so derive them from the length.
    let tree = [
        ("radix-tree-keys", blocks),
        ("radix-tree-nodes", blocks + 1),
    ];
    for (name, number) in [("length", len)].into_iter().chain(tree) {
        reply.text(name);
        reply.count(number);
    }
    let deleted = Id(stream.deleted().get().unwrap_or_default());
    for (name, id) in [
        ("last-generated-id", last),
        ("max-deleted-entry-id", deleted),
    ] {
        reply.text(name);
        reply.text(&id.to_string());
    }
    reply.text("entries-added");
    reply.number(added as i64);
    reply.text("recorded-first-entry-id");
    let begin = first.map_or(Id::default(), |first| first.id);
    reply.text(&begin.to_string());
    if let Some(most) = most {
        reply.text("entries");
        reply.list(len.min(most));
        entries
            .take(most)
            .try_for_each(|found| show(&found, reply))?;
        reply.text("groups");
        return show_all(&stream, most, reply);
    }
    reply.text("groups");
    reply.count(live_groups(stream.groups().iter()).count());
    for (name, found) in [("first-entry", first), ("last-entry", entries.next_back())] {
        reply.text(name);
        match found {
            Some(found) => show(&found, reply)?,
            None => reply.nothing(),
        }
    }
    Ok(())
}

/// Skips the remains of destroyed groups.
fn live_groups<'a>(
    groups: impl Iterator<Item = (Vec<u8>, StreamGroupView<'a>)>,
) -> impl Iterator<Item = (Vec<u8>, StreamGroupView<'a>)> {
    groups.filter(|(_, group)| group.exists())
}

/// Writes a group's progress: `last-delivered-id`, `entries-read` and `lag`.
fn show_progress(
    stream: &RedisStreamView<'_>,
    group: &StreamGroupView<'_>,
    reply: &mut Reply,
) -> Done {
    let (had, (_, added)) = (group.position()?, stream.end()?);
    let lag = stream.entries().unread(&had).count_left();
    reply.text("last-delivered-id");
    reply.text(&had.last().to_string());
    reply.text("entries-read");
    if had.records() == 0 {
        reply.nothing();
    } else {
        reply.number(added as i64 - lag as i64);
    }
    reply.text("lag");
    reply.count(lag);
    Ok(())
}

pub(crate) fn groups(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    let stream = r.get::<RedisStream>(args[0])?.ok_or(ErrorReply::NO_KEY)?;
    reply.list(live_groups(stream.groups().iter()).count());
    for (name, group) in live_groups(stream.groups().iter()) {
        reply.map(6);
        reply.text("name");
        reply.bytes_of(&name);
        reply.text("consumers");
        reply.count(group.consumers().len());
        reply.text("pending");
        reply.count(group.pending().len());
        show_progress(&stream, &group, reply)?;
    }
    Ok(())
}

/// Writes all groups of `stream`, listing up to `most` pending entries per group and per consumer.
fn show_all(stream: &RedisStreamView<'_>, most: usize, reply: &mut Reply) -> Done {
    reply.list(live_groups(stream.groups().iter()).count());
    for (name, group) in live_groups(stream.groups().iter()) {
        reply.map(7);
        reply.text("name");
        reply.bytes_of(&name);
        show_progress(stream, &group, reply)?;
        let pending = group.pending();
        reply.text("pel-count");
        reply.count(pending.len());
        reply.text("pending");
        reply.list(pending.len().min(most));
        for (id, pending) in pending.iter().take(most) {
            let pending = pending?;
            reply.list(4);
            reply.text(&Id(id).to_string());
            reply.bytes_of(&pending.consumer.0);
            reply.number(pending.at as i64);
            reply.number(pending.times as i64);
        }
        let mut by_consumer: BTreeMap<Vec<u8>, Vec<(Id, Pending)>> = BTreeMap::new();
        for (id, pending) in pending.iter() {
            let pending = pending?;
            let own = by_consumer.entry(pending.consumer.0.clone()).or_default();
            own.push((Id(id), pending));
        }
        reply.text("consumers");
        reply.list(group.consumers().len());
        for (name, seen) in group.consumers().iter() {
            let (seen, own) = (seen?, by_consumer.remove(&name).unwrap_or_default());
            reply.map(5);
            reply.text("name");
            reply.bytes_of(&name);
            reply.text("seen-time");
            reply.number(seen.asked as i64);
            reply.text("active-time");
            reply.number(if seen.got == 0 { -1 } else { seen.got as i64 });
            reply.text("pel-count");
            reply.count(own.len());
            reply.text("pending");
            reply.list(own.len().min(most));
            for (id, pending) in own.iter().take(most) {
                reply.list(3);
                reply.text(&id.to_string());
                reply.number(pending.at as i64);
                reply.number(pending.times as i64);
            }
        }
    }
    Ok(())
}

pub(crate) fn consumers(r: Reader<'_>, args: Arguments<'_>, reply: &mut Reply) -> Done {
    r.get::<RedisStream>(args[0])?.ok_or(ErrorReply::NO_KEY)?;
    let group = group_of(r, args[0], args[1])
        .ok_or_else(|| no_group(args[0], args[1]))?
        .1;
    let shares = shares(&group)?;
    reply.list(group.consumers().len());
    for (name, seen) in group.consumers().iter() {
        let seen = seen?;
        let since = |at: u64| r.wall.saturating_sub(at) as i64;
        reply.map(4);
        reply.text("name");
        reply.bytes_of(&name);
        reply.text("pending");
        reply.count(shares.get(&name).copied().unwrap_or(0));
        reply.text("idle");
        reply.number(since(seen.asked));
        reply.text("inactive");
        reply.number(if seen.got == 0 { -1 } else { since(seen.got) });
    }
    Ok(())
}
