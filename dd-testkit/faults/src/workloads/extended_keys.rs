//! The record of keys that their nodes keep extending, and that therefore never expire.
//!
//! Their TTL is so short that any pause or partition of another node crosses a deadline.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use dd_store::{Consistency, Store};
use tokio::time::{sleep, timeout};

use super::web_sessions::power_loss;
use crate::checks::Excuse;
use crate::client::{Client, Step};
use crate::world::World;

pub(super) const TTL: Duration = Duration::from_secs(3);
/// How long before the deadline a majority must have an extension. The manual promises nothing for
/// the last second.
const MARGIN: Duration = Duration::from_millis(1010);
/// How long an extension waits for a majority.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest lull through which the carts are kept alive.
const MAX_LULL: Duration = Duration::from_secs(30);

pub(super) const CLEARED: &str = "a write cleared an extended key";
pub(super) const UNCONFIRMED: &str = "a healthy node refused to update an expired key";

/// The cart that each node extends.
#[derive(Default)]
pub(super) struct ExtendedKeys(RefCell<BTreeMap<usize, Cart>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Cart {
    pub(super) item: u64,
    created_at: Duration,
    /// The deadline that a majority has confirmed.
    safe_until: Duration,
}

impl Cart {
    /// Returns why a node may take the cart for expired, although it has heard from a majority.
    pub(super) fn excuse(&self, client: &Client) -> Option<Excuse> {
        let (world, life) = (client.world(), self.created_at..=client.world().now());
        (0..world.machines.len())
            .find_map(|node| world.wrong_clock(node, &life))
            .or_else(|| power_loss(client, &life))
    }
}

impl ExtendedKeys {
    pub(super) fn live(&self, world: &World) -> Vec<Cart> {
        let carts = self.0.borrow();
        let live = carts.values().filter(|cart| world.now() < cart.safe_until);
        live.copied().collect()
    }

    /// Returns the cart of the client's node, unless it is too late to extend that, or a crash may
    /// have lost it.
    pub(super) fn own(&self, client: &Client) -> Option<Cart> {
        let world = client.world();
        let killed_at = world.machines[client.node].killed_at.get();
        let cart = self.0.borrow().get(&client.node).copied();
        cart.filter(|cart| world.now() + MARGIN < cart.safe_until && killed_at < cart.created_at)
    }

    /// Records that the client has created the cart `item`, no earlier than `start`.
    pub(super) fn record(&self, client: &Client, item: u64, start: Duration) {
        let cart = Cart {
            item,
            created_at: start,
            safe_until: start + TTL,
        };
        self.0.borrow_mut().insert(client.node, cart);
    }

    /// Confirms that the client has extended its cart, no earlier than `start`. `is_intact` is whether
    /// the cart still had its first item.
    pub(super) async fn confirm(&self, client: &Client, start: Duration, is_intact: bool) -> Step {
        let confirm = async |store: &Store| {
            timeout(CONFIRM_TIMEOUT, store.confirmed(Consistency::majority())).await == Ok(Ok(()))
        };
        let is_confirmed = client.with_store(confirm).await?;
        if let Some(mut cart) = self.own(client) {
            let excuse = cart.excuse(client);
            client.expect_unless(excuse, is_intact, CLEARED, cart);
            cart.safe_until = match is_confirmed && excuse.is_none() {
                true => start + TTL,
                false => start,
            };
            self.0.borrow_mut().insert(client.node, cart);
        }
        Ok(())
    }
}

/// Waits for the next round during a lull, in which the carts would expire between two steps. Returns
/// `false` at once if there is no lull.
pub(super) async fn next_round_in_lull(world: &World) -> bool {
    let left = world.lull.get().end.saturating_sub(world.now());
    let is_lull = !left.is_zero() && left <= MAX_LULL;
    if is_lull {
        sleep(left.min(TTL / 3)).await;
    }
    is_lull
}
