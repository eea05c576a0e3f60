//! Permits: units of a budget that are reserved while the application records a sale.

use std::fmt;
use std::time::SystemTime;

use dd_cluster::listed;
use dd_gossip::{Budget, NodeId, Reservation, StockState};

use crate::api::Store;
use crate::error::{ErrorKind, StoreError};
use crate::state::departure::OpenPermit;
use crate::state::leases::{SharedLease, SpendError};

/// Units that were [reserved](crate::OpenBudgets::reserve) for a sale.
///
/// Keep the permit until the sale is in your own records: a [recount](crate::OpenBudgets::count) of
/// the remaining units, on any node, waits for the permit, and so does
/// [`Cluster::leave`](crate::Cluster::leave). Dropping the permit leaves the units spent, like
/// [`commit`](Self::commit), because the sale may have been recorded. Only [`cancel`](Self::cancel)
/// returns the units. The node reports dropped permits as a [note](crate::ProblemKind::PermitsDropped).
///
/// A web server drops a handler when its client disconnects, so call
/// [`cancel_on_drop`](Self::cancel_on_drop) there. See [`reserve`](crate::OpenBudgets::reserve).
#[must_use = "dropping the permit spends the units, and lets a count go ahead"]
pub struct Permit {
    pub(super) store: Store,
    pub(super) budget: Budget,
    pub(super) lease: SharedLease,
    pub(super) reservation: Reservation,
    /// `None` for a rate limit, which no recount waits for.
    pub(super) _open: Option<OpenPermit>,
    pub(super) cancels_on_drop: bool,
}

impl Permit {
    /// Returns the number of reserved units.
    pub fn units(&self) -> u64 {
        self.reservation.units()
    }

    /// Leaves the units spent. Call this once the sale is recorded.
    pub fn commit(mut self) {
        self.finish();
    }

    /// Makes dropping the permit return the units, until you call [`disarm`](Self::disarm).
    pub fn cancel_on_drop(mut self) -> Self {
        self.cancels_on_drop = true;
        self
    }

    /// Makes dropping the permit leave the units spent again. Call this before you start to record
    /// the sale, because an interrupted write may still take effect.
    pub fn disarm(&mut self) {
        self.cancels_on_drop = false;
    }

    /// Returns the units to the budget. Call this only if the sale is certainly not recorded.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or rejects the write, or this is called
    /// from inside a store closure. The units then stay spent until the budget is next recounted.
    pub fn cancel(mut self) -> Result<(), StoreError> {
        self.disarm();
        self.return_units()
    }

    fn return_units(&mut self) -> Result<(), StoreError> {
        self.store.check()?;
        let store = &self.store.inner;
        Ok(store.refund(&self.lease, &mut self.reservation)?)
    }

    fn finish(&mut self) {
        if self.reservation.finish() {
            self.store.inner.leases.schedule(&self.budget);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let units = self.units();
        if units == 0 || self.cancels_on_drop && self.return_units().is_ok() {
            return;
        }
        if let Some(period) = self.reservation.reserved_in() {
            let leases = &self.store.inner.leases;
            leases.record_dropped(&self.budget, period, units);
        }
        self.finish();
    }
}

/// Units that are being [refunded](crate::OpenBudgets::begin_refund) to a stock.
///
/// A recount waits for it as for a [`Permit`]. Dropping it adds no units, because the refund may
/// not have been recorded, and is reported like a dropped permit.
#[derive(Debug)]
#[must_use = "only `commit` adds the units"]
pub struct Refund(pub(super) Permit);

impl Refund {
    /// Puts the units back on sale. Call this once the refund is recorded.
    ///
    /// # Errors
    ///
    /// Fails like [`Permit::cancel`]. The next recount then recovers the units.
    pub fn commit(self) -> Result<(), StoreError> {
        self.0.cancel()
    }

    /// Leaves the units sold. Call this if the refund was not recorded.
    pub fn cancel(self) {
        self.0.commit();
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

impl ReserveError {
    /// Returns whether a retry can help.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::SoldOut { .. } | Self::WrittenOff { .. } => ErrorKind::Full,
            Self::Contended
            | Self::Unreachable { .. }
            | Self::Counting
            | Self::Uncounted
            | Self::CutOff => ErrorKind::Unavailable,
            Self::Store(error) => error.kind(),
        }
    }

    /// Returns the error for a stock that was not on sale, and is now in `state`.
    pub(super) fn closed(state: StockState) -> Self {
        match state {
            // `Open` means that the recount that blocked this request has since finished. The
            // caller should retry, just as during a recount.
            StockState::Counting | StockState::Open => Self::Counting,
            _ => Self::Uncounted,
        }
    }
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
        let _permit = store.replica.permit().await;
        let until = match error {
            SpendError::Spent { until } => until,
            SpendError::CutOff => return ReserveError::CutOff,
            SpendError::Store(error) => return ReserveError::Store(error),
            SpendError::Uncounted => {
                return ReserveError::closed(budget.stock_state(&store.replica.blocking_read()));
            }
        };
        if until.is_some() {
            return ReserveError::SoldOut { until };
        }
        let leased = store.leased(budget);
        let (now, replica) = (store.now(), store.replica.blocking_read());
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
