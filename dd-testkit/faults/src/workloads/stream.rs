//! All nodes append to a stream. A consumer group on node 0 must get every entry once, and so must
//! each client that follows the stream over one connection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_store::Store;
use tokio::time::sleep;

use super::{BURST_SIZE, Workload, duplicates};
use crate::client::{Client, Interrupted, Step};
use crate::history::Write;
use crate::resp::Value;

/// Item numbers from here on belong to bursts.
const BURST_ITEMS: u64 = 1_000_000;
/// Time for a node to deliver the stream entries that it holds back because an earlier entry was
/// lost in a crash. This can take 30 seconds, of which the rest has passed before the final checks.
const RELEASE_TIME: Duration = Duration::from_secs(15);

pub(super) struct Stream;

#[derive(Default)]
pub(super) struct Follower {
    has_group: bool,
    last_id: Option<String>,
    received: Vec<u64>,
}

/// Returns the ID and item of a stream entry.
fn parse(entry: &Value) -> (&str, u64) {
    let entry = entry.array();
    (entry[0].text(), entry[1].array()[1].item())
}

/// Returns the entries in a reply to `XREAD` or `XREADGROUP`.
fn entries(reply: &Value) -> impl Iterator<Item = (&str, u64)> {
    let streams = reply.array().iter();
    streams
        .flat_map(|stream| stream.array()[1].array())
        .map(parse)
}

fn delivered(takes: &[Write]) -> impl Iterator<Item = u64> {
    let replies = takes.iter().filter_map(|take| take.reply.as_ref());
    replies.flat_map(entries).map(|(_, item)| item)
}

async fn follow(client: &mut Client, follower: &mut Follower) -> Step {
    let after = follower.last_id.as_deref().unwrap_or("0");
    let reply = client
        .call(&format!("XREAD STREAMS stream {after}"))
        .await?;
    for (id, item) in entries(&reply) {
        follower.last_id = Some(id.to_owned());
        follower.received.push(item);
    }
    Ok(())
}

async fn consume(client: &mut Client, follower: &mut Follower) -> Step {
    if !follower.has_group {
        match client.call("XGROUP CREATE stream group 0 MKSTREAM").await {
            Err(Interrupted::Refused(error)) if error.starts_with("BUSYGROUP") => {}
            other => drop(other?),
        }
        follower.has_group = true;
    }
    let read = "XREADGROUP GROUP group consumer STREAMS stream >";
    let reply = client.write("take", 0, read).await?;
    let ids: String = entries(&reply).map(|(id, _)| format!(" {id}")).collect();
    if !ids.is_empty() {
        client.call(&format!("XACK stream group{ids}")).await?;
    }
    Ok(())
}

impl Workload for Stream {
    type Session = Follower;

    const CHECKS: &[&str] = &[
        "lost",
        "XREAD skipped",
        "XREAD repeated",
        "the group skipped",
        "the group repeated",
    ];

    async fn step(&self, client: &mut Client, follower: &mut Follower) -> Step {
        if client.node == 0 {
            consume(client, follower).await?;
        }
        let item = client.new_item();
        client
            .write("add", item, &format!("XADD stream * item {item}"))
            .await?;
        follow(client, follower).await
    }

    async fn burst(&self, client: &mut Client, _: &mut Follower) -> Step {
        let first = client.new_item() * BURST_ITEMS;
        let adds = (first..first + BURST_SIZE).map(|item| format!("XADD stream * item {item}\n"));
        let commands = format!("MULTI\n{}EXEC", adds.collect::<String>());
        client.write("burst", first, &commands).await.map(drop)
    }

    async fn check(&self, client: &mut Client, follower: &mut Follower) -> Step {
        let has_gap = async |store: &Store| {
            let context = store.by_bytes().context();
            context.iter().any(|(_, seen)| seen.gaps() > 0)
        };
        if client.with_store(has_gap).await? {
            sleep(RELEASE_TIME).await;
        }
        let all = client.call("XRANGE stream - +").await?;
        let stored: BTreeMap<u64, &str> = all
            .array()
            .iter()
            .map(parse)
            .map(|(id, item)| (item, id))
            .collect();
        let history = client.history.clone();
        let is_stored =
            |add: &Write| stored.get(&add.item).copied() == add.reply.as_ref().map(Value::text);
        client.expect_none(
            "lost",
            history.durable("add").iter().filter(|add| !is_stored(add)),
        );

        follow(client, follower).await?;
        let received: BTreeSet<u64> = follower.received.iter().copied().collect();
        client.expect_none(
            "XREAD skipped",
            stored.iter().filter(|(item, _)| !received.contains(item)),
        );
        client.expect_none(
            "XREAD repeated",
            duplicates(follower.received.iter().copied()),
        );

        if client.node == 0 {
            consume(client, follower).await?;
            // Entries whose reply was lost are still pending.
            let pending = client
                .call("XREADGROUP GROUP group consumer STREAMS stream 0")
                .await?;
            let mut given: BTreeSet<u64> = delivered(&history.attempted("take")).collect();
            given.extend(entries(&pending).map(|(_, item)| item));
            client.expect_none(
                "the group skipped",
                stored.iter().filter(|(item, _)| !given.contains(item)),
            );
            let takes = history.always_visible("take");
            client.expect_none("the group repeated", duplicates(delivered(&takes)));
        }
        Ok(())
    }
}
