//! Through the Rust API: a confirmed deadline overrides an earlier one that its node has not seen,
//! even if it changes nothing there.
//!
//! A ban is permanent, or has a distant deadline. One node gives it a short TTL, and then any node
//! sets the original deadline again.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use dd_store::types::LwwRegister;
use dd_store::{Consistency, Keys, Store, StoreError};

use super::Workload;
use super::handles::interruption;
use super::sessions::SESSION_TTL_SECS;
use super::web_sessions::power_loss;
use crate::client::{Client, Step};

const BANS: Keys<LwwRegister<bool>> = Keys::with_prefix("ban/");
/// Longer than any run.
const LONG_TTL: Duration = Duration::from_secs(100 * 24 * 60 * 60);
/// Runs out before the final checks.
const SHORT_TTL: Duration = Duration::from_secs(SESSION_TTL_SECS);
/// Nodes only correct a clock that is off by more than a second.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

const ENDED: &str = "an earlier TTL ended a key whose later deadline was confirmed";

#[derive(Default)]
pub(super) struct Bans {
    last_item: Cell<u64>,
    /// The bans that still have their original deadline, oldest first.
    new: RefCell<VecDeque<Ban>>,
    /// The bans that have got a short TTL, and when.
    shortened: RefCell<VecDeque<(Ban, Duration)>>,
    /// The bans that have their original deadline again, from their creation until its confirmation.
    restored: RefCell<Vec<(Ban, RangeInclusive<Duration>)>>,
}

#[derive(Clone, Copy, Debug)]
struct Ban {
    item: u64,
    deadline: Option<SystemTime>,
    created_at: Duration,
}

impl Bans {
    fn create(&self, client: &Client, store: &Store) -> Result<(), StoreError> {
        self.last_item.update(|item| item + 1);
        let item = self.last_item.get();
        let (key, deadline) = (
            BANS.key(item),
            item.is_multiple_of(2).then(|| store.now() + LONG_TTL),
        );
        store.update_together(|tx| {
            tx.edit(&key).set(&true);
            if deadline.is_some() {
                tx.expire_at(&key, deadline);
            }
        })?;
        self.new.borrow_mut().push_back(Ban {
            item,
            deadline,
            created_at: client.world().now(),
        });
        Ok(())
    }

    /// Shortens the oldest ban, which is the most likely to be on all nodes.
    fn shorten(&self, client: &Client, store: &Store) -> Result<(), StoreError> {
        let Some(ban) = self.new.borrow_mut().pop_front() else {
            return Ok(());
        };
        if store.expire_at(&BANS.key(ban.item), Some(store.now() + SHORT_TTL))? {
            let now = client.world().now();
            self.shortened.borrow_mut().push_back((ban, now));
        }
        Ok(())
    }

    async fn restore(&self, client: &Client, store: &Store) -> Result<(), StoreError> {
        let world = client.world();
        let is_due = |(_, at): &mut (Ban, Duration)| *at + CLOCK_TOLERANCE <= world.now();
        let Some((ban, shortened_at)) = self.shortened.borrow_mut().pop_front_if(is_due) else {
            return Ok(());
        };
        let key = BANS.key(ban.item);
        let is_unaware = store
            .deadline(&key)?
            .is_none_or(|at| at > store.now() + SHORT_TTL);
        if store.expire_at(&key, ban.deadline)?
            && store.confirmed(Consistency::majority()).await.is_ok()
            && world.now() + CLOCK_TOLERANCE < shortened_at + SHORT_TTL
        {
            let during = ban.created_at..=world.now();
            self.restored.borrow_mut().push((ban, during));
            world.count("unseen TTLs overridden", is_unaware.into());
        }
        Ok(())
    }
}

impl Workload for Bans {
    type Session = ();

    const CHECKS: &[&str] = &[ENDED];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        let creates = client.rng.chance(60);
        let write = async |store: &Store| {
            match creates {
                true => self.create(client, store)?,
                false => self.shorten(client, store)?,
            }
            self.restore(client, store).await
        };
        client.with_store(write).await?.map_err(interruption)
    }

    async fn observe(&self, client: &mut Client, session: &mut ()) -> Step {
        // The short TTLs would run out between the steps of a slow client.
        self.step(client, session).await
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let (world, restored) = (client.world(), self.restored.borrow().clone());
        for (ban, during) in restored {
            let read = async |store: &Store| store.value(&BANS.key(ban.item));
            let value = client.with_store(read).await?.map_err(interruption)?;
            let excuse = (0..world.machines.len())
                .find_map(|node| world.wrong_clock(node, &during))
                .or_else(|| power_loss(client, &during));
            client.expect_unless(excuse, value == Some(true), ENDED, (ban, during));
        }
        Ok(())
    }
}
