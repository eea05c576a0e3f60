//! Recounting a stock (an inventory of units): setting its remaining units from an external record.
//! This starts a new period, in which earlier leases are void.

use std::convert::Infallible;

use crdt_core::{MaxRegister, PnCounter, holds};
use dd_gossip_replica::{Confirm, Consistency, Liveness, Replica, TooManyBarriers, UpdateError};
use dd_gossip_types::{NodeId, Time};

use crate::holdings::Held;
use crate::keys::{CounterKind, counters};
use crate::{Budget, Period, StockPeriod, StockState, gap_count, signed};

/// The reason why a recount of a stock's inventory failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CountError {
    /// Another recount of the same inventory has started since this one.
    #[error("another node has started counting this stock; let it finish, or count again")]
    Overtaken,
    /// The replica was reset during the inventory recount.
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

/// A recount of a stock (an inventory of units) in progress. Once it has begun, the stock cannot be
/// spent until [`fill`](Self::fill) supplies the new units.
///
/// Always finish a count by calling [`fill`](Self::fill), [`reopen`](Self::reopen),
/// [`remove`](Self::remove) or [`end`](Self::end).
#[derive(Clone, Debug)]
pub struct Count {
    budget: Budget,
    period: StockPeriod,
    /// Whether this is the stock's first period, that is, no earlier creation or recount is known.
    is_first: bool,
    /// The stock's previous period, if its units were on sale until this recount stopped the sales.
    closed: Option<StockPeriod>,
    confirm: Confirm,
    /// Whether the caller knows that the removed nodes have stopped.
    ignores_removed: bool,
}

impl Count {
    /// Returns whether a removed node may still be spending from `budget`. A recount of the
    /// inventory cannot complete while this is the case.
    pub fn awaits_removed(replica: &Replica, budget: &Budget) -> bool {
        budget.stock_period(replica).is_some() && replica.may_anybody_return()
    }

    /// Starts recounting the stock's inventory, which begins a new period. Each node's lease from
    /// the previous period becomes void as soon as that node learns of the new one.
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
        let closed = previous.filter(|_| budget.stock_state(replica) == StockState::Open);
        let gaps = gap_count(replica);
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
        budget.set_listed(replica, now, true)?;
        let confirm = replica.begin_confirm_at(Consistency::All)?;
        Ok(Self {
            budget,
            period,
            is_first: previous.is_none(),
            closed,
            confirm,
            ignores_removed: false,
        })
    }

    /// Stops waiting for removed nodes, because the caller knows that none of them is running.
    pub fn ignore_removed(&mut self) {
        self.ignores_removed = true;
    }

    /// Returns whether every member knows about the new period and no removed node can still spend
    /// from the previous one. Only then do the application's records show how many units are left.
    pub fn is_known(&self, replica: &Replica) -> bool {
        let is_confirmed = replica.confirmed_by(self.confirm).len() >= replica.nodes()
            || !holds!("recount-waits-for-all-members");
        let awaits_removed = !self.is_first
            && !self.ignores_removed
            && replica.may_anybody_return()
            && holds!("removed-node-may-spend-lease");
        is_confirmed && !awaits_removed
    }

    /// Returns the nodes that may still have a lease or an unfinished
    /// [`Reservation`](crate::Reservation) from an earlier period.
    ///
    /// The list is complete after a read from all members that began once the count
    /// [was known](Self::is_known). That read also reveals any concurrent count.
    pub fn awaited_nodes(&self, replica: &Replica) -> Vec<NodeId> {
        let holders = self.budget.holders(replica).into_iter();
        let running = holders.filter_map(|(holder, _)| match replica.liveness(holder) {
            Liveness::Unreachable(node) if self.ignores_removed && replica.may_return(node) => None,
            Liveness::Up(node) | Liveness::Unreachable(node) => Some(node.clone()),
            Liveness::Ended => None,
        });
        running.collect()
    }

    /// Checks that this inventory recount can still be completed.
    ///
    /// # Errors
    ///
    /// Fails if the replica was reset, or another count has started.
    pub fn check(&self, replica: &Replica) -> Result<(), CountError> {
        let (_, _, replica_id, _) = self.period;
        if replica_id != replica.replica_id().to_bytes() {
            return Err(CountError::Repaired);
        }
        if self.budget.stock_period(replica) != Some(self.period) {
            return Err(CountError::Overtaken);
        }
        Ok(())
    }

    /// Completes the inventory recount by putting `units` on sale in the new period.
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
        self.check(replica)?;
        Ok(self.open(replica, now, wall, signed(units), None)?)
    }

    /// Abandons the inventory recount, and puts the unclaimed units of the previous period back on
    /// sale. Returns `false` and leaves the stock closed to sales if it was not on sale before, or
    /// if another count has started.
    ///
    /// A majority must have confirmed the start of the count, and a majority read must have
    /// followed. Otherwise this replica may be missing claims from the previous period.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects a write.
    pub fn reopen(self, replica: &mut Replica, now: Time, wall: u64) -> Result<bool, UpdateError> {
        replica.end_confirm(self.confirm);
        let is_only_count = self.check(replica).is_ok() && !self.budget.is_contested(replica);
        let Some(closed) = self.closed.filter(|_| is_only_count) else {
            return Ok(false);
        };
        let remaining = self.budget.remaining(replica, Period::Stock(closed));
        // A running process can still cancel its permits. All other units that processes hold may
        // never come back, so record them as lost.
        let lost = |held: Held| match replica.liveness(held.holder) {
            Liveness::Ended => held.leased.saturating_add(held.reserved),
            Liveness::Up(_) | Liveness::Unreachable(_) => held.leased,
        };
        let held = self.budget.held_in(replica, closed).into_iter();
        let written_off = held.map(lost).fold(0, u64::saturating_add);
        let origin = self.budget.origin(replica, closed);
        // Keep an overdraft, because the claim that caused it will return its units.
        self.open(replica, now, wall, saturate(remaining), Some(origin))?;
        if written_off > 0 {
            self.budget
                .write_off(replica, now, self.open_period(), written_off)?;
        }
        Ok(true)
    }

    /// Completes the inventory recount by deleting the stock.
    ///
    /// # Errors
    ///
    /// Fails if the replica was reset, another count has started, or a write is rejected.
    pub fn remove(self, replica: &mut Replica, now: Time, wall: u64) -> Result<(), CountError> {
        replica.end_confirm(self.confirm);
        self.check(replica)?;
        self.budget.set_chain(replica, now, None)?;
        self.delete_earlier_periods(replica, now, wall, None)?;
        replica.delete(now, &self.budget.key)?;
        Ok(self.budget.set_listed(replica, now, false)?)
    }

    /// Abandons the inventory recount. The stock cannot be spent until a later recount completes.
    pub fn end(self, replica: &mut Replica) {
        replica.end_confirm(self.confirm);
    }

    fn open_period(&self) -> StockPeriod {
        let (gaps, number, replica_id, _) = self.period;
        (gaps, number, replica_id, true)
    }

    /// Opens the new period with `units`. After a failed count, these include the balance of the
    /// [`origin`](super::carry_over), which is moved.
    fn open(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        units: i64,
        origin: Option<StockPeriod>,
    ) -> Result<(), UpdateError> {
        let (budget, open) = (&self.budget, self.open_period());
        budget.set_chain(replica, now, origin.map(|origin| (origin, open)))?;
        let origin = origin.map(Period::Stock);
        let moved = origin.map(|of| (budget.counter(of), budget.counter_value(replica, of)));
        let counter = budget.counter(Period::Stock(open));
        replica.transaction(now, wall, |tx| {
            if let Some((origin, balance)) = &moved {
                tx.edit::<PnCounter>(origin).add(saturate(-balance));
            }
            tx.edit::<PnCounter>(&counter).add(units);
            tx.edit::<MaxRegister<StockPeriod>>(&budget.key)
                .raise(&open);
            Ok::<(), UpdateError>(())
        })?;
        self.delete_earlier_periods(replica, now, wall, origin)
    }

    /// Deletes the counters of the stock's earlier periods except `origin`, and the records of the
    /// units held by processes that have ended.
    fn delete_earlier_periods(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        origin: Option<Period>,
    ) -> Result<(), UpdateError> {
        let current = self.budget.counter(Period::Stock(self.period));
        let origin = origin.map(|origin| self.budget.counter(origin));
        for key in counters(replica.values(wall), &self.budget.key, CounterKind::Stock) {
            if *key != *current && origin.as_deref() != Some(&*key) {
                replica.delete(now, &key)?;
            }
        }
        for (holder, _) in self.budget.holders(replica) {
            if replica.liveness(holder) == Liveness::Ended {
                self.budget.record_holding(replica, now, holder, None)?;
            }
        }
        Ok(())
    }
}

fn saturate(units: i128) -> i64 {
    units.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}
