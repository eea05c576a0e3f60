//! Adds and removes items on all nodes, in several Redis databases and under short and long key
//! names. Checks that each item stays in its database and is listed under its whole name.

use std::collections::BTreeSet;

use super::{Workload, duplicates};
use crate::client::{Client, Step};
use crate::history::items;

const DATABASES: [u64; 3] = [0, 1, 15];
/// Number of padding bytes that make a name too long for a store key. Long names differ only after
/// the padding.
const PADDING: usize = dd_gossip::MAX_KEY;

pub(super) struct Databases;

/// Where an item is stored.
struct Place {
    database: u64,
    /// The key name: either a key for this item alone, or a set that has the same name in every
    /// database.
    name: String,
    is_set: bool,
}

impl Place {
    fn of(item: u64) -> Self {
        let padding = "x".repeat(if item.is_multiple_of(2) { PADDING } else { 0 });
        let is_set = item % 4 < 2;
        Self {
            database: DATABASES[item as usize % DATABASES.len()],
            name: match is_set {
                true => format!("db:{padding}:set"),
                false => format!("db:{padding}:{item}"),
            },
            is_set,
        }
    }
}

impl Workload for Databases {
    type Session = ();

    const CHECKS: &[&str] = &[
        "wrong DBSIZE",
        "an empty key is listed",
        "misplaced",
        "lost",
        "resurrected",
        "never written",
        "duplicated",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let (kind, item) = match client.recent("add") {
            Some(added) => ("remove", added.item),
            None => ("add", client.new_item()),
        };
        let Place {
            database,
            name,
            is_set,
        } = Place::of(item);
        let command = match (kind, is_set) {
            ("add", true) => format!("SADD {name} {item}"),
            ("add", false) => format!("SET {name} {item}"),
            (_, true) => format!("SREM {name} {item}"),
            (_, false) => format!("DEL {name}"),
        };
        let commands = format!("SELECT {database}\n{command}");
        client.write(kind, item, &commands).await.map(drop)
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let mut found = Vec::new();
        for database in DATABASES {
            let names = client
                .call(&format!("SELECT {database}\nKEYS db:*"))
                .await?;
            let names = names.array();
            // Other workloads use database 0 too.
            if database != 0 {
                let size = client.call("DBSIZE").await?.item();
                let is_right = size == names.len() as u64;
                client.expect(is_right, "wrong DBSIZE", (database, size, names.len()));
            }
            for name in names.iter().map(|name| name.text()) {
                let stored = match name.ends_with(":set") {
                    true => client.call(&format!("SMEMBERS {name}")).await?,
                    false => client.call(&format!("MGET {name}")).await?,
                };
                client.expect(
                    !stored.array().is_empty(),
                    "an empty key is listed",
                    database,
                );
                for item in stored.array().iter().map(|item| item.item()) {
                    let place = Place::of(item);
                    let is_in_place = place.database == database && place.name == name;
                    client.expect(is_in_place, "misplaced", (item, database));
                    found.push(item);
                }
            }
        }
        let history = client.history.clone();
        let present: BTreeSet<u64> = found.iter().copied().collect();
        let expected = &items(history.durable("add")) - &history.maybe_changed("remove");
        client.expect_none("lost", &expected - &present);
        client.expect_none("resurrected", &history.surely_changed("remove") & &present);
        client.expect_none("never written", &present - &items(history.attempted("add")));
        client.expect_none("duplicated", duplicates(found));
        Ok(())
    }
}
