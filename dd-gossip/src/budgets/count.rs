//! Counting a stock: setting its remaining units from an external record, which starts a new
//! period.

use std::convert::Infallible;

use crdt_core::{MaxRegister, PnCounter, holds};

use crate::Consistency;
use crate::budgets::{Budget, Period, StockPeriod, signed};
use crate::replica::{Confirm, Replica, TooManyBarriers, UpdateError};
use crate::time::Time;

/// The reason why a count failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CountError {
    /// Another count has started since this one.
    #[error("another node has started counting this stock; let it finish, or count again")]
    Overtaken,
    /// The replica was reset during the count.
    #[error("this node was repaired during the count; count again")]
    Repaired,
    /// The store rejected the write.
    #[error(transparent)]
    Update(#[from] UpdateError),
    /// Too many operations are already waiting for other nodes.
    #[error(transparent)]
    TooMany(#[from] TooManyBarriers),
}

impl From<Infallible> for CountError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// A count in progress. Once it has begun, the stock cannot be spent until [`fill`](Self::fill)
/// supplies the new units.
///
/// Always finish a count by calling either [`fill`](Self::fill) or [`end`](Self::end).
#[derive(Clone, Debug)]
pub struct Count {
    budget: Budget,
    period: StockPeriod,
    /// Whether this is the stock's first period.
    is_first: bool,
    confirm: Confirm,
}

impl Count {
    /// Returns whether a removed node may still be spending from `budget`. A count cannot complete
    /// while this is the case.
    pub fn awaits_removed(replica: &Replica, budget: &Budget) -> bool {
        budget.stock_period(replica).is_some() && replica.may_anybody_return()
    }

    /// Starts a new period. Each node's lease from the previous period becomes void as soon as that
    /// node learns of the new one.
    ///
    /// # Errors
    ///
    /// Fails if the write is rejected, or if too many operations are waiting for other nodes.
    pub fn begin(
        replica: &mut Replica,
        now: Time,
        wall: u64,
        budget: Budget,
    ) -> Result<Self, CountError> {
        replica.track_gaps(now)?;
        let previous = budget.stock_period(replica);
        let number = previous
            .map_or(0, |(_, number, ..)| number)
            .saturating_add(1);
        let gaps = replica.gaps().map_or(0, |(count, _)| count);
        let replica_id = replica.replica_id().to_bytes();
        let period = (gaps, number, replica_id, false);
        replica.update::<MaxRegister<StockPeriod>, _, UpdateError>(
            now,
            wall,
            &budget.key,
            |stock| {
                stock.raise(&period);
                Ok(())
            },
        )?;
        let level = if holds!("recount-waits-for-all-members") {
            Consistency::All
        } else {
            Consistency::Local
        };
        let confirm = replica.begin_confirm_at(level)?;
        Ok(Self {
            budget,
            period,
            is_first: previous.is_none(),
            confirm,
        })
    }

    /// Returns whether every member knows about the new period and no removed node can still spend
    /// from the previous one. Only then do the application's records show how many units are left.
    pub fn is_known(&self, replica: &Replica) -> bool {
        let needed = if holds!("recount-waits-for-all-members") {
            replica.nodes()
        } else {
            1
        };
        let awaits_removed = !self.is_first
            && replica.may_anybody_return()
            && holds!("removed-node-may-spend-lease");
        replica.confirmed_by(self.confirm).len() >= needed && !awaits_removed
    }

    /// Completes the count by opening the new period with `units`.
    ///
    /// # Errors
    ///
    /// Fails if the replica was reset, another count has started, or the write is rejected.
    pub fn fill(
        self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        units: u64,
    ) -> Result<(), CountError> {
        replica.end_confirm(self.confirm);
        let (gaps, number, replica_id, _) = self.period;
        if replica_id != replica.replica_id().to_bytes() {
            return Err(CountError::Repaired);
        }
        let key = &self.budget.key;
        if self.budget.stock_period(replica) != Some(self.period) {
            return Err(CountError::Overtaken);
        }
        let open = (gaps, number, replica_id, true);
        let counter = self.budget.counter(Period::Stock(open));
        replica.transaction(now, wall, |tx| {
            tx.edit::<PnCounter>(&counter).add(signed(units));
            tx.edit::<MaxRegister<StockPeriod>>(key).raise(&open);
            Ok::<(), UpdateError>(())
        })?;
        self.delete_old_counters(replica, now, &counter)
    }

    /// Abandons the count. The stock cannot be spent until it is counted again.
    pub fn end(self, replica: &mut Replica) {
        replica.end_confirm(self.confirm);
    }

    /// Deletes the counters of earlier periods, keeping the one at the key `current`.
    fn delete_old_counters(
        &self,
        replica: &mut Replica,
        now: Time,
        current: &[u8],
    ) -> Result<(), CountError> {
        let all = [&self.budget.key, &b"#"[..]].concat();
        let old_keys = replica.keys(&all, None, MAX_DELETED_COUNTERS);
        for key in old_keys.iter().filter(|key| ***key != *current) {
            replica.delete(now, key)?;
        }
        Ok(())
    }
}

/// Maximum number of old period counters that one count deletes.
const MAX_DELETED_COUNTERS: usize = 64;
