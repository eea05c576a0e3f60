//! Each item is added to a collection once, and may then be removed on any node.

use std::collections::BTreeSet;

use super::{Workload, duplicates};
use crate::client::{Client, Step};
use crate::history::items;

/// The commands for one type of collection, with `{}` in place of the item.
pub(super) struct Collection {
    add: &'static str,
    /// Replies with 1 if the item was present.
    remove: &'static str,
    read: Read,
}

enum Read {
    /// A command that lists all items.
    All(&'static str),
    /// A command that replies with 1 if an item is present.
    Each(&'static str),
}

pub(super) const SET: Collection = Collection {
    add: "SADD set {}",
    remove: "SREM set {}",
    read: Read::All("SMEMBERS set"),
};
pub(super) const HASH: Collection = Collection {
    add: "HSET hash {} value",
    remove: "HDEL hash {}",
    read: Read::All("HKEYS hash"),
};
pub(super) const SORTED_SET: Collection = Collection {
    add: "ZADD zset 1 {}",
    remove: "ZREM zset {}",
    read: Read::All("ZRANGE zset 0 -1"),
};
pub(super) const LIST: Collection = Collection {
    add: "RPUSH list {}",
    remove: "LREM list 1 {}",
    read: Read::All("LRANGE list 0 -1"),
};
pub(super) const KEYS: Collection = Collection {
    add: "SET key:{} value",
    remove: "DEL key:{}",
    read: Read::Each("EXISTS key:{}"),
};
pub(super) const BITS: Collection = Collection {
    add: "SETBIT bits {} 1",
    remove: "SETBIT bits {} 0",
    read: Read::Each("GETBIT bits {}"),
};

fn command(template: &str, item: u64) -> String {
    template.replace("{}", &item.to_string())
}

impl Workload for Collection {
    /// The items that this connection has removed.
    type Session = BTreeSet<u64>;

    const CHECKS: &[&str] = &[
        "a removed item came back",
        "lost",
        "resurrected",
        "never written",
        "duplicated",
    ];

    async fn step(&self, client: &mut Client, removed: &mut BTreeSet<u64>) -> Step {
        let Some(added) = client.recent("add") else {
            let item = client.new_item();
            return client
                .write("add", item, &command(self.add, item))
                .await
                .map(drop);
        };
        let item = added.item;
        let reply = client
            .write("remove", item, &command(self.remove, item))
            .await?;
        if reply.integer() == 1 {
            client.expect(removed.insert(item), "a removed item came back", item);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, _: &mut BTreeSet<u64>) -> Step {
        let history = client.history.clone();
        let added = items(history.attempted("add"));
        let mut found = Vec::new();
        match self.read {
            Read::All(command) => {
                found.extend(
                    client
                        .call(command)
                        .await?
                        .array()
                        .iter()
                        .map(|item| item.item()),
                );
            }
            Read::Each(template) => {
                let commands = (1..=client.new_item()).map(|item| command(template, item) + "\n");
                let replies = client.pipeline(&commands.collect::<String>()).await?;
                let present = (1..).zip(replies).filter(|(_, reply)| reply.integer() == 1);
                found.extend(present.map(|(item, _)| item));
            }
        }
        let present: BTreeSet<u64> = found.iter().copied().collect();
        let expected = &items(history.durable("add")) - &history.maybe_changed("remove");
        client.expect_none("lost", &expected - &present);
        client.expect_none("resurrected", &history.surely_changed("remove") & &present);
        client.expect_none("never written", &present - &added);
        client.expect_none("duplicated", duplicates(found));
        Ok(())
    }
}
