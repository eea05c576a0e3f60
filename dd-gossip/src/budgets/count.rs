//! A count of a stock, which begins a new period.

use std::convert::Infallible;

use crdt_core::{MaxRegister, PnCounter, holds};

use crate::Consistency;
use crate::budgets::{Budget, Counted, Period, signed};
use crate::replica::{Confirm, Replica, TooManyBarriers, UpdateError};
use crate::time::Time;

/// The reason why a stock is not counted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CountError {
    /// Another count has begun since.
    #[error("another node has begun to count this stock: leave it to that one, or count again")]
    Overtaken,
    /// The replica was made anew meanwhile.
    #[error("this node was repaired during the count: count again")]
    Repaired,
    /// The store refuses the write.
    #[error(transparent)]
    Update(#[from] UpdateError),
    /// Too many wait for other nodes.
    #[error(transparent)]
    TooMany(#[from] TooManyBarriers),
}

impl From<Infallible> for CountError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// A count under way. From its beginning on nobody can spend of the stock, until its units are [put in](Self::fill).
///
/// To be ended in every case, by [`fill`](Self::fill) or by [`end`](Self::end).
#[derive(Clone, Debug)]
pub struct Count {
    budget: Budget,
    period: Counted,
    /// There was no former period.
    is_first: bool,
    confirm: Confirm,
}

impl Count {
    /// Whether a node that was removed may still spend of a stock. While that is so, a count of it does not end.
    pub fn awaits_removed(replica: &Replica, budget: &Budget) -> bool {
        budget.counted(replica).is_some() && replica.may_anybody_return()
    }

    /// Begins a new period. What anybody has of the former one is void where this is known.
    ///
    /// # Errors
    ///
    /// [`CountError`].
    pub fn begin(
        replica: &mut Replica,
        now: Time,
        wall: u64,
        budget: Budget,
    ) -> Result<Self, CountError> {
        replica.follow_gaps(now)?;
        let before = budget.counted(replica);
        let number = before.map_or(0, |(_, number, ..)| number).saturating_add(1);
        let gaps = replica.gaps().map_or(0, |(count, _)| count);
        let by = replica.replica_id().to_bytes();
        let period = (gaps, number, by, false);
        replica.update::<MaxRegister<Counted>, _, UpdateError>(
            now,
            wall,
            &budget.key,
            |stock| {
                stock.raise(&period);
                Ok(())
            },
        )?;
        let level = if holds!("budgetall") {
            Consistency::All
        } else {
            Consistency::Local
        };
        let confirm = replica.begin_confirm_at(level)?;
        Ok(Self {
            budget,
            period,
            is_first: before.is_none(),
            confirm,
        })
    }

    /// Whether every member knows of the new period, and no node that was removed may still spend of the former one. Only then
    /// the books say what is left.
    pub fn is_known(&self, replica: &Replica) -> bool {
        let needed = if holds!("budgetall") {
            replica.nodes()
        } else {
            1
        };
        let awaits_removed = !self.is_first && replica.may_anybody_return() && holds!("budgetgone");
        replica.confirmed_by(self.confirm).len() >= needed && !awaits_removed
    }

    /// Puts in what is left.
    ///
    /// # Errors
    ///
    /// [`CountError`].
    pub fn fill(
        self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        units: u64,
    ) -> Result<(), CountError> {
        replica.end_confirm(self.confirm);
        let (gaps, number, by, _) = self.period;
        if by != replica.replica_id().to_bytes() {
            return Err(CountError::Repaired);
        }
        let key = &self.budget.key;
        if self.budget.counted(replica) != Some(self.period) {
            return Err(CountError::Overtaken);
        }
        let open = (gaps, number, by, true);
        let counter = self.budget.counter(Period::Counted(open));
        replica.transaction(now, wall, |tx| {
            tx.edit::<PnCounter>(&counter).add(signed(units));
            tx.edit::<MaxRegister<Counted>>(key).raise(&open);
            Ok::<(), UpdateError>(())
        })?;
        self.delete_former(replica, now, &counter)
    }

    /// Gives up. Nobody can spend of the stock before somebody counts it.
    pub fn end(self, replica: &mut Replica) {
        replica.end_confirm(self.confirm);
    }

    /// Deletes the counters of former periods.
    fn delete_former(
        &self,
        replica: &mut Replica,
        now: Time,
        present: &[u8],
    ) -> Result<(), CountError> {
        let all = [&self.budget.key, &b"#"[..]].concat();
        let former = replica.keys(&all, None, FORMER);
        for key in former.iter().filter(|key| ***key != *present) {
            replica.delete(now, key)?;
        }
        Ok(())
    }
}

/// Counters of former periods that one count deletes, at most.
const FORMER: usize = 64;
