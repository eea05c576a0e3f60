//! Subscribers receive the messages of one publisher in order, and at most once. They receive
//! every message from a connected node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::{BURST_SIZE, Workload, write_burst};
use crate::client::{Client, Interrupted, Step};
use crate::health::DELIVERY_TIME;
use crate::resp::{Connection, Value};

/// How long a subscriber waits for a further message before it continues.
const READ_TIMEOUT: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct PubSub {
    /// The last message of each successful pipeline, oldest first.
    published: RefCell<Vec<Message>>,
}

#[derive(Debug)]
struct Message {
    node: usize,
    publisher: u64,
    number: u64,
    sent: Duration,
    acknowledged: Duration,
}

#[derive(Default)]
pub(super) struct Session {
    /// Identifies this connection as a publisher.
    publisher: Option<u64>,
    published: u64,
    subscription: Option<Connection>,
    subscribed_at: Duration,
    /// The sequence numbers received from each publisher, in order.
    received: BTreeMap<u64, Vec<u64>>,
    /// Number of published messages that this subscriber has looked for.
    checked: usize,
}

impl PubSub {
    async fn publish(&self, client: &mut Client, session: &mut Session, count: u64) -> Step {
        let publisher = *session
            .publisher
            .get_or_insert_with(|| client.rng.next_u64());
        let numbers = session.published + 1..=session.published + count;
        session.published += count;
        let commands = numbers.map(|number| format!("PUBLISH news {publisher}:{number}\n"));
        let sent = client.world().now();
        client.call(&commands.collect::<String>()).await?;
        self.published.borrow_mut().push(Message {
            node: client.node,
            publisher,
            number: session.published,
            sent,
            acknowledged: client.world().now(),
        });
        Ok(())
    }

    /// Looks for the messages that have become due since the subscriber's last step.
    fn check_delivery(&self, client: &Client, session: &mut Session) {
        let (world, published) = (client.world(), self.published.borrow());
        let is_due = |message: &&Message| message.acknowledged + DELIVERY_TIME < world.now();
        for message in published[session.checked..].iter().take_while(is_due) {
            session.checked += 1;
            if message.sent <= session.subscribed_at {
                continue;
            }
            let excuse = world.separation(message.node, client.node, message.sent);
            let received = session.received.get(&message.publisher);
            let has_arrived = received.is_some_and(|of| of.binary_search(&message.number).is_ok());
            client.expect_unless(excuse, has_arrived, "missed a message", message);
        }
    }
}

impl Workload for PubSub {
    type Session = Session;

    const CHECKS: &[&str] = &["out of order", "missed a message"];

    async fn step(&self, client: &mut Client, session: &mut Session) -> Step {
        self.publish(client, session, 1).await?;
        if session.subscription.is_none() {
            let (_, mut connection) = client.connect()?;
            let reply = timeout(READ_TIMEOUT, connection.pipeline("SUBSCRIBE news")).await;
            let is_subscribed = matches!(&reply, Ok(Ok(of)) if matches!(of[0], Value::Array(_)));
            session.subscription = is_subscribed.then_some(connection);
            session.subscribed_at = client.world().now();
            session.checked = self.published.borrow().len();
            return Ok(());
        }
        self.observe(client, session).await
    }

    async fn observe(&self, client: &mut Client, session: &mut Session) -> Step {
        let Some(subscription) = &mut session.subscription else {
            return Ok(());
        };
        // A crashed process does not close its connections.
        if client.world().machines[client.node].killed_at.get() > session.subscribed_at {
            return Err(Interrupted::Disconnected);
        }
        while timeout(READ_TIMEOUT, subscription.readable()).await.is_ok() {
            let message = subscription
                .read()
                .await
                .map_err(|_| Interrupted::Disconnected)?;
            let text = message.array()[2].text();
            let (publisher, number) = text.split_once(':').expect("the message is one of ours");
            let parse = |text: &str| text.parse::<u64>().expect("the message is one of ours");
            let received = session.received.entry(parse(publisher)).or_default();
            let (last, number) = (received.last().copied(), parse(number));
            received.push(number);
            client.expect(last < Some(number), "out of order", (last, number));
            client.world().count("messages received", 1);
        }
        self.check_delivery(client, session);
        Ok(())
    }

    async fn burst(&self, client: &mut Client, session: &mut Session) -> Step {
        // With a full cache, the limit is so small that a burst exceeds the quota for messages.
        if !client.world().config.cache.is_empty() {
            return write_burst(client).await;
        }
        self.publish(client, session, BURST_SIZE).await
    }
}
