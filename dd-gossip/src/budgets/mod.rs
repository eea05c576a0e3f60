//! Budgets: pools of units that the cluster as a whole never overspends.
//!
//! Unclaimed units are stored in a replicated counter. A node *claims* units as follows:
//!
//! 1. It subtracts them from the counter.
//! 2. It waits until a majority has that write.
//! 3. It fetches everything that a majority has, and reads the counter again.
//! 4. It adds the units that the counter covers to its [`Lease`]. Callers spend from the
//!    lease without contacting other nodes.
//!
//! Among concurrent claims, the last one to reach a majority sees all the others. The limit
//! therefore holds without a leader or a lock.
//!
//! If a process crashes, its lease is lost, because no other node knows how much of it was spent. A
//! [`Count`] recovers those units.

mod count;
mod lease;

use std::sync::LazyLock;
use std::time::Duration;

use crdt_core::{Crdt, MaxRegister, PnCounter, ReplicaId, Shape, holds};

pub use count::{Count, CountError};
pub use lease::{ClaimOutcome, Lease};

use crate::replica::{Replica, UpdateError};
use crate::time::Time;

/// Maximum number of units that one call can move. Large enough for any amount of money in cents.
pub const MAX_UNITS: u64 = 1 << 62;

/// How a budget gets its units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias("quota", "rate limit"))]
pub enum Supply {
    /// An inventory in which each unit is spent once. It must be [counted](Count) before first use.
    Stock,
    /// A rate limit of `limit` units per fixed window, measured by the cluster clock.
    Every {
        /// The window length in milliseconds.
        millis: u64,
        /// The number of units per window.
        limit: u64,
        /// The policy after a majority of nodes lose their state at once. If `true`, units whose
        /// use was forgotten can be granted again. If `false`, nothing is granted until the end of
        /// the next window.
        forgives: bool,
    },
}

/// Identifies a budget and describes its supply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[doc(alias("quota", "rate limit", "bounded counter", "escrow"))]
pub struct Budget {
    /// The budget's key, at which a stock records its current period. Each period's counter is
    /// stored at this key followed by `#` and the period.
    pub key: Vec<u8>,
    /// How the budget gets its units.
    pub supply: Supply,
}

/// Identifies a period of a stock. The fields are:
///
/// 1. The number of gaps known when it began. A gap is a possible loss of confirmed writes.
/// 2. The sequence number of the count.
/// 3. The replica that performed the count.
/// 4. Whether that replica has filled in the units.
pub(crate) type StockPeriod = (u64, u64, [u8; ReplicaId::LEN], bool);

/// The span in which units are valid. A lease from any other period is void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Period {
    Stock(StockPeriod),
    Window(u64),
}

impl Budget {
    /// Returns the number of unclaimed units, as far as this replica knows.
    ///
    /// Returns `None` if a stock must be [counted](Count) first, or if the members may have
    /// forgotten how much of a rate limit was spent in the current window.
    pub fn left(&self, replica: &Replica, now: Time) -> Option<u64> {
        let period = self.period(replica, now)?;
        Some(u64::try_from(self.remaining(replica, period)).unwrap_or(0))
    }

    /// Returns the time until the current window ends and the units are replenished, or `None` for
    /// a stock.
    pub fn ends_in(&self, replica: &Replica, now: Time) -> Option<Duration> {
        let Supply::Every { millis, .. } = self.supply else {
            return None;
        };
        let current = replica.cluster_time(now)?;
        Some(Duration::from_millis(millis - current % millis.max(1)))
    }

    /// Adds `units` to a stock. Returns `false` and adds nothing if it must be counted first.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects the write.
    pub fn put(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        units: u64,
    ) -> Result<bool, UpdateError> {
        let Some(period) = self.period(replica, now) else {
            return Ok(false);
        };
        self.add(replica, now, wall, period, signed(units))?;
        Ok(true)
    }

    fn period(&self, replica: &Replica, now: Time) -> Option<Period> {
        match self.supply {
            Supply::Stock => {
                let stock_period = self.stock_period(replica)?;
                let (known, .., is_open) = stock_period;
                let gaps = replica.gaps().map_or(0, |(count, _)| count);
                let is_void = known < gaps && holds!("memory-gap-closes-period");
                (is_open && !is_void).then_some(Period::Stock(stock_period))
            }
            Supply::Every {
                millis, forgives, ..
            } => {
                let window = |at: u64| at / millis.max(1);
                let current = window(replica.cluster_time(now)?);
                // Clocks differ, so some nodes may already have been in the next window at the time
                // of the gap.
                let is_void = |at| current <= window(at).saturating_add(1);
                let has_gap = || {
                    let gaps = replica.gaps();
                    gaps.is_some_and(|(count, at)| count > 0 && is_void(at))
                };
                (forgives || !has_gap()).then_some(Period::Window(current))
            }
        }
    }

    /// Returns the stock's most recently started period.
    fn stock_period(&self, replica: &Replica) -> Option<StockPeriod> {
        // Cached because every spend needs it.
        static SHAPE: LazyLock<Shape> = LazyLock::new(Shape::of::<MaxRegister<StockPeriod>>);
        MaxRegister::view(replica.value(&self.key, &SHAPE)).get()
    }

    /// Returns the key of the counter for `period`. Eviction recognizes a window's counter by its
    /// name.
    fn counter(&self, period: Period) -> Vec<u8> {
        let name = match period {
            Period::Stock((gaps, count, replica_id, _)) => {
                format!("#{gaps}.{count}.{:x}", u128::from_be_bytes(replica_id))
            }
            Period::Window(number) => format!("#{number}"),
        };
        [&self.key, name.as_bytes()].concat()
    }

    /// Returns the number of unclaimed units, which is negative if the budget is oversubscribed.
    fn remaining(&self, replica: &Replica, period: Period) -> i128 {
        let taken = replica.view::<PnCounter>(&self.counter(period)).value();
        match self.supply {
            Supply::Stock => taken,
            Supply::Every { limit, .. } => taken + i128::from(limit),
        }
    }

    fn add(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
        units: i64,
    ) -> Result<(), UpdateError> {
        let key = self.counter(period);
        let (Period::Window(number), Supply::Every { millis, .. }) = (period, self.supply) else {
            return replica.update::<PnCounter, _, _>(now, wall, &key, |counter| {
                counter.add(units);
                Ok(())
            });
        };
        // Expire the counter two windows after this one ends, when no member's clock is still in
        // it.
        let expires_at = millis.saturating_mul(number.saturating_add(3));
        let current = replica.cluster_time(now).unwrap_or(wall);
        let expires_at = wall.saturating_add(expires_at.saturating_sub(current));
        replica.transaction(now, wall, |tx| {
            tx.edit::<PnCounter>(&key).add(units);
            tx.expire_at(&key, Some(expires_at));
            Ok(())
        })
    }
}

fn signed(units: u64) -> i64 {
    units.min(MAX_UNITS) as i64
}
