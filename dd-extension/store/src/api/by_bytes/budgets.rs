//! Spending from budgets whose names are only known at run time.

use std::time::Duration;

use dd_gossip::Budget;

use super::ByteStore;
use crate::state::leases::SpendError;

/// Budgets.
impl ByteStore {
    /// Spends `units` of `budget`, like [`OpenBudgets::spend`](crate::OpenBudgets::spend).
    ///
    /// # Errors
    ///
    /// Returns a [`SpendError`] if the units can't be obtained. Nothing is spent in that case.
    pub async fn spend(&self, budget: &Budget, units: u64) -> Result<(), SpendError> {
        self.0.spend(budget, units).await
    }

    /// Spends `units` from this node's lease. If the lease has too few, returns false and starts
    /// leasing more units in the background.
    pub fn try_spend(&self, budget: &Budget, units: u64) -> bool {
        self.0.inner.try_spend(budget, units)
    }

    /// Tries to spend `units` without contacting other nodes. Returns `Some(true)` if they were
    /// spent from this node's lease, and `Some(false)` if the budget is known to have too few.
    /// Returns `None` if the outcome depends on other nodes, in which case call
    /// [`spend`](Self::spend).
    pub fn spend_locally(&self, budget: &Budget, units: u64) -> Option<bool> {
        self.0.inner.spend_locally(budget, units)
    }

    /// Starts leasing more units of `budget` in the background, ahead of upcoming spends. `needed`
    /// is the size of the smallest of these spends, and `wanted` is their total. Returns false if
    /// no attempt was started, for example because one is already in progress.
    pub fn claim_ahead(&self, budget: &Budget, needed: u64, wanted: u64) -> bool {
        let store = &self.0.inner;
        store.request(&mut store.lease(budget).write(), needed, wanted)
    }

    /// Returns the number of units that are leased to this node or to no node, and the time left in
    /// the current window. A stock (a budget that is not refilled) has no window.
    pub fn left(&self, budget: &Budget) -> Option<(u64, Duration)> {
        let quota = self.0.inner.quota(budget)?;
        Some((quota.left, quota.ends_in))
    }
}
