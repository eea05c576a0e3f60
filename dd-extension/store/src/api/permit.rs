//! Permits: units of a budget that are reserved while the application records a sale.

use std::fmt;
use std::time::SystemTime;

use dd_gossip::{Budget, NodeId, Reservation, StockState};

use crate::api::Store;
use crate::error::{SpendError, StoreError, listed};
use crate::state::departure::OpenPermit;
use crate::state::leases::SharedLease;

/// Units that were [reserved](crate::OpenBudgets::reserve) for a sale.
///
/// Keep the permit until the sale is in your own records: a [recount](crate::OpenBudgets::count) of
/// the remaining units, on any node, waits for the permit, and so does
/// [`Cluster::leave`](crate::Cluster::leave). Dropping the permit leaves the units spent, like
/// [`commit`](Self::commit), because the sale may have been recorded. Only [`cancel`](Self::cancel)
/// returns the units.
#[must_use = "dropping the permit spends the units, and lets a count go ahead"]
pub struct Permit {
    pub(super) store: Store,
    pub(super) budget: Budget,
    pub(super) lease: SharedLease,
    pub(super) reservation: Reservation,
    /// `None` for a rate limit, which no recount waits for.
    pub(super) _open: Option<OpenPermit>,
}

impl Permit {
    /// Returns the number of reserved units.
    pub fn units(&self) -> u64 {
        self.reservation.units()
    }

    /// Leaves the units spent. Call this once the sale is recorded.
    pub fn commit(self) {}

    /// Returns the units to the budget. Call this only if the sale is certainly not recorded.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or rejects the write, or this is called
    /// from inside a store closure. The units then stay spent until the budget is next recounted.
    pub fn cancel(mut self) -> Result<(), StoreError> {
        self.store.check()?;
        Ok(self
            .store
            .inner
            .refund(&self.lease, &mut self.reservation)?)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.reservation.finish() {
            self.store.inner.leases.schedule(&self.budget);
        }
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit")
            .field("budget", &String::from_utf8_lossy(&self.budget.key))
            .field("units", &self.units())
            .finish_non_exhaustive()
    }
}

/// The reason why [`reserve`](crate::OpenBudgets::reserve) failed. Nothing was spent.
///
/// Nodes do not report each sale, so the numbers of units are upper bounds.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReserveError {
    /// Fewer units remain than were requested, even counting those that other nodes have leased.
    #[error("not enough units are left")]
    SoldOut {
        /// For [`Budgets::every`](crate::Budgets::every), when more units become available, on the
        /// clock of [`Store::now`].
        until: Option<SystemTime>,
    },
    /// Enough units may remain, but concurrent requests kept taking them first.
    #[error("other orders are competing for the last units: retry")]
    Contended,
    /// The request needs units that are leased to nodes that are down or partitioned.
    #[error(
        "up to {units} units are held by unreachable nodes ({}): retry when they are back",
        listed(.nodes)
    )]
    Unreachable {
        /// Number of units that those nodes hold.
        units: u64,
        /// The nodes that hold the units.
        nodes: Vec<NodeId>,
    },
    /// The request needs units that were leased to a process when it crashed.
    #[error(
        "up to {units} units were written off after a crash: `count` the stock to recover them"
    )]
    WrittenOff {
        /// Number of units that were written off.
        units: u64,
    },
    /// A recount of the remaining units is in progress or was not completed, so spending is paused.
    #[error("the stock is being counted: retry shortly, and `count` it again if this persists")]
    Counting,
    /// The number of remaining units is unknown. See [`SpendError::Uncounted`].
    #[error("{}", SpendError::Uncounted)]
    Uncounted,
    /// This node has leased too few units and cannot reach a majority.
    #[error("{}", SpendError::CutOff)]
    CutOff,
    /// The store rejected the write or has stopped, or the node is leaving the cluster.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Store {
    /// Converts `error`, from a failed request for `units` of `budget`, into a more detailed error.
    pub(super) async fn explain(
        &self,
        budget: &Budget,
        units: u64,
        error: SpendError,
    ) -> ReserveError {
        let store = &self.inner;
        let _permit = store.write_permits.read().await;
        let until = match error {
            SpendError::Spent { until } => until,
            SpendError::CutOff => return ReserveError::CutOff,
            SpendError::Store(error) => return ReserveError::Store(error),
            SpendError::Uncounted => {
                return match budget.stock_state(&store.replica.read()) {
                    // `Open` means that the recount that blocked this request has since finished.
                    // The caller should retry, just as during a recount.
                    StockState::Counting | StockState::Open => ReserveError::Counting,
                    _ => ReserveError::Uncounted,
                };
            }
        };
        if until.is_some() {
            return ReserveError::SoldOut { until };
        }
        let leased = store.leased(budget);
        let (now, replica) = (store.now(), store.replica.read());
        let held = budget.holdings(&replica, now);
        let Some(unclaimed) = budget.balance(&replica, now) else {
            return ReserveError::Counting;
        };
        let reachable = unclaimed + i128::from(leased) + i128::from(held.reachable);
        let missing = i128::from(units) - reachable;
        if missing <= 0 {
            ReserveError::Contended
        } else if missing <= i128::from(held.unreachable) {
            ReserveError::Unreachable {
                units: held.unreachable,
                nodes: held.unreachable_nodes,
            }
        } else if missing <= i128::from(held.unreachable) + i128::from(held.written_off) {
            ReserveError::WrittenOff {
                units: held.written_off,
            }
        } else {
            ReserveError::SoldOut { until }
        }
    }
}
