//! Leases: the units that one process may spend locally. A [`claim`] acquires them.

pub(crate) mod claim;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::{ReplicaId, holds};
use dd_gossip_replica::{Replica, UpdateError};
use dd_gossip_types::Time;

use self::claim::{Claim, ClaimOutcome, RETRY_BACKOFF};
use crate::holdings::Holding;
use crate::reservation::{Reservation, Reserved};
use crate::{Budget, MAX_UNITS, Period, Supply, signed};

/// A lease that is unused for this long is returned to the budget.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A rate limit with a window of at least this many milliseconds has small leases, because a
/// crashed process's lease is lost until the window ends.
const LONG_WINDOW_MILLIS: u64 = 60_000;
/// The share of such a limit that a node leases in advance, in percent.
const LONG_WINDOW_LEASE_PERCENT: u64 = 5;
/// Delay after the last spend before we update the replicated record of how many inventory units
/// this process holds.
const RECORD_DELAY: Duration = Duration::from_millis(100);

/// A lease: the units of one budget that this process may spend without contacting other nodes.
#[derive(Clone, Debug)]
#[doc(alias("escrow"))]
pub struct Lease {
    budget: Budget,
    /// The replica ID and the period under which the units were claimed.
    claimed_under: Option<(ReplicaId, Period)>,
    units: u64,
    claim: Option<Claim>,
    /// The number of finished requests to lease units, and the outcome of the last one.
    finished: (u64, Option<ClaimOutcome>),
    /// When to stop waiting for the first votes. This outlasts a claim, which ends with its window.
    vote_deadline: Option<Time>,
    shortage: Option<Shortage>,
    rate: SpendRate,
    /// Whether the lease is topped up even if only one unit per second is spent. This is set once a
    /// rate limit is claimed from for the second time in a window, so that a client that sends a
    /// single request costs a single claim. Stocks keep no spare, because a crash would lose it.
    keeps_spare: bool,
    /// The number of callers that are waiting for units, by the size of their order.
    waiters: BTreeMap<u64, u64>,
    /// The `needed` and `wanted` numbers of units that the next poll will try to lease.
    request: Option<(u64, u64)>,
    /// The last seen value of the replicated counter that nodes increment to ask for leased units
    /// back. When the counter changes, we return our units.
    recalls: i128,
    reserved: Arc<Reserved>,
    /// The units that the replicated store currently lists as held by this process, and the replica
    /// ID under which they are listed.
    recorded: Option<(ReplicaId, Holding)>,
}

/// Records a failure to lease units because too few were left. While it is in effect, requests for
/// at least `needed` units are refused without contacting other nodes.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    at: Time,
    period: Period,
    needed: u64,
    /// The units that were in the shared counter or in this lease when the shortage occurred.
    available: i128,
    /// When we last refused a request because of this shortage.
    last_refusal: Time,
}

/// Tracks the spending rate in units per second.
#[derive(Clone, Copy, Debug, Default)]
struct SpendRate {
    second: u64,
    spent: u64,
    spent_previous_second: u64,
    /// When units were last claimed or spent.
    last_used: Option<Time>,
}

impl SpendRate {
    fn record(&mut self, now: Time, units: u64) {
        let second = now.since_start().as_secs();
        if second != self.second {
            self.spent_previous_second = if second == self.second + 1 {
                self.spent
            } else {
                0
            };
            (self.second, self.spent) = (second, 0);
        }
        self.spent = self.spent.saturating_add(units);
        self.last_used = Some(now);
    }

    /// Returns the units spent in the current or the previous second, whichever is greater.
    fn units(&self, now: Time) -> u64 {
        match now.since_start().as_secs().saturating_sub(self.second) {
            0 => self.spent_previous_second.max(self.spent),
            1 => self.spent,
            _ => 0,
        }
    }
}

impl Lease {
    /// Creates an empty lease on `budget`.
    pub fn new(budget: Budget) -> Self {
        Self {
            budget,
            claimed_under: None,
            units: 0,
            claim: None,
            finished: (0, None),
            vote_deadline: None,
            shortage: None,
            rate: SpendRate::default(),
            keeps_spare: false,
            waiters: BTreeMap::new(),
            request: None,
            recalls: 0,
            reserved: Arc::default(),
            recorded: None,
        }
    }

    /// Returns the budget that this lease draws from.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// Returns the number of units that can be spent immediately.
    pub fn units(&self, replica: &Replica, now: Time) -> u64 {
        if self.is_valid(replica, now) {
            self.units
        } else {
            0
        }
    }

    /// Like [`Budget::left`], but includes the units that this lease holds or is claiming.
    #[doc(hidden)]
    pub fn left(&self, replica: &Replica, now: Time) -> Option<u64> {
        let claim = self.claim.as_ref().filter(|_| self.is_valid(replica, now));
        let claimed = claim.map_or(0, |claim| claim.units);
        let unleased = self.budget.balance(replica, now)? + i128::from(claimed);
        let unleased = u64::try_from(unleased).unwrap_or(0);
        Some(unleased.saturating_add(self.units(replica, now)))
    }

    /// Like [`left`](Self::left), but also includes the units that other nodes have subtracted
    /// during our claim. Their claims compete with ours, and may all be withdrawn.
    #[doc(hidden)]
    pub fn unspent(&self, replica: &Replica, now: Time) -> Option<u64> {
        let claim = self
            .claim
            .as_ref()
            .filter(|_| self.is_valid(replica, now) && holds!("competing-claims-are-not-spent"));
        let contested = claim.map_or(0, |claim| claim.contested.saturating_add(self.units));
        Some(self.left(replica, now)?.max(contested))
    }

    /// Spends `units` from the lease. Returns `false` and spends nothing if there are too few.
    ///
    /// Borrowing `replica` ensures that it cannot learn of a new period between the check and the
    /// spend.
    pub fn spend(&mut self, replica: &Replica, now: Time, units: u64) -> bool {
        let is_enough = units <= self.units && self.is_valid(replica, now);
        if is_enough {
            self.units -= units;
            self.rate.record(now, units);
        }
        is_enough
    }

    /// Like [`spend`](Self::spend), but a recount of the stock's inventory waits for the returned
    /// reservation to end.
    pub fn reserve(&mut self, replica: &Replica, now: Time, units: u64) -> Option<Reservation> {
        let claimed_under = self.claimed_under?;
        self.spend(replica, now, units)
            .then(|| Reservation::new(units, claimed_under, &self.reserved))
    }

    /// Announces that `units` which were sold earlier are about to be [refunded](Self::refund). A
    /// count waits for the returned reservation. Returns `None` unless this is a stock on sale.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects a write.
    pub fn begin_refund(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        units: u64,
    ) -> Result<Option<Reservation>, UpdateError> {
        self.poll(replica, now, wall)?;
        let Some(period @ Period::Stock(_)) = self.budget.period(replica, now) else {
            return Ok(None);
        };
        let under = *self.claimed_under.insert((replica.replica_id(), period));
        let reservation = Reservation::new(units.min(MAX_UNITS), under, &self.reserved);
        self.record(replica, now)?;
        Ok(Some(reservation))
    }

    /// Returns the units of a `reservation` from this lease to the budget, unless their window has
    /// ended or the stock has been counted since.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects a write.
    pub fn refund(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        reservation: &mut Reservation,
    ) -> Result<(), UpdateError> {
        let units = reservation.units;
        reservation.finish();
        let is_same_replica = reservation.claimed_under.0 == replica.replica_id();
        match reservation.reserved_in() {
            Some(period) if is_same_replica && !self.budget.is_counted_since(replica, period) => {
                let origin = Period::Stock(self.budget.origin(replica, period.0));
                self.budget.add(replica, now, wall, origin, signed(units))?;
            }
            Some(_) => {}
            None => self.return_units(replica, now, wall, reservation.claimed_under, units)?,
        }
        self.poll(replica, now, wall)
    }

    /// Makes the next [`poll`](Self::poll) start a claim for at least `needed` units, which
    /// fills the lease to `wanted` units if there are that many. Returns `false` if a claim is
    /// already under way.
    pub fn request(&mut self, needed: u64, wanted: u64) -> bool {
        if self.claim.is_some() {
            return false;
        }
        let earlier = self.request.take();
        // Merge with the pending request. Keep the smaller `needed`, so that a spend that is too
        // large does not block a smaller one.
        self.request = Some(earlier.map_or((needed, wanted), |earlier| {
            (needed.min(earlier.0), wanted.max(earlier.1))
        }));
        earlier.is_none()
    }

    /// Records that a caller is waiting for `units`, so that the next claim covers its order too.
    #[doc(hidden)]
    pub fn add_waiter(&mut self, units: u64) {
        *self.waiters.entry(units).or_default() += 1;
    }

    /// Reverts one call of [`add_waiter`](Self::add_waiter).
    #[doc(hidden)]
    pub fn remove_waiter(&mut self, units: u64) {
        match self.waiters.get_mut(&units) {
            Some(callers @ 2..) => *callers -= 1,
            _ => drop(self.waiters.remove(&units)),
        }
    }

    /// Returns whether a request for `units` can be refused without asking other nodes. This is the
    /// case if it exceeds the rate limit for a whole window, or if a request of at most that size
    /// failed and no units have become available since.
    pub fn refuses(&mut self, replica: &Replica, now: Time, units: u64) -> bool {
        let Some(period) = self.budget.period(replica, now) else {
            return false;
        };
        let available = self.available(replica, now, period);
        if available >= i128::from(units) {
            return false;
        }
        self.expire_shortage(replica, now);
        if let Some(shortage) = self.shortage.as_mut().filter(|of| units >= of.needed) {
            shortage.last_refusal = now;
            return true;
        }
        matches!(self.budget.supply, Supply::Every { limit, .. } if units > limit)
    }

    /// Returns the units that are unclaimed or in this lease.
    fn available(&self, replica: &Replica, now: Time, period: Period) -> i128 {
        self.budget.remaining(replica, period).max(0) + i128::from(self.units(replica, now))
    }

    /// Forgets the last shortage if it may be out of date.
    fn expire_shortage(&mut self, replica: &Replica, now: Time) {
        let Some(shortage) = self.shortage else {
            return;
        };
        let expires_at = match self.budget.supply {
            // Any node can add units to an inventory at any time, so remember the shortage only
            // briefly.
            Supply::Stock => shortage.at + RETRY_BACKOFF,
            Supply::Every { .. } => shortage.last_refusal + IDLE_TIMEOUT,
        };
        if now >= expires_at
            || self.budget.period(replica, now) != Some(shortage.period)
            || self.available(replica, now, shortage.period) > shortage.available
        {
            self.shortage = None;
        }
    }

    /// Returns whether the lease should be topped up now, so that callers won't have to wait later.
    /// [`poll`](Self::poll) starts that claim.
    pub fn runs_low(&self, now: Time) -> bool {
        let target = self.rate.units(now).min(self.max_units());
        let spare = u64::from(self.keeps_spare && target > 0);
        self.claim.is_none() && self.units < spare.max(target / 2)
    }

    /// Returns the size up to which the lease is filled before callers have asked for the units.
    fn max_units(&self) -> u64 {
        match self.budget.supply {
            Supply::Every { millis, limit, .. }
                if millis >= LONG_WINDOW_MILLIS && holds!("long-windows-have-small-leases") =>
            {
                limit / (100 / LONG_WINDOW_LEASE_PERCENT)
            }
            _ => u64::MAX,
        }
    }

    /// Returns the number of finished requests to lease units, and the outcome of the last one.
    pub fn ended(&self) -> (u64, Option<ClaimOutcome>) {
        self.finished
    }

    /// Returns whether a request to lease more units is in progress.
    pub fn is_claiming(&self) -> bool {
        self.claim.is_some()
    }

    /// Returns the minimum number of units that the lease is currently trying to obtain. If the
    /// budget has [too few](ClaimOutcome::Short), a smaller request may still succeed.
    pub fn claimed_for(&self) -> Option<u64> {
        self.claim.as_ref().map(|claim| claim.needed)
    }

    /// Returns whether the lease has no state left, so that it can be dropped.
    pub fn is_unused(&self) -> bool {
        self.is_empty()
            && self.request.is_none()
            && self.shortage.is_none()
            && self.recorded.is_none()
    }

    /// Returns whether the lease has no units and no claim in progress.
    pub fn is_empty(&self) -> bool {
        self.units == 0 && self.claim.is_none()
    }

    /// Returns when [`poll`](Self::poll) must next be called if no responses arrive before then.
    pub fn poll_timeout(&self) -> Option<Time> {
        match &self.claim {
            Some(claim) => Some(claim.timeout()),
            None => {
                let last_used = self.rate.last_used.unwrap_or(Time::ZERO);
                let is_outdated = self.recorded.is_some_and(|(_, (_, leased, reserved))| {
                    (leased, reserved) != (self.units, self.reserved.units())
                });
                let timeouts = [
                    self.request.map(|_| Time::ZERO),
                    is_outdated.then(|| last_used + RECORD_DELAY),
                    (self.units > 0).then(|| last_used + IDLE_TIMEOUT),
                    self.shortage.map(|of| of.last_refusal + IDLE_TIMEOUT),
                ];
                timeouts.into_iter().flatten().min()
            }
        }
    }

    /// Starts a claim, which acquires at least `needed` units for this lease, unless a claim is
    /// already in progress.
    ///
    /// Returns `false` if no claim can start: either the budget has no valid period, for example
    /// because its inventory must be [recounted](crate::Count), or the lease
    /// [refuses](Self::refuses) the order.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects a write.
    pub fn claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        needed: u64,
    ) -> Result<bool, UpdateError> {
        self.poll(replica, now, wall)?;
        if self.claim.is_none() && !self.start_claim(replica, now, needed, needed)? {
            return Ok(false);
        }
        self.poll(replica, now, wall)?;
        Ok(true)
    }

    /// Advances the current claim, starts a new one if the lease is running low, and returns units
    /// that are idle or that other nodes need.
    ///
    /// Call this after every input to the replica, and at [`poll_timeout`](Self::poll_timeout).
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects a write.
    pub fn poll(&mut self, replica: &mut Replica, now: Time, wall: u64) -> Result<(), UpdateError> {
        // Fast path for the common case.
        if self.is_unused() && !self.runs_low(now) {
            return Ok(());
        }
        self.expire_shortage(replica, now);
        let advanced = self.advance(replica, now, wall).and_then(|()| {
            match self.request.take().filter(|_| self.claim.is_none()) {
                Some((needed, wanted))
                    if self.units < wanted && self.start_claim(replica, now, needed, wanted)? =>
                {
                    self.advance(replica, now, wall)
                }
                _ => Ok(()),
            }
        });
        advanced.and(self.record(replica, now))
    }

    /// Updates the replicated record of how many inventory units this process holds. A recount of
    /// the inventory waits until the record is removed.
    fn record(&mut self, replica: &mut Replica, now: Time) -> Result<(), UpdateError> {
        let period = match (self.claimed_under, self.recorded) {
            (Some((_, Period::Stock(period))), _) | (None, Some((_, (period, ..)))) => period,
            _ => return Ok(()),
        };
        self.reserved.set_awaited(self.claimed_under.is_none());
        let claimed = self.claim.as_ref().map_or(0, |claim| claim.units);
        let (leased, reserved) = (self.units.saturating_add(claimed), self.reserved.units());
        let holder = replica.replica_id();
        let holding = (leased > 0 || reserved > 0).then_some((period, leased, reserved));
        let current = holding.map(|holding| (holder, holding));
        if current != self.recorded {
            if leased > 0 {
                self.budget.set_listed(replica, now, true)?;
            }
            self.budget.record_holding(replica, now, holder, holding)?;
            self.recorded = current;
        }
        Ok(())
    }

    /// Runs the current claim as far as it can go. Without a claim, returns units that are idle or
    /// wanted elsewhere, or starts a claim to top up the lease.
    fn advance(&mut self, replica: &mut Replica, now: Time, wall: u64) -> Result<(), UpdateError> {
        let Some((_, period)) = self.claimed_under.filter(|_| self.is_valid(replica, now)) else {
            return self.invalidate(replica, now, wall);
        };
        if self.claim.is_none() {
            let recalls = self.budget.recalls(replica, period);
            let is_recalled = std::mem::replace(&mut self.recalls, recalls) != recalls;
            if self.should_release(replica, now, period, is_recalled) {
                return self.release(replica, now, wall);
            }
            self.top_up(replica, now, period);
        }
        self.run_claim(replica, now, wall, period)
    }

    /// Returns whether the leased units are idle or wanted by other nodes.
    fn should_release(
        &self,
        replica: &Replica,
        now: Time,
        period: Period,
        is_recalled: bool,
    ) -> bool {
        let last_used = self.rate.last_used;
        let is_idle = last_used.is_none_or(|last_used| now >= last_used + IDLE_TIMEOUT);
        let is_wanted = || {
            (is_recalled || self.budget.remaining(replica, period) < 0)
                && holds!("lease-is-returned-on-shortage")
        };
        self.units > 0 && (is_idle || is_wanted())
    }

    /// Returns all units to the budget and cancels any claim in progress, for example before a
    /// clean shutdown.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the replica rejects the write.
    pub fn give_back(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
    ) -> Result<(), UpdateError> {
        self.request = None;
        let released = match self.is_valid(replica, now) {
            true => self
                .abort_claim(replica, now, wall, ClaimOutcome::Void)
                .and_then(|()| self.release(replica, now, wall)),
            false => self.invalidate(replica, now, wall),
        };
        released.and(self.record(replica, now))
    }

    /// Returns the leased units to the budget.
    fn release(&mut self, replica: &mut Replica, now: Time, wall: u64) -> Result<(), UpdateError> {
        let Some(claimed_under) = self.claimed_under else {
            return Ok(());
        };
        // Empty the lease first, so that we can't spend units that other nodes can already claim.
        let units = std::mem::take(&mut self.units);
        // Reset the rate, so that the next claim is sized for its caller and not for past demand.
        self.rate = SpendRate::default();
        self.return_units(replica, now, wall, claimed_under, units)
    }

    /// Adds `units` back to the counter that they were leased from. Discards them instead if the
    /// replica was reset or the counter deleted, because the original subtraction may have been
    /// lost.
    fn return_units(
        &self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        (replica_id, period): (ReplicaId, Period),
        units: u64,
    ) -> Result<(), UpdateError> {
        if units == 0
            || replica_id != replica.replica_id()
            || !self.budget.has_counter(replica, period)
        {
            return Ok(());
        }
        self.budget.add(replica, now, wall, period, signed(units))
    }

    /// Returns whether the lease is still valid: its period is current, and the replica has not
    /// been reset, which could have lost the record of the claim.
    fn is_valid(&self, replica: &Replica, now: Time) -> bool {
        let Some((replica_id, period)) = self.claimed_under else {
            return false;
        };
        let is_same = replica_id == replica.replica_id() || !holds!("reset-drops-leases");
        let is_current = || self.budget.period(replica, now) == Some(period);
        // Deleting the counter of a rate limit's current window resets the limit, and erases the
        // record of the units that we leased.
        let was_reset = || {
            let holds_units = self.units > 0 || self.claim.as_ref().is_some_and(|of| of.units > 0);
            matches!(period, Period::Window { .. })
                && holds_units
                && !self.budget.has_counter(replica, period)
        };
        is_same && (is_current() || !holds!("lease-ends-with-period")) && !was_reset()
    }

    /// Empties a lease that is no longer valid. Inventory units go back to the counter of their
    /// period, so that they are available again if a recount fails and
    /// [reopens](crate::Count::reopen) the inventory.
    fn invalidate(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
    ) -> Result<(), UpdateError> {
        let units = std::mem::take(&mut self.units).saturating_add(self.void_claim(replica));
        match self.claimed_under.take() {
            Some(under @ (_, Period::Stock(_))) => {
                self.return_units(replica, now, wall, under, units)
            }
            _ => Ok(()),
        }
    }
}
