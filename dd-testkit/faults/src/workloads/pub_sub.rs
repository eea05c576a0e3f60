//! Subscribers receive the messages of one publisher in order, and at most once.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::{BURST_SIZE, Workload};
use crate::client::{Client, Interrupted, Step};
use crate::resp::Connection;

/// How long a subscriber waits for a further message before it continues.
const READ_TIMEOUT: Duration = Duration::from_millis(1);

pub(super) struct PubSub;

#[derive(Default)]
pub(super) struct Session {
    /// Identifies this connection as a publisher.
    publisher: Option<u64>,
    published: u64,
    subscription: Option<Connection>,
    /// The last sequence number received from each publisher.
    received: BTreeMap<String, u64>,
}

async fn publish(client: &mut Client, session: &mut Session, count: u64) -> Step {
    let publisher = *session
        .publisher
        .get_or_insert_with(|| client.rng.next_u64());
    let numbers = session.published + 1..=session.published + count;
    session.published += count;
    let commands = numbers.map(|number| format!("PUBLISH news {publisher}:{number}\n"));
    client.call(&commands.collect::<String>()).await.map(drop)
}

impl Workload for PubSub {
    type Session = Session;

    const CHECKS: &[&str] = &["out of order"];

    async fn step(&self, client: &mut Client, session: &mut Session) -> Step {
        publish(client, session, 1).await?;
        let Some(subscription) = &mut session.subscription else {
            let (_, mut connection) = client.connect()?;
            let reply = timeout(READ_TIMEOUT, connection.pipeline("SUBSCRIBE news")).await;
            session.subscription = matches!(reply, Ok(Ok(_))).then_some(connection);
            return Ok(());
        };
        while timeout(READ_TIMEOUT, subscription.readable()).await.is_ok() {
            let message = subscription
                .read()
                .await
                .map_err(|_| Interrupted::Disconnected)?;
            let text = message.array()[2].text();
            let (publisher, number) = text.split_once(':').expect("the message is one of ours");
            let number = number.parse().expect("the message is one of ours");
            let last = session.received.insert(publisher.to_owned(), number);
            client.expect(last < Some(number), "out of order", (last, number));
            client.world().count("messages received", 1);
        }
        Ok(())
    }

    async fn burst(&self, client: &mut Client, session: &mut Session) -> Step {
        publish(client, session, BURST_SIZE).await
    }
}
