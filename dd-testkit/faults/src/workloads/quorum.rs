//! Through the Rust API: a majority read sees every write that a majority confirmed before it.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::time::Duration;

use dd_store::types::OrSet;
use dd_store::{Consistency, Key, Store};

use super::Workload;
use crate::client::{Client, Step};
use crate::health::QUORUM_TIME;

const ITEMS: Key<OrSet<u64>> = Key::new("quorum");
/// Number of latest confirmed writes that a read during the faults looks for.
const CHECKED_WRITES: usize = 40;

#[derive(Default)]
pub(super) struct Quorum {
    /// Each confirmed item, with the time from its write to its confirmation.
    confirmed: RefCell<Vec<(u64, RangeInclusive<Duration>)>>,
}

impl Quorum {
    /// Does a majority read, and looks for the last `count` confirmed items. Returns `false` if no
    /// majority answered.
    async fn read(&self, client: &Client, count: usize) -> Step<bool> {
        let expected: Vec<_> = self
            .confirmed
            .borrow()
            .iter()
            .rev()
            .take(count)
            .cloned()
            .collect();
        let read = async |store: &Store| {
            store.refreshed(Consistency::majority()).await.ok()?;
            let found = store.read(&ITEMS, |items| {
                Vec::from_iter(expected.iter().map(|(item, _)| items.contains(item)))
            });
            found.ok()
        };
        let start = client.world().now();
        let found = client.with_store(read).await?;
        let excuse = client
            .world()
            .lack_of_voters_within(QUORUM_TIME, client.node, start);
        client.expect_unless(excuse, found.is_some(), "a majority read failed", start);
        let Some(found) = found else {
            return Ok(false);
        };
        let losses = client.world().losses.borrow();
        for ((item, during), is_found) in expected.iter().zip(found) {
            // A power loss may erase writes that a majority only had in memory.
            let mut risks = losses.iter().filter(|loss| !loss.keeps_replicated);
            let risk = risks.find(|loss| {
                loss.during.start() <= during.end() && during.start() <= loss.during.end()
            });
            let failure = "a majority read missed a confirmed write";
            client.expect_unless(
                risk.map(|loss| loss.excuse),
                is_found,
                failure,
                (item, during),
            );
        }
        client.world().count("majority reads", 1);
        Ok(true)
    }
}

impl Workload for Quorum {
    type Session = ();

    const CHECKS: &[&str] = &[
        "a majority read missed a confirmed write",
        "a healthy cluster has no majority",
        "a majority read failed",
        "a majority write failed",
    ];

    async fn step(&self, client: &mut Client, (): &mut ()) -> Step {
        if client.rng.chance(50) {
            return self.read(client, CHECKED_WRITES).await.map(drop);
        }
        let item = client.rng.next_u64();
        let start = client.world().now();
        let write = async |store: &Store| {
            store.update(&ITEMS, |items| items.insert(&item)).is_ok()
                && store.confirmed(Consistency::majority()).await.is_ok()
        };
        let is_confirmed = client.with_store(write).await?;
        let excuse = client
            .world()
            .lack_of_voters_within(QUORUM_TIME, client.node, start);
        client.expect_unless(excuse, is_confirmed, "a majority write failed", start);
        if is_confirmed {
            self.confirmed
                .borrow_mut()
                .push((item, start..=client.world().now()));
            client.world().count("majority writes", 1);
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client, (): &mut ()) -> Step {
        let has_majority = self.read(client, usize::MAX).await?;
        client.expect(has_majority, "a healthy cluster has no majority", ());
        Ok(())
    }
}
