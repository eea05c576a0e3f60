//! Each item has a draft and an outdated published version, and any node renames the draft over
//! that version. No node ever shows a mixture, both names or neither, whatever the value's type.

use super::Workload;
use super::deliveries::Deliveries;
use super::payload::payload;
use crate::client::{Client, Interrupted, Step};
use crate::history::items;
use crate::resp::Value;

/// The value that a rename replaces.
const OUTDATED: &str = "outdated";
/// The TTL of every draft in seconds. It is longer than the error of any clock.
const TTL: u64 = 864_000;
/// For each type, the commands that write `<value>` to `<key>`, and that read it.
const TYPES: [(&str, &str); 5] = [
    ("SET <key> <value>", "GET <key>"),
    ("HSET <key> <value> 1", "HKEYS <key>"),
    ("RPUSH <key> <value>", "LRANGE <key> 0 -1"),
    ("SADD <key> <value>", "SMEMBERS <key>"),
    ("ZADD <key> 1 <value>", "ZRANGE <key> 0 -1"),
];

#[derive(Default)]
pub(super) struct Rename(Deliveries);

/// What a node shows of one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ItemState {
    Missing,
    Draft,
    Published,
    Inconsistent,
}

/// Returns the names of the draft and the published version. They are far apart in the key space,
/// so that a sync reaches them at different times.
fn names(item: u64) -> [String; 2] {
    [format!("a:draft:{item}"), format!("z:published:{item}")]
}

fn commands(item: u64) -> (&'static str, &'static str) {
    TYPES[item as usize % TYPES.len()]
}

fn elements(reply: &Value) -> Vec<&str> {
    match reply {
        Value::Text(text) => vec![text],
        other => other.array().iter().map(Value::text).collect(),
    }
}

async fn create(client: &mut Client) -> Step {
    let item = client.new_item();
    let [draft, published] = names(item);
    let write = |key, value| {
        commands(item)
            .0
            .replace("<key>", key)
            .replace("<value>", value)
    };
    let writes = [write(&draft, &payload(item)), write(&published, OUTDATED)].join("\n");
    let create = format!("MULTI\n{writes}\nEXPIRE {draft} {TTL}\nEXEC");
    client.write("add", item, &create).await.map(drop)
}

/// Reads both keys of `item` at once, and checks that they are consistent.
async fn read(client: &mut Client, item: u64) -> Step<ItemState> {
    let names = names(item);
    let reads = names
        .each_ref()
        .map(|key| commands(item).1.replace("<key>", key));
    let read = format!("MULTI\n{}\nTTL {}\nEXEC", reads.join("\n"), names[1]);
    let reply = client.call(&read).await?;
    let replies = reply.array();
    let value = payload(item);
    let state = match (&elements(&replies[0])[..], &elements(&replies[1])[..]) {
        ([], []) => ItemState::Missing,
        ([draft], [OUTDATED]) if *draft == value => ItemState::Draft,
        ([], [published]) if *published == value => ItemState::Published,
        _ => ItemState::Inconsistent,
    };
    client.expect(state != ItemState::Inconsistent, "half a rename", &reply);
    if state == ItemState::Published {
        client.expect(replies[2].integer() > 0, "the TTL was lost", item);
    }
    Ok(state)
}

impl Rename {
    async fn rename(&self, client: &mut Client, item: u64) -> Step {
        let start = client.world().now();
        let command = format!("RENAME {}", names(item).join(" "));
        match client.write("rename", item, &command).await {
            // Another node's rename has just arrived.
            Err(Interrupted::Refused(error)) if error.contains("no such key") => return Ok(()),
            other => drop(other?),
        }
        self.0.record(client, item, start);
        Ok(())
    }
}

impl Workload for Rename {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a rename did not arrive",
        "a rename was undone",
        "half a rename",
        "lost",
        "the TTL was lost",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.rng.chance(20) {
            create(client).await?;
        }
        if let Some(added) = client.recent("add")
            && read(client, added.item).await? == ItemState::Draft
            && client.rng.chance(50)
        {
            self.rename(client, added.item).await?;
        }
        for rename in self.0.take_due(client) {
            let has_arrived = read(client, rename.item).await? == ItemState::Published;
            let excuse = rename.excuse(client, client.node);
            client.expect_unless(excuse, has_arrived, "a rename did not arrive", rename);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let history = client.history.clone();
        let renamed = items(history.durable("rename"));
        for add in history.attempted("add") {
            let state = read(client, add.item).await?;
            if renamed.contains(&add.item) {
                let example = (add.item, state);
                client.expect(
                    state == ItemState::Published,
                    "a rename was undone",
                    example,
                );
            } else if history.is_durable(&add) {
                client.expect(state != ItemState::Missing, "lost", add);
            }
        }
        Ok(())
    }
}
