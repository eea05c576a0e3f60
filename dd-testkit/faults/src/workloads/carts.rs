//! Through the Rust API: an update never erases a set that a majority has extended, and a healthy node
//! updates an expired key from the moment that it is ready.

use std::cell::Cell;
use std::time::Duration;

use dd_store::types::{OrSet, PnCounter};
use dd_store::{Keys, Store, StoreError};

use super::Workload;
use super::extended_keys::{CLEARED, ExtendedKeys, TTL, UNCONFIRMED, next_round_in_lull};
use super::handles::interruption;
use crate::client::{Client, Step};

const CARTS: Keys<OrSet<u64>> = Keys::with_prefix("cart/");
/// The item with which a cart is created. Each node adds its own number.
const FIRST_ITEM: u64 = u64::MAX;
/// A counter per node, which starts over in each window.
const WINDOWS: Keys<PnCounter> = Keys::with_prefix("window/");
const WINDOW: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Carts {
    carts: ExtendedKeys,
    last_item: Cell<u64>,
}

/// Checks that the `outcome` of an update is only a refusal if the node may lack a majority.
fn check_update<T>(client: &Client, outcome: Result<T, StoreError>) -> Result<(), StoreError> {
    let is_refused = matches!(outcome, Err(StoreError::ExpiryUnconfirmed));
    let world = client.world();
    let excuse = world.lack_of_horizon(client.node, world.now());
    client.expect_unless(excuse, !is_refused, UNCONFIRMED, ());
    world.count("updates of expired keys refused", is_refused.into());
    match is_refused {
        true => Ok(()),
        false => outcome.map(drop),
    }
}

impl Carts {
    /// Counts a call in the node's window, and adds to all carts without extending them.
    fn update_all(&self, client: &Client, store: &Store) -> Result<(), StoreError> {
        let (node, end) = (client.node as u64, store.now() + WINDOW);
        let window = WINDOWS.key(node);
        let counted = store.update_together(|tx| {
            tx.edit(&window).add(1);
            if tx.view(&window).value() == 1 {
                tx.expire_at(&window, Some(end));
            }
        });
        check_update(client, counted)?;
        self.carts.live(client.world()).iter().try_for_each(|cart| {
            let added = store.update(&CARTS.key(cart.item), |it| it.insert(&node));
            check_update(client, added)
        })
    }

    /// Extends the node's cart, and returns whether it was intact. Creates one if the node has none.
    fn extend(&self, client: &Client, store: &Store) -> Result<bool, StoreError> {
        if let Some(cart) = self.carts.own(client) {
            let key = CARTS.key(cart.item);
            store.expire_at(&key, Some(store.now() + TTL))?;
            return store.read(&key, |it| it.contains(&FIRST_ITEM));
        }
        self.last_item.update(|item| item + 1);
        let item = self.last_item.get();
        store.update_with_ttl(&CARTS.key(item), TTL, |it| it.insert(&FIRST_ITEM))?;
        self.carts.record(client, item, client.world().now());
        Ok(true)
    }

    async fn round(&self, client: &Client) -> Step {
        client.until_ready().await;
        let start = client.world().now();
        let write = async |store: &Store| {
            self.update_all(client, store)?;
            self.extend(client, store)
        };
        let is_intact = client.with_store(write).await?.map_err(interruption)?;
        self.carts.confirm(client, start, is_intact).await
    }
}

impl Workload for Carts {
    type Session = ();

    const CHECKS: &[&str] = &[CLEARED, UNCONFIRMED];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        self.round(client).await?;
        while next_round_in_lull(client.world()).await {
            self.round(client).await?;
        }
        Ok(())
    }

    async fn observe(&self, client: &mut Client, (): &mut ()) -> Step {
        // The carts would expire between the steps of a slow client.
        self.round(client).await
    }
}
