//! Leases: the units that one process may spend locally, and the claim protocol that acquires them.

use std::time::Duration;

use crdt_core::{ReplicaId, holds};

use crate::budgets::{Budget, MAX_UNITS, Period, signed};
use crate::consistency::Consistency;
use crate::replica::{Confirm, Refresh, Replica, UpdateError};
use crate::rng::mix;
use crate::time::Time;

/// How long a claim that came up short waits before rechecking, so that other nodes can return
/// their units.
const RECHECK_DELAY: Duration = Duration::from_millis(50);
/// The base of the randomised backoff between claim attempts. The first delay is up to twice this
/// long, and the bound doubles with each retry.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of retries per claim.
const MAX_RETRIES: u32 = 5;
/// A lease that is unused for this long is returned to the budget.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A claim attempt is withdrawn if a majority has not responded within this time.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// A lease: the units of one budget that this process may spend without contacting other nodes.
#[derive(Clone, Debug)]
#[doc(alias("escrow"))]
pub struct Lease {
    budget: Budget,
    /// The replica ID and the period under which the units were claimed.
    claimed_under: Option<(ReplicaId, Period)>,
    units: u64,
    claim: Option<Claim>,
    /// The number of finished claims, and the outcome of the last one.
    finished: (u64, Option<ClaimOutcome>),
    /// When the last claim ended for lack of units.
    last_shortage: Option<Time>,
    rate: SpendRate,
}

/// The outcome of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimOutcome {
    /// The claim succeeded, and its units were added to the lease.
    Took,
    /// The budget did not have enough units.
    Short,
    /// A majority did not respond in time.
    CutOff,
    /// The period ended, the replica was reset, or the lease was returned.
    Void,
}

#[derive(Clone, Debug)]
struct Claim {
    /// Units that have been subtracted from the budget but not yet added to the lease.
    units: u64,
    wanted: u64,
    /// The minimum lease size that is useful to the caller.
    needed: u64,
    /// The number of retries so far.
    retries: u32,
    started_at: Time,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Waiting for a majority to acknowledge the subtraction.
    Confirm(Confirm),
    /// Waiting to receive everything that a majority has, including competing claims.
    Refresh(Refresh, Check),
    /// Too few units were left. Refresh and recheck at this time.
    Recheck(Time),
    /// Waiting to start an attempt at this time. A claim returns here, with all its units given
    /// back, if competing claims left it short. It retries only if enough units are left by then.
    Backoff(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    First,
    Last,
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
            last_shortage: None,
            rate: SpendRate::default(),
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

    /// Returns whether the lease should be topped up now, so that callers won't have to wait later.
    /// [`poll`](Self::poll) starts that claim.
    pub fn runs_low(&self, now: Time) -> bool {
        self.claim.is_none() && self.units < self.rate.units(now) / 2
    }

    /// Returns the number of finished claims, and the outcome of the last one.
    pub fn ended(&self) -> (u64, Option<ClaimOutcome>) {
        self.finished
    }

    /// Returns whether a claim is in progress.
    pub fn is_claiming(&self) -> bool {
        self.claim.is_some()
    }

    /// Returns whether the lease has no units and no claim in progress.
    pub fn is_empty(&self) -> bool {
        self.units == 0 && self.claim.is_none()
    }

    /// Returns when [`poll`](Self::poll) must next be called if no responses arrive before then.
    pub fn poll_timeout(&self) -> Option<Time> {
        match &self.claim {
            Some(Claim {
                stage: Stage::Recheck(due) | Stage::Backoff(due),
                ..
            }) => Some(*due),
            Some(claim) => Some(claim.started_at + CLAIM_TIMEOUT),
            None if self.units > 0 => self
                .rate
                .last_used
                .map(|last_used| last_used + IDLE_TIMEOUT),
            None => None,
        }
    }

    /// Starts a claim for at least `needed` units, unless one is already in progress.
    ///
    /// Returns `false` if no claim can start: either the budget has no valid period, for example
    /// because it must be [counted](crate::Count), or a claim has just come up short and the budget
    /// is still empty.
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
        if self.claim.is_some() {
            return Ok(true);
        }
        let Some(period) = self.budget.period(replica, now) else {
            return Ok(false);
        };
        let remaining = self.budget.remaining(replica, period);
        if remaining <= 0
            && self
                .last_shortage
                .is_some_and(|last_shortage| now < last_shortage + RETRY_BACKOFF)
        {
            return Ok(false);
        }
        replica.track_gaps(now)?;
        self.claimed_under = Some((replica.replica_id(), period));
        let fair_share = self.fair_share(replica, period);
        let units = self.rate.units(now).min(fair_share).max(needed);
        self.begin(now, units.clamp(1, MAX_UNITS), needed.max(1));
        self.poll(replica, now, wall)?;
        Ok(true)
    }

    /// Returns this node's fair share: half of the remaining units, divided by the number of nodes.
    fn fair_share(&self, replica: &Replica, period: Period) -> u64 {
        let remaining = self.budget.remaining(replica, period).max(0) as u128;
        u64::try_from(remaining / (2 * replica.nodes().max(1) as u128)).unwrap_or(MAX_UNITS)
    }

    fn begin(&mut self, now: Time, wanted: u64, needed: u64) {
        self.claim = Some(Claim {
            units: 0,
            wanted,
            needed,
            retries: 0,
            started_at: now,
            stage: Stage::Backoff(now),
        });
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
        if self.is_empty() && !self.runs_low(now) {
            return Ok(());
        }
        let Some((_, period)) = self.claimed_under.filter(|_| self.is_valid(replica, now)) else {
            self.invalidate(replica);
            return Ok(());
        };
        while let Some(claim) = self.claim.as_mut() {
            let majority = majority(replica);
            match claim.stage {
                Stage::Backoff(due) if now >= due => {
                    let remaining = self.budget.remaining(replica, period);
                    let mut units = claim.wanted;
                    if claim.retries > 0 {
                        if remaining < i128::from(claim.needed) {
                            return self.abort_claim(replica, now, wall, ClaimOutcome::Short);
                        }
                        units = units.min(u64::try_from(remaining).unwrap_or(MAX_UNITS));
                    }
                    // Subtract before reading the total. If two nodes claim the last unit, at least
                    // one of them then sees the other's claim.
                    if holds!("claim-is-written-before-summing") {
                        self.budget
                            .add(replica, now, wall, period, -signed(units))?;
                    }
                    (claim.units, claim.started_at) = (units, now);
                    let Ok(confirm) = replica.begin_confirm_at(Consistency::majority()) else {
                        return self.abort_claim(replica, now, wall, ClaimOutcome::CutOff);
                    };
                    claim.stage = Stage::Confirm(confirm);
                }
                Stage::Backoff(_) => return Ok(()),
                Stage::Confirm(confirm) if replica.confirmed_by(confirm).len() >= majority => {
                    replica.end_confirm(confirm);
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.abort_claim(replica, now, wall, ClaimOutcome::CutOff);
                    };
                    claim.stage = Stage::Refresh(refresh, Check::First);
                }
                Stage::Refresh(refresh, check)
                    if replica.refreshed_by(refresh).len() >= majority
                        || !holds!("claim-sums-majority-state") =>
                {
                    replica.end_refresh(refresh);
                    let remaining =
                        self.budget.remaining(replica, period) + i128::from(claim.units);
                    let granted = remaining.clamp(0, i128::from(claim.units)) as u64;
                    let granted = if holds!("lease-takes-only-what-fits") {
                        granted
                    } else {
                        claim.units
                    };
                    claim.units -= granted;
                    self.units += granted;
                    self.rate.last_used = Some(now);
                    if self.units >= claim.needed {
                        return self.finish_claim(replica, now, wall, period, ClaimOutcome::Took);
                    } else if check == Check::First {
                        claim.stage = Stage::Recheck(now + RECHECK_DELAY);
                    } else if claim.retries < MAX_RETRIES {
                        return self.retry_later(replica, now, wall, period);
                    } else {
                        return self.abort_claim(replica, now, wall, ClaimOutcome::Short);
                    }
                }
                Stage::Recheck(due) if now >= due => {
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.abort_claim(replica, now, wall, ClaimOutcome::Short);
                    };
                    claim.stage = Stage::Refresh(refresh, Check::Last);
                }
                _ if now >= claim.started_at + CLAIM_TIMEOUT => {
                    return self.abort_claim(replica, now, wall, ClaimOutcome::CutOff);
                }
                _ => return Ok(()),
            }
        }
        let is_idle = self
            .rate
            .last_used
            .is_none_or(|last_used| now >= last_used + IDLE_TIMEOUT);
        let is_wanted = || {
            self.budget.remaining(replica, period) < 0 && holds!("lease-is-returned-on-shortage")
        };
        if self.units > 0 && (is_idle || is_wanted()) {
            return self.give_back(replica, now, wall);
        }
        // Leave the last units for callers that are waiting. Otherwise, nodes that are only topping
        // up would keep taking them from each other.
        let fair_share = self.fair_share(replica, period);
        if fair_share > 0 && self.runs_low(now) {
            self.begin(now, self.rate.units(now).min(fair_share), 1);
            return self.poll(replica, now, wall);
        }
        Ok(())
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
        if self.claim.is_some() {
            return self.abort_claim(replica, now, wall, ClaimOutcome::Void);
        }
        let Some((_, period)) = self.claimed_under.filter(|_| self.is_valid(replica, now)) else {
            return Ok(());
        };
        // Empty the lease first, so that we can't spend units that other nodes can already claim.
        let units = std::mem::take(&mut self.units);
        // Reset the rate, so that the next claim is sized for its caller and not for past demand.
        self.rate = SpendRate::default();
        if units > 0 {
            self.budget.add(replica, now, wall, period, signed(units))?;
        }
        Ok(())
    }

    /// Ends the claim, keeping the lease and returning the claimed units that were not granted.
    /// Those units either don't exist or are contested by other nodes.
    fn finish_claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
        outcome: ClaimOutcome,
    ) -> Result<(), UpdateError> {
        let remaining = self.claim.as_ref().map_or(0, |claim| claim.units);
        self.end(outcome);
        if remaining > 0 && holds!("claim-returns-remainder") {
            self.budget
                .add(replica, now, wall, period, signed(remaining))?;
        }
        Ok(())
    }

    /// Returns all units and schedules a retry after a random delay, so that one of several
    /// competing claims can get enough.
    fn retry_later(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
    ) -> Result<(), UpdateError> {
        let Some(claim) = &mut self.claim else {
            return Ok(());
        };
        claim.retries += 1;
        let max_delay = RETRY_BACKOFF * (1 << claim.retries.min(MAX_RETRIES));
        let random = mix(now.since_start().as_nanos() as u64 ^ replica.replica_id().node());
        let delay = max_delay.mul_f64((random >> 11) as f64 / (1u64 << 53) as f64);
        claim.stage = Stage::Backoff(now + delay);
        let remaining = if holds!("claim-returns-remainder") {
            claim.units
        } else {
            0
        };
        claim.units = 0;
        let units = std::mem::take(&mut self.units) + remaining;
        self.budget.add(replica, now, wall, period, signed(units))
    }

    /// Ends the claim and returns its units. Also returns the lease, unless the outcome is
    /// `CutOff`.
    fn abort_claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        outcome: ClaimOutcome,
    ) -> Result<(), UpdateError> {
        if let Some(claim) = &self.claim {
            end_stage(replica, claim.stage);
            if let (ClaimOutcome::CutOff, Some((_, period))) = (outcome, self.claimed_under) {
                // Units that are already leased can still be spent without a majority.
                return self.finish_claim(replica, now, wall, period, outcome);
            }
            if holds!("claim-returns-remainder") {
                self.units += claim.units;
            }
        }
        self.end(outcome);
        self.last_shortage = (outcome == ClaimOutcome::Short).then_some(now);
        self.give_back(replica, now, wall)
    }

    fn end(&mut self, outcome: ClaimOutcome) {
        self.claim = None;
        self.finished = (self.finished.0 + 1, Some(outcome));
    }

    /// Returns whether the lease is still valid: its period is current, and the replica has not
    /// been reset, which could have lost the record of the claim.
    fn is_valid(&self, replica: &Replica, now: Time) -> bool {
        let Some((replica_id, period)) = self.claimed_under else {
            return false;
        };
        let is_same = replica_id == replica.replica_id() || !holds!("reset-drops-leases");
        let is_current = || self.budget.period(replica, now) == Some(period);
        is_same && (is_current() || !holds!("lease-ends-with-period"))
    }

    fn invalidate(&mut self, replica: &mut Replica) {
        (self.claimed_under, self.units) = (None, 0);
        if let Some(claim) = self.claim.take() {
            end_stage(replica, claim.stage);
            self.end(ClaimOutcome::Void);
        }
    }
}

fn majority(replica: &Replica) -> usize {
    Consistency::majority().needed(replica.nodes())
}

fn end_stage(replica: &mut Replica, stage: Stage) {
    match stage {
        Stage::Confirm(confirm) => replica.end_confirm(confirm),
        Stage::Refresh(refresh, _) => replica.end_refresh(refresh),
        Stage::Recheck(_) | Stage::Backoff(_) => {}
    }
}
