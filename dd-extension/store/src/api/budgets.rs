//! Budgets: cluster-wide quotas that are never overspent.

use std::future::Future;
use std::time::Duration;

use dd_gossip::{Budget, Consistency, Count, CountError, Supply};
use tokio::time::timeout_at;

use crate::api::Store;
use crate::api::quorum::BarrierError;
use crate::error::{SpendError, StoreError};
use crate::state::leases::{LEASE_POLL_INTERVAL, SpendStep};
use crate::wall_clock::wall;

/// A group of budgets that share a key prefix. Open it with [`Store::budgets`].
///
/// A budget is a number of units that the cluster as a whole never exceeds, such as tickets, stock
/// or a customer's calls per minute.
///
/// ```
/// use std::time::Duration;
/// use dd_extension::Budgets;
///
/// const TICKETS: Budgets = Budgets::stock("tickets/");
/// const CALLS: Budgets = Budgets::every(Duration::from_secs(60), 1000, "calls/");
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias("quota", "rate limit", "bounded counter", "escrow"))]
pub struct Budgets {
    prefix: &'static str,
    supply: Supply,
}

impl Budgets {
    /// Declares budgets whose units are spent once, stored under `prefix`. Each stock must be
    /// [counted](OpenBudgets::count) before it can be spent.
    pub const fn stock(prefix: &'static str) -> Self {
        Self {
            prefix,
            supply: Supply::Stock,
        }
    }

    /// Declares rate limits of `limit` units per `window`, stored under `prefix`.
    ///
    /// Windows are at least one millisecond long and follow the cluster clock. If nodes have
    /// different limits, as in a rolling upgrade, the highest applies.
    pub const fn every(window: Duration, limit: u64, prefix: &'static str) -> Self {
        let millis = window.as_millis() as u64;
        let supply = Supply::Every {
            millis: if millis == 0 { 1 } else { millis },
            limit,
            forgives: false,
        };
        Self { prefix, supply }
    }
}

/// The reason why counting a stock failed. A stock cannot be spent until it has been counted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CountBudgetError {
    /// A member did not respond, and may still be spending its leased units.
    #[error(
        "every member must acknowledge that the stock is being counted: start the members that \
         are down, or remove them. {0}"
    )]
    Members(#[from] BarrierError),
    /// A removed node may still return, having spent units in the meantime.
    #[error(
        "a removed node may still be running and spending its leased units: count after it has \
         left, or one day after its removal"
    )]
    Removed,
    /// The count was superseded, or the store rejected the write.
    #[error(transparent)]
    Count(#[from] CountError),
}

/// A handle for spending from a group of budgets. All handles in a process share the same leases.
#[derive(Clone, Debug)]
pub struct OpenBudgets {
    store: Store,
    family: Budgets,
}

impl Store {
    /// Opens a group of budgets.
    ///
    /// The cluster never spends more units than exist, even during network partitions and crashes.
    /// Each node leases some units and spends them locally, at memory speed.
    ///
    /// ```no_run
    /// # use dd_extension::{Budgets, SpendError, Store};
    /// const TICKETS: Budgets = Budgets::stock("tickets/");
    ///
    /// # async fn example(store: Store) -> Result<(), Box<dyn std::error::Error>> {
    /// let tickets = store.budgets(&TICKETS)?;
    /// // Once, when the sale is set up:
    /// tickets.count("gala", async || 500).await?;
    /// // At each sale:
    /// match tickets.spend("gala", 2).await {
    ///     Ok(()) => println!("sold"),
    ///     Err(SpendError::Spent { .. }) => println!("sold out"),
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the prefix is not a valid key, the store has stopped, or this is
    /// called from inside a store closure.
    pub fn budgets(&self, family: &Budgets) -> Result<OpenBudgets, StoreError> {
        self.check_key(family.prefix.as_bytes())?;
        Ok(OpenBudgets {
            store: self.clone(),
            family: *family,
        })
    }
}

impl OpenBudgets {
    /// Spends `units` from the budget `name`.
    ///
    /// Usually the node's lease covers the units and this returns immediately. Otherwise it waits
    /// up to a few seconds for a majority of the nodes, and fails immediately if no majority is up.
    /// Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns a [`SpendError`] if the units could not be obtained. Nothing is spent in that case.
    pub async fn spend(&self, name: &str, units: u64) -> Result<(), SpendError> {
        self.store.check()?;
        self.store.spend(&self.budget(name), units).await
    }

    /// Spends `units` from this node's lease. Returns false if the lease is too small, in which
    /// case [`spend`](Self::spend) can obtain more.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn try_spend(&self, name: &str, units: u64) -> Result<bool, StoreError> {
        self.store.check()?;
        Ok(self.store.inner.try_spend(&self.budget(name), units))
    }

    /// Returns the number of units that no node has leased or spent, as seen by this node, or
    /// `None` if it is unknown.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn left(&self, name: &str) -> Result<Option<u64>, StoreError> {
        self.store.check()?;
        let store = &self.store.inner;
        let (budget, replica) = (self.budget(name), store.replica.read());
        Ok(budget.left(&replica, store.now()))
    }

    /// Returns the number of units in this node's lease. The node can spend these immediately, and
    /// no more than these while it is partitioned.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn leased(&self, name: &str) -> Result<u64, StoreError> {
        self.store.check()?;
        Ok(self.store.inner.leased(&self.budget(name)))
    }

    /// Adds new or refunded units to a stock. Returns false if the stock has not been counted.
    ///
    /// Add the units first, and update your own records afterwards.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or rejects the write.
    pub fn put(&self, name: &str, units: u64) -> Result<bool, StoreError> {
        self.store.check()?;
        let (store, budget) = (&self.store.inner, self.budget(name));
        let mut replica = store.replica.write();
        let is_in = budget.put(&mut replica, store.now(), wall(), units)?;
        store.wake_after(&replica);
        Ok(is_in)
    }

    /// Initializes or recounts a stock.
    ///
    /// Recount after losing a node that had leased units, after a restore, or on
    /// [`SpendError::Uncounted`].
    ///
    /// This first revokes every member's lease, which stops all spending. It then calls `left`,
    /// which must wait for sales in progress and return the remaining units according to your own
    /// records.
    ///
    /// # Errors
    ///
    /// Returns a [`CountBudgetError`] if the count fails. Members that are down, and removed
    /// members that may still be spending, are detected before anything changes. After a later
    /// failure, the stock cannot be spent until it is counted again.
    pub async fn count<F: Future<Output = u64>>(
        &self,
        name: &str,
        left: impl FnOnce() -> F,
    ) -> Result<(), CountBudgetError> {
        let (handle, budget) = (&self.store, self.budget(name));
        // Check first that all members respond, so that an absent one does not interrupt spending.
        handle.refreshed(Consistency::All).await?;
        let store = &handle.inner;
        if Count::awaits_removed(&store.replica.read(), &budget) {
            return Err(CountBudgetError::Removed);
        }
        let mut counting = CountGuard {
            store: handle,
            count: None,
        };
        let began = store.now();
        let count = Count::begin(&mut store.replica.write(), began, wall(), budget)?;
        counting.count = Some(count);
        loop {
            let mut progress = std::pin::pin!(store.progress.notified());
            progress.as_mut().enable();
            store.driver.wake();
            let permit = store.write_permits.read().await;
            let is_known = {
                let replica = store.replica.read();
                let count = counting.count.as_ref();
                count.is_some_and(|count| count.is_known(&replica))
            };
            drop(permit);
            if is_known {
                break;
            }
            if store.now() >= began + store.barriers.timeout {
                // The barrier's error identifies the missing members.
                handle.confirmed(Consistency::All).await?;
                return Err(CountBudgetError::Removed);
            }
            let _late =
                timeout_at(store.instant(store.now() + LEASE_POLL_INTERVAL), progress).await;
        }
        let units = left().await;
        if let Some(count) = counting.count.take() {
            count.fill(&mut store.replica.write(), store.now(), wall(), units)?;
        }
        // Once a majority has the units, a spend on any node will find them.
        Ok(handle.confirmed(Consistency::majority()).await?)
    }

    /// Releases this node's leases so that other nodes can spend the units.
    ///
    /// This happens automatically when the store stops, when other nodes run short, and when this
    /// node is not spending.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or rejects the write.
    pub fn give_back(&self) -> Result<(), StoreError> {
        self.store.check()?;
        let store = &self.store.inner;
        store.give_back(|budget| {
            budget.supply == self.family.supply
                && budget.key.starts_with(self.family.prefix.as_bytes())
        })?;
        store.driver.wake();
        Ok(())
    }

    fn budget(&self, name: &str) -> Budget {
        Budget {
            key: [self.family.prefix, name].concat().into_bytes(),
            supply: self.family.supply,
        }
    }
}

/// A guard that aborts the count if the caller cancels it.
struct CountGuard<'s> {
    store: &'s Store,
    count: Option<Count>,
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        if let Some(count) = self.count.take() {
            count.end(&mut self.store.inner.replica.write());
        }
    }
}

impl Store {
    /// Spends `units` from the local lease, claiming more from a majority of nodes if necessary.
    pub(crate) async fn spend(&self, budget: &Budget, units: u64) -> Result<(), SpendError> {
        let store = &self.inner;
        // Fast path: the lease usually has enough units.
        if store
            .write_permits
            .try_read()
            .is_ok_and(|_permit| store.try_spend(budget, units))
        {
            return Ok(());
        }
        let lease = store.lease(budget);
        let (mut claim, mut has_refreshed) = (None, false);
        loop {
            let mut progress = std::pin::pin!(store.progress.notified());
            progress.as_mut().enable();
            let permit = store.write_permits.read().await;
            let next = store.spend_or_claim(&lease, units, &mut claim)?;
            drop(permit);
            let due = match next {
                SpendStep::Done => return Ok(()),
                SpendStep::QuorumRead if has_refreshed => return Err(SpendError::Uncounted),
                SpendStep::QuorumRead => {
                    let refreshed = self.refreshed(Consistency::majority()).await;
                    refreshed.map_err(|_| SpendError::CutOff)?;
                    has_refreshed = true;
                    continue;
                }
                SpendStep::Wait(due) => due,
            };
            store.driver.wake();
            // Check again at `due`, even if no peer has responded.
            let _late = timeout_at(store.instant(due), progress).await;
        }
    }
}
