//! Each node keeps extending a cart with a short TTL, so that any pause or partition of another
//! node crosses a deadline. That node must neither clear the cart nor announce it as expired. Keys
//! that do expire are still announced, and can be written again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Workload;
use super::extended_keys::{CLEARED, ExtendedKeys, TTL, UNCONFIRMED, next_round_in_lull};
use crate::client::{Client, Interrupted, Step};
use crate::resp::{Connection, Value};
use crate::waits::MAX_HORIZON_WAIT;

const CHANNELS: &str = "__keyspace@0__:sliding:";
/// How long a subscriber waits for a further message before it continues.
const READ_TIMEOUT: Duration = Duration::from_millis(1);

const FALSE_EVENT: &str = "an extended key was announced as expired";
const LATE_EVENT: &str = "an expired key was not announced in time";
const LOST_EVENT: &str = "an expired key was never announced";
const NOT_RESET: &str = "a write continued from an expired value";

#[derive(Default)]
pub(super) struct Extensions {
    carts: ExtendedKeys,
    /// The subscriber of each node. It outlasts the timeouts of the client's other connection.
    subscribers: RefCell<BTreeMap<usize, Subscriber>>,
}

struct Subscriber {
    connection: Connection,
    since: Duration,
    /// The keys of this node that nobody extends and that were not announced yet, and when each was
    /// set.
    tokens: BTreeMap<u64, Duration>,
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
            tokens: BTreeMap::new(),
        })
    }

    /// Returns the items of the `expired` events that have arrived.
    async fn expired(&mut self) -> Step<Vec<u64>> {
        let mut items = Vec::new();
        while timeout(READ_TIMEOUT, self.connection.readable())
            .await
            .is_ok()
        {
            let message = self.connection.read().await;
            let message = message.map_err(|_| Interrupted::Disconnected)?;
            if message.array()[3].text() == "expired" {
                let item = message.array()[2].text()[CHANNELS.len()..].parse();
                items.push(item.expect("the key is ours"));
            }
        }
        self.tokens.retain(|item, _| !items.contains(item));
        Ok(items)
    }
}

impl Extensions {
    /// Takes the subscriber of the client's node, unless its process has ended.
    fn take_subscriber(&self, client: &Client) -> Option<Subscriber> {
        let killed_at = client.world().machines[client.node].killed_at.get();
        let subscriber = self.subscribers.borrow_mut().remove(&client.node);
        subscriber.filter(|it| it.since > killed_at)
    }

    /// Writes to all carts. This comes first in a round, so it is what waits on a paused node.
    async fn add_to_carts(&self, client: &mut Client) -> Step {
        let (node, start) = (client.node, client.world().now());
        let carts = self.carts.live(client.world());
        if carts.is_empty() {
            return Ok(());
        }
        let add = carts
            .iter()
            .map(|cart| format!("HSET sliding:{} n{node} 1", cart.item));
        let outcome = client.call(&Vec::from_iter(add).join("\n")).await;
        let is_refused =
            matches!(&outcome, Err(Interrupted::Refused(it)) if it.starts_with("TRYAGAIN"));
        let world = client.world();
        client.expect_unless(
            world.lack_of_horizon(node, start),
            !is_refused,
            UNCONFIRMED,
            start,
        );
        world.count("updates of expired keys refused", is_refused.into());
        match is_refused {
            true => Ok(()),
            false => outcome.map(drop),
        }
    }

    /// Extends the node's cart, or replaces it if it is no longer certain to be alive.
    async fn extend(&self, client: &mut Client) -> Step {
        let (start, ttl) = (client.world().now(), TTL.as_secs());
        let Some(item) = self.carts.own(client).map(|cart| cart.item) else {
            let item = client.new_item();
            let fill = format!("HSET sliding:{item} user ann\nEXPIRE sliding:{item} {ttl}");
            let commands = format!("MULTI\n{fill}\nEXEC");
            client.write("cart", item, &commands).await?;
            self.carts.record(client, item, start);
            return Ok(());
        };
        let commands = format!("EXPIRE sliding:{item} {ttl}\nHEXISTS sliding:{item} user");
        let is_intact = client.call(&commands).await?.item() == 1;
        self.carts.confirm(client, start, is_intact).await
    }

    async fn check_events(&self, client: &Client, subscriber: &mut Subscriber) -> Step {
        let (world, tokens) = (client.world(), subscriber.tokens.clone());
        let expired = subscriber.expired().await?;
        for cart in self.carts.live(world) {
            let is_quiet = !expired.contains(&cart.item);
            client.expect_unless(cart.excuse(client), is_quiet, FALSE_EVENT, cart);
        }
        for (item, set_at) in tokens {
            // An event that a fault has delayed is due once the fault is over.
            let since = world.now().saturating_sub(MAX_HORIZON_WAIT);
            let is_announced = expired.contains(&item);
            if is_announced || set_at + TTL <= since {
                let excuse = (world.lack_of_majority(client.node, since))
                    .or_else(|| world.wrong_clock(client.node, &(set_at..=world.now())));
                client.expect_unless(excuse, is_announced, LATE_EVENT, (item, set_at));
            }
        }
        Ok(())
    }

    async fn round(&self, client: &mut Client) -> Step {
        let mut subscriber = match self.take_subscriber(client) {
            Some(subscriber) => subscriber,
            None => Subscriber::connect(client).await?,
        };
        let outcome = self.write(client, &mut subscriber).await;
        if client.world().machines[client.node].killed_at.get() < subscriber.since {
            self.check_events(client, &mut subscriber).await?;
        }
        let mut subscribers = self.subscribers.borrow_mut();
        subscribers.insert(client.node, subscriber);
        outcome
    }

    async fn write(&self, client: &mut Client, subscriber: &mut Subscriber) -> Step {
        self.add_to_carts(client).await?;
        self.extend(client).await?;
        if subscriber.tokens.is_empty() {
            let item = client.new_item();
            let set = format!("SET sliding:{item} 1 EX {}", TTL.as_secs());
            client.write("token", item, &set).await?;
            subscriber.tokens.insert(item, client.world().now());
        } else if client.rng.chance(10) {
            count_in_next_window(client).await?;
        }
        Ok(())
    }
}

/// Increments a counter that has just expired. The client checks how long that takes.
async fn count_in_next_window(client: &mut Client) -> Step {
    let (item, start) = (client.new_item(), client.world().now());
    let set = format!("SET window:{item} 5 PX 10");
    client.write("window", item, &set).await?;
    sleep(Duration::from_millis(20)).await;
    let count = client.call(&format!("INCR window:{item}")).await?.item();
    let world = client.world();
    let excuse = world.wrong_clock(client.node, &(start..=world.now()));
    client.expect_unless(excuse, count == 1, NOT_RESET, count);
    Ok(())
}

impl Workload for Extensions {
    type Session = ();

    const CHECKS: &[&str] = &[
        CLEARED,
        FALSE_EVENT,
        LATE_EVENT,
        LOST_EVENT,
        NOT_RESET,
        UNCONFIRMED,
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        loop {
            let outcome = self.round(client).await;
            let has_failed = matches!(outcome, Err(Interrupted::Refused(_)));
            if has_failed || !next_round_in_lull(client.world()).await {
                return outcome;
            }
        }
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        if let Some(mut subscriber) = self.take_subscriber(client) {
            subscriber.expired().await?;
            client.expect_none(LOST_EVENT, subscriber.tokens);
        }
        Ok(())
    }
}
