//! Keyspace notifications cover the writes, deletes and expiries of all nodes, so that the last
//! event of a key tells whether it exists.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::Workload;
use super::deliveries::Deliveries;
use super::payload::payload;
use crate::client::{Client, Interrupted, Step};
use crate::resp::{Connection, Value};

const CHANNELS: &str = "__keyspace@0__:noted:";
/// How long a subscriber waits for a further message before it continues.
const READ_TIMEOUT: Duration = Duration::from_millis(1);
/// How long each key lives at least, so that its creation and removal are not coalesced.
const LIFETIME: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(super) struct Notifications {
    sets: Deliveries,
    deletes: Deliveries,
}

pub(super) struct Subscriber {
    connection: Connection,
    since: Duration,
    /// Whether each key exists, according to its last event.
    exists: BTreeMap<u64, bool>,
    /// The keys without a TTL that this client has to delete, and when it set them.
    to_delete: BTreeMap<u64, Duration>,
}

fn expires(item: u64) -> bool {
    item.is_multiple_of(3)
}

impl Subscriber {
    async fn connect(client: &mut Client) -> Step<Self> {
        client.call("CONFIG SET notify-keyspace-events KA").await?;
        let (_, mut connection) = client.connect()?;
        let subscribe = format!("PSUBSCRIBE {CHANNELS}*");
        let reply = timeout(READ_TIMEOUT, connection.pipeline(&subscribe)).await;
        if !matches!(reply, Ok(Ok(replies)) if matches!(replies[..], [Value::Array(_)])) {
            return Err(Interrupted::Disconnected);
        }
        Ok(Self {
            connection,
            since: client.world().now(),
            exists: BTreeMap::new(),
            to_delete: BTreeMap::new(),
        })
    }

    /// Reads the events that have arrived.
    async fn follow(&mut self) -> Step {
        while timeout(READ_TIMEOUT, self.connection.readable())
            .await
            .is_ok()
        {
            let message = self.connection.read().await;
            let message = message.map_err(|_| Interrupted::Disconnected)?;
            let item = message.array()[2].text()[CHANNELS.len()..].parse();
            let exists = !matches!(message.array()[3].text(), "del" | "expired");
            self.exists.insert(item.expect("the key is ours"), exists);
        }
        Ok(())
    }
}

impl Notifications {
    async fn write(&self, client: &mut Client, subscriber: &mut Subscriber) -> Step {
        let start = client.world().now();
        let oldest = subscriber.to_delete.first_entry();
        if let Some(oldest) = oldest.filter(|oldest| *oldest.get() + LIFETIME <= start) {
            let (item, _) = oldest.remove_entry();
            client
                .write("delete", item, &format!("DEL noted:{item}"))
                .await?;
            self.deletes.record(client, item, start);
        } else if client.rng.chance(40) {
            let item = client.new_item();
            let mut set = format!("SET noted:{item} {}", payload(item));
            match expires(item) {
                true => set += &format!(" EX {}", LIFETIME.as_secs()),
                false => _ = subscriber.to_delete.insert(item, start),
            }
            client.write("add", item, &set).await?;
            // By a wrong clock, a key with a TTL may have expired before it arrives.
            if !expires(item) {
                self.sets.record(client, item, start);
            }
        }
        Ok(())
    }
}

impl Workload for Notifications {
    type Session = Option<Subscriber>;

    const CHECKS: &[&str] = &[
        "a delete was not notified",
        "a write was not notified",
        "the last event of a key is wrong",
    ];

    async fn step(&self, client: &mut Client, session: &mut Option<Subscriber>) -> Step {
        let subscriber = match session {
            Some(subscriber) => subscriber,
            None => session.insert(Subscriber::connect(client).await?),
        };
        self.write(client, subscriber).await?;
        self.observe(client, session).await
    }

    async fn observe(&self, client: &mut Client, session: &mut Option<Subscriber>) -> Step {
        let Some(subscriber) = session else {
            return Ok(());
        };
        subscriber.follow().await?;
        // A crashed process does not close its connections, and not every step sends a command.
        if client.world().machines[client.node].killed_at.get() > subscriber.since {
            return Err(Interrupted::Disconnected);
        }
        for set in self.sets.take_due(client) {
            if set.sent_at <= subscriber.since {
                continue;
            }
            let excuse = set.excuse(client, client.node);
            let is_notified = subscriber.exists.contains_key(&set.item);
            client.expect_unless(excuse, is_notified, "a write was not notified", set);
        }
        for delete in self.deletes.take_due(client) {
            let is_notified = subscriber.exists.get(&delete.item) != Some(&true);
            let excuse = delete.excuse(client, client.node);
            client.expect_unless(excuse, is_notified, "a delete was not notified", delete);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, session: &mut Option<Subscriber>) -> Step {
        let Some(subscriber) = session else {
            return Ok(());
        };
        let keys = client.call("KEYS noted:*").await?;
        subscriber.follow().await?;
        let is_stored = |item| keys.array().contains(&Value::Text(format!("noted:{item}")));
        let known = subscriber.exists.iter();
        let wrong = known.filter(|(item, exists)| is_stored(**item) != **exists);
        client.expect_none("the last event of a key is wrong", wrong);
        Ok(())
    }
}
