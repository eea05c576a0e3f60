//! Each node keeps extending a cart with a short TTL, so that any pause or partition of another
//! node crosses a deadline. That node must neither clear the cart nor announce it as expired. Keys
//! that do expire are still announced, and can be written again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Workload;
use crate::checks::Excuse;
use crate::client::{Client, Interrupted, Step};
use crate::health::DELIVERY_TIME;
use crate::resp::{Connection, Value};
use crate::waits::MAX_HORIZON_WAIT;
use crate::world::World;

const TTL: Duration = Duration::from_secs(3);
/// How long before the deadline a majority must have an extension.
const MARGIN: Duration = Duration::from_millis(1100);
/// The longest lull through which the carts are kept alive.
const MAX_LULL: Duration = Duration::from_secs(30);
const CHANNELS: &str = "__keyspace@0__:sliding:";
/// How long a subscriber waits for a further message before it continues.
const READ_TIMEOUT: Duration = Duration::from_millis(1);

const CLEARED: &str = "a write cleared an extended key";
const FALSE_EVENT: &str = "an extended key was announced as expired";
const LATE_EVENT: &str = "an expired key was not announced in time";
const LOST_EVENT: &str = "an expired key was never announced";
const NOT_RESET: &str = "a write continued from an expired value";

#[derive(Default)]
pub(super) struct Extensions {
    /// The cart that each node extends.
    carts: RefCell<BTreeMap<usize, Cart>>,
    /// When each node last answered.
    served_at: RefCell<BTreeMap<usize, Duration>>,
    /// The subscriber of each node. It outlasts the timeouts of the client's other connection.
    subscribers: RefCell<BTreeMap<usize, Subscriber>>,
}

#[derive(Clone, Copy, Debug)]
struct Cart {
    item: u64,
    created_at: Duration,
    /// The deadline that a majority has confirmed.
    safe_until: Duration,
    /// Why a write may have cleared the cart.
    excuse: Option<Excuse>,
}

struct Subscriber {
    connection: Connection,
    since: Duration,
    /// The keys of this node that nobody extends and that were not announced yet, and when each was
    /// set.
    tokens: BTreeMap<u64, Duration>,
}

impl Cart {
    /// Returns why a node may take the cart for expired, although it has heard from a majority.
    fn excuse(&self, world: &World) -> Option<Excuse> {
        let of_node = |node: usize| {
            let has_ended = world.machines[node].killed_at.get() >= self.created_at;
            let members = || Some(world.process(node)?.store()?.by_bytes().other_nodes() + 1);
            let has_changed = has_ended || members().is_some_and(|count| count != world.size);
            let change = has_changed.then_some("the majority that had the extension has changed");
            change.or_else(|| world.wrong_clock(node, &(self.created_at..=world.now())))
        };
        self.excuse
            .or_else(|| (0..world.machines.len()).find_map(of_node))
    }
}

/// Returns why `node` may have given up waiting for a majority since `since`. Its own pause is no
/// reason.
fn lack_of_answers(world: &World, node: usize, since: Duration) -> Option<Excuse> {
    let since = since.saturating_sub(MAX_HORIZON_WAIT);
    let answers = |other| {
        let (from, to) = (world.name(node), world.name(other));
        let trouble = (world.disturbance(other, since))
            .or_else(|| world.network.cut(from, to, since))
            .or_else(|| world.slowness(DELIVERY_TIME, from, to, since));
        other == node || trouble.is_none()
    };
    let is_cut_off = !world.is_majority(node, answers);
    (world.backlog(node, since)).or(is_cut_off.then_some("a writer was cut off or far behind"))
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
    fn live_carts(&self, world: &World) -> Vec<Cart> {
        let carts = self.carts.borrow();
        let live = carts.values().filter(|cart| world.now() < cart.safe_until);
        live.copied().collect()
    }

    /// Takes the subscriber of the client's node, unless its process has ended.
    fn take_subscriber(&self, client: &Client) -> Option<Subscriber> {
        let killed_at = client.world().machines[client.node].killed_at.get();
        let subscriber = self.subscribers.borrow_mut().remove(&client.node);
        subscriber.filter(|it| it.since > killed_at)
    }

    /// Writes to all carts. This comes first in a round, so it is what waits on a paused node.
    async fn add_to_carts(&self, client: &mut Client) -> Step {
        let (node, carts) = (client.node, self.live_carts(client.world()));
        let since = self.served_at.borrow().get(&node).copied();
        let since = since.unwrap_or_default();
        // A cut-off writer may clear the carts, which would leave nothing to check.
        if carts.is_empty() || lack_of_answers(client.world(), node, since).is_some() {
            return Ok(());
        }
        let add = |cart: &Cart| format!("HSET sliding:{} n{node} 1", cart.item);
        let commands: Vec<String> = carts.iter().map(add).collect();
        let outcome = client.call(&commands.join("\n")).await;
        for cart in self.carts.borrow_mut().values_mut() {
            cart.excuse = cart.excuse.or(lack_of_answers(client.world(), node, since));
        }
        outcome.map(drop)
    }

    /// Extends the node's cart, or replaces it if it is no longer certain to be alive.
    async fn extend(&self, client: &mut Client) -> Step {
        let (node, start, ttl) = (client.node, client.world().now(), TTL.as_secs());
        let current = |world: &World| {
            let cart = self.carts.borrow().get(&node).copied();
            cart.filter(|cart| world.now() + MARGIN < cart.safe_until)
        };
        let Some(Cart { item, .. }) = current(client.world()) else {
            let item = client.new_item();
            let fill = format!("HSET sliding:{item} user ann\nEXPIRE sliding:{item} {ttl}");
            let commands = format!("MULTI\n{fill}\nEXEC");
            client.write("cart", item, &commands).await?;
            let cart = Cart {
                item,
                created_at: start,
                safe_until: start + TTL,
                excuse: None,
            };
            self.carts.borrow_mut().insert(node, cart);
            return Ok(());
        };
        let commands = format!("EXPIRE sliding:{item} {ttl}\nHEXISTS sliding:{item} user");
        let is_intact = client.call(&commands).await?.item() == 1;
        let peers = client.world().size as u64 / 2;
        let is_confirmed = client.call(&format!("WAIT {peers} 500")).await?.item() >= peers;
        if let Some(mut cart) = current(client.world()) {
            let excuse = cart.excuse(client.world());
            client.expect_unless(excuse, is_intact, CLEARED, cart);
            cart.safe_until = match is_confirmed && excuse.is_none() {
                true => start + TTL,
                false => start,
            };
            self.carts.borrow_mut().insert(node, cart);
        }
        Ok(())
    }

    async fn check_events(&self, client: &Client, subscriber: &mut Subscriber) -> Step {
        let (world, tokens) = (client.world(), subscriber.tokens.clone());
        let expired = subscriber.expired().await?;
        for cart in self.live_carts(world) {
            let is_quiet = !expired.contains(&cart.item);
            client.expect_unless(cart.excuse(world), is_quiet, FALSE_EVENT, cart);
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
        let now = client.world().now();
        self.served_at.borrow_mut().insert(client.node, now);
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

    const CHECKS: &[&str] = &[CLEARED, FALSE_EVENT, LATE_EVENT, LOST_EVENT, NOT_RESET];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        loop {
            let outcome = self.round(client).await;
            // Keep going during a lull, in which the carts would expire between two steps.
            let world = client.world();
            let left = world.lull.get().end.saturating_sub(world.now());
            if left.is_zero() || left > MAX_LULL || matches!(outcome, Err(Interrupted::Refused(_)))
            {
                return outcome;
            }
            sleep(left.min(TTL / 3)).await;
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
