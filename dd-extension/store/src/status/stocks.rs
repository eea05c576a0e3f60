//! The stocks (budgets that are not refilled) that need attention, for the status report.

use dd_gossip::{Budget, Replica, StockState};

use crate::key::text::key_text;
use crate::state::Inner;

/// The [stocks](crate::Budgets::stock) whose units cannot all be sold, by key. Only the first 4096
/// stocks are examined. Numbers of units are upper bounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct StockStatus {
    /// Keys of the budgets that cannot be spent until their remaining units have been recounted.
    pub uncounted: Vec<String>,
    /// Units that processes held when they crashed. Recounting the budget recovers the unsold ones.
    pub written_off: Vec<(String, u64)>,
    /// Units held by nodes that are down or partitioned.
    pub unreachable: Vec<(String, u64)>,
    /// Units of the [permits](crate::Permit) that this process has dropped since the last count.
    /// They are spent, but their sales may not have been recorded.
    pub dropped: Vec<(String, u64)>,
}

impl StockStatus {
    pub(super) fn of(store: &Inner, replica: &Replica) -> Self {
        let (mut status, now) = (Self::default(), store.now());
        for (key, units) in store.leases.dropped(replica) {
            status.dropped.push((key_text(&key).into_owned(), units));
        }
        for stock in Budget::stocks(replica) {
            let key = || key_text(&stock.key).into_owned();
            if matches!(
                stock.stock_state(replica),
                StockState::Counting | StockState::Uncounted
            ) {
                status.uncounted.push(key());
            }
            let held = stock.holdings(replica, now);
            if held.written_off > 0 {
                status.written_off.push((key(), held.written_off));
            }
            if held.unreachable > 0 {
                status.unreachable.push((key(), held.unreachable));
            }
        }
        status
    }
}

/// Adds up the units of all `stocks`.
pub(super) fn total_units(stocks: &[(String, u64)]) -> u64 {
    let units = stocks.iter().map(|(_, units)| *units);
    units.fold(0, u64::saturating_add)
}
