//! Through `Documents`: any node serves a device, a confirmed edit survives without its device, a
//! moved card exists once, and deleted cards and documents stay deleted.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use dd_documents::{DocumentError, Documents};
use dd_store::types::{
    Causal, LwwRegister, MovableList, OrSet, Plain, PnCounter, ReplicaId, Timestamp, record,
};
use dd_store::{Consistency, Store, StoreError};
use futures::FutureExt;

use super::Workload;
use super::web_sessions::{PerProcess, power_loss};
use crate::client::{Client, Step};

#[derive(Clone)]
struct CardData {
    item: u64,
    moves: i64,
}

record! {
    struct Card: "card", CardView, CardEdit for CardData {
        item: LwwRegister<u64>,
        moves: PnCounter,
    }
}

record! {
    struct Items: "items", ItemsView, ItemsEdit {
        all: OrSet<u64>,
        /// One card for each item that is not in `removed`.
        cards: MovableList<Card>,
        removed: OrSet<u64>,
    }
}

const CACHE_SIZE: usize = 1 << 20;
const DEVICES: usize = 4;
/// More requests than a sync with one node needs.
const MAX_REQUESTS: usize = 8;

const FAILED: &str = "a ready node failed a device's request";
const UNSYNCED: &str = "a device did not get in sync";
const LOST: &str = "a confirmed edit was lost with its device";
const REVIVED: &str = "a deleted document came back";
const WRONG_CARDS: &str = "a card is missing, duplicated or revived";
const UNMERGED: &str = "records were left unmerged";

/// As with any other call, the node may be stopping.
const STOPPED: DocumentError = DocumentError::Store(StoreError::Stopped);

type During = RangeInclusive<Duration>;

/// One generation of the document, with the devices that sync it.
#[derive(Default)]
struct Generation {
    devices: Vec<Causal<Items>>,
    /// The items that a majority has confirmed.
    confirmed: Vec<(u64, During)>,
    may_be_deleted: bool,
    confirmed_delete: Option<During>,
}

#[derive(Default)]
pub(super) struct SyncedDocuments {
    generations: RefCell<Vec<Generation>>,
    nodes: PerProcess<Documents<Items>>,
}

/// Returns the time from `start` until a majority has all that `store` has, unless that fails.
async fn confirm(client: &Client, store: &Store, start: Duration) -> Option<During> {
    let outcome = store.confirmed_seen(Consistency::majority()).await;
    outcome.ok().map(|()| start..=client.world().now())
}

/// Adds `item` and its card. Also moves or removes one of the first cards, as other devices do.
fn add_card(items: &mut ItemsEdit<'_>, item: u64) {
    let [index, first, kind] = [8, 16, 24].map(|shift| usize::from((item >> shift) as u8));
    items.all().insert(&item);
    let mut cards = items.cards();
    Card::write(
        &mut cards.insert(index % 8).1,
        None,
        &CardData { item, moves: 0 },
    );
    let Some(id) = cards.id_at(first % 3) else {
        return;
    };
    let mut card = cards.get(id).expect("it has an index");
    let before = Card::read(card.view()).expect("only this type is written");
    if kind.is_multiple_of(4) {
        cards.remove(id);
        items.removed().insert(&before.item);
    } else {
        let moves = before.moves + 1;
        Card::write(&mut card, Some(&before), &CardData { moves, ..before });
        cards.move_to(id, index);
    }
}

impl SyncedDocuments {
    fn node(&self, client: &Client, store: &Store) -> Documents<Items> {
        let open = || Documents::new(store, "document/", CACHE_SIZE);
        self.nodes.of(client, store, open)
    }

    /// Returns the generation that is in use, and starts one if necessary.
    fn current(&self) -> usize {
        let mut generations = self.generations.borrow_mut();
        if generations.last().is_none_or(|it| it.may_be_deleted) {
            generations.push(Generation::default());
        }
        generations.len() - 1
    }

    /// Lets one of the latest devices of `generation` add `item` and sync. Returns whether it did.
    fn edit(&self, client: &Client, store: &Store, generation: usize, item: u64) -> bool {
        let (node, name) = (self.node(client, store), generation.to_string());
        let devices = &mut self.generations.borrow_mut()[generation].devices;
        // Now and then a device is gone for good, and can't send its edits again.
        if devices.len() < DEVICES || item.is_multiple_of(10) {
            devices.push(Causal::new(ReplicaId::new(item, 1)));
        }
        let at = devices.len() - 1 - (item / 10) as usize % devices.len().min(DEVICES);
        let device = &mut devices[at];
        let now = Timestamp::from_millis(client.world().now().as_millis() as u64);
        let updated = device.update_at(now, |items| add_card(items, item));
        updated.expect("the item is small");
        for _ in 0..MAX_REQUESTS {
            let request = device.sync_message("server");
            let response = node.sync(&name, &at.to_string(), &request).now_or_never();
            let response = response.expect("a simulated host answers at once");
            if [Err(DocumentError::Deleted), Err(STOPPED)].contains(&response) {
                return false;
            }
            let received = response.map(|response| device.receive("server", &response));
            client.expect(received == Ok(Ok(())), FAILED, received);
            if !device.needs_sync("server") {
                break;
            }
        }
        client.expect(!device.needs_sync("server"), UNSYNCED, (generation, at));
        true
    }

    async fn add(&self, client: &Client, store: &Store, generation: usize, item: u64) {
        let start = client.world().now();
        if self.edit(client, store, generation, item)
            && let Some(during) = confirm(client, store, start).await
        {
            let confirmed = &mut self.generations.borrow_mut()[generation].confirmed;
            confirmed.push((item, during));
            client.world().count("confirmed document edits", 1);
        }
    }

    async fn delete(&self, client: &Client, store: &Store, generation: usize) {
        let start = client.world().now();
        self.generations.borrow_mut()[generation].may_be_deleted = true;
        let deleted = self.node(client, store).delete(&generation.to_string());
        if deleted == Err(STOPPED) {
            return;
        }
        client.expect(deleted.is_ok(), FAILED, deleted);
        let during = confirm(client, store, start).await;
        client.world().count("document deletes", 1);
        self.generations.borrow_mut()[generation].confirmed_delete = during;
    }

    fn check_generation(&self, client: &Client, store: &Store, name: &str, it: &Generation) {
        let node = self.node(client, store);
        let found = node.get(name);
        if let Some(during) = &it.confirmed_delete {
            let is_deleted = matches!(found, Err(DocumentError::Deleted));
            client.expect_unless(power_loss(client, during), is_deleted, REVIVED, name);
        }
        let items = match found {
            Ok(items) => items,
            Err(DocumentError::Deleted) if it.may_be_deleted => return,
            Err(error) => return client.expect(false, FAILED, error),
        };
        for (item, during) in &it.confirmed {
            let is_there = items.view().all().contains(item);
            client.expect_unless(power_loss(client, during), is_there, LOST, (name, item));
        }
        let (items, mut cards) = (items.view(), BTreeSet::new());
        let is_unique = |(_, card)| Card::read(card).is_ok_and(|card| cards.insert(card.item));
        let are_unique = items.cards().iter().all(is_unique);
        let expected = items.all().difference(&items.removed());
        client.expect(are_unique && expected.eq(cards), WRONG_CARDS, name);
        let unmerged = node.unmerged(name);
        client.expect(unmerged == Ok(Default::default()), UNMERGED, unmerged);
    }
}

impl Workload for SyncedDocuments {
    type Session = ();

    const CHECKS: &[&str] = &[FAILED, UNSYNCED, LOST, REVIVED, WRONG_CARDS, UNMERGED];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let (current, item) = (self.current(), client.rng.next_u64());
        let is_large = self.generations.borrow()[current].confirmed.len() > 60;
        let deletes = is_large && current == 0 && client.rng.chance(5);
        // Devices keep writing to the previous generation, which may be deleted.
        let generation = current.saturating_sub(client.rng.chance(10).into());
        let request = async |store: &Store| match deletes {
            true => self.delete(client, store, current).await,
            false => self.add(client, store, generation, item).await,
        };
        client.with_store(request).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let check = async |store: &Store| {
            for (name, generation) in self.generations.borrow().iter().enumerate() {
                self.check_generation(client, store, &name.to_string(), generation);
            }
        };
        client.with_store(check).await
    }
}
