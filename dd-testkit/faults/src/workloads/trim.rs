//! All nodes append to a stream and trim it. A trim removes exactly the oldest entries that its node
//! has, on all nodes and for good, and no entry that it had not seen.

use std::collections::BTreeSet;

use super::Workload;
use super::deliveries::Deliveries;
use super::payload::{item_of, payload};
use crate::client::{Client, Step};
use crate::history::{Write, items};
use crate::resp::Value;

/// Number of entries that `XTRIM MAXLEN` keeps.
const MAX_LENGTH: usize = 20;
const READ_ALL: &str = "XRANGE log - +";

/// The trims, each with one of the items that it removed.
#[derive(Default)]
pub(super) struct Trim(Deliveries);

/// Returns the ID and the item of each entry in a reply to `XRANGE`.
fn entries(reply: &Value) -> Vec<(&str, u64)> {
    let entries = reply.array().iter().map(Value::array);
    entries
        .map(|entry| (entry[0].text(), item_of(entry[1].array()[1].text())))
        .collect()
}

/// Returns the items that `trims` removed. Each reply has the entries before the trim, and the
/// number of removed entries.
fn removed(trims: &[Write]) -> BTreeSet<u64> {
    let replies = trims.iter().filter_map(|trim| trim.reply.as_ref());
    let removed = replies.map(Value::array).flat_map(|replies| {
        let before = entries(&replies[0]).into_iter();
        before.take(replies[1].item() as usize)
    });
    removed.map(|(_, item)| item).collect()
}

/// Parses a stream ID into its two numbers.
fn order(id: &str) -> Vec<u64> {
    id.split('-').flat_map(str::parse).collect()
}

impl Trim {
    /// Trims the stream to its maximum length, or up to `min_id`.
    async fn trim(&self, client: &mut Client, min_id: Option<&str>) -> Step {
        let limit = min_id.map_or(format!("MAXLEN {MAX_LENGTH}"), |id| format!("MINID {id}"));
        let commands = format!("MULTI\n{READ_ALL}\nXTRIM log {limit}\n{READ_ALL}\nXLEN log\nEXEC");
        let start = client.world().now();
        let reply = client.write("trim", 0, &commands).await?;
        let replies = reply.array();
        let (before, after) = (entries(&replies[0]), entries(&replies[2]));
        let excess = match min_id {
            Some(min) => before.partition_point(|(id, _)| order(id) < order(min)),
            None => before.len().saturating_sub(MAX_LENGTH),
        };
        let counts = [&replies[1], &replies[3]].map(|count| count.item() as usize);
        let is_exact = after == before[excess..] && counts == [excess, after.len()];
        let example = (limit, &before, &after, counts);
        client.expect(is_exact, "a trim removed the wrong entries", example);
        if let Some((_, item)) = before[..excess].last() {
            self.0.record(client, *item, start);
        }
        Ok(())
    }
}

impl Workload for Trim {
    /// The ID of the entry that the client added at its last trim.
    type Session = Option<String>;

    const CHECKS: &[&str] = &[
        "a trim did not arrive",
        "a trim removed the wrong entries",
        "a trimmed entry came back",
        "lost",
    ];

    async fn step(&self, client: &mut Client, last_id: &mut Option<String>) -> Step {
        let item = client.new_item();
        let add = format!("XADD log * value {}", payload(item));
        let id = client.write("add", item, &add).await?.text().to_owned();
        if client.rng.chance(10) {
            let min_id = last_id.replace(id).filter(|_| client.rng.chance(50));
            self.trim(client, min_id.as_deref()).await?;
        }
        for trim in self.0.take_due(client) {
            let all = client.call(READ_ALL).await?;
            let has_arrived = entries(&all).iter().all(|(_, item)| *item != trim.item);
            let excuse = trim.excuse(client, client.node);
            client.expect_unless(excuse, has_arrived, "a trim did not arrive", trim);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, _: &mut Option<String>) -> Step {
        let all = client.call(READ_ALL).await?;
        let stored: BTreeSet<u64> = entries(&all).iter().map(|(_, item)| *item).collect();
        let history = client.history.clone();
        let returned = &removed(&history.durable("trim")) & &stored;
        client.expect_none("a trimmed entry came back", returned);

        let trims = history.attempted("trim");
        let lost = &(&items(history.durable("add")) - &stored) - &removed(&trims);
        let is_unknown = trims.iter().any(|trim| trim.reply.is_none());
        let excuse = is_unknown.then_some("the reply to a trim was lost");
        client.expect_unless(excuse, lost.is_empty(), "lost", &lost);
        Ok(())
    }
}
