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
const SHORT: Duration = Duration::from_millis(50);
/// The base of the randomised backoff between claim attempts. The first delay is up to twice this
/// long, and the bound doubles with each retry.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of retries per claim.
const TRIES: u32 = 5;
/// A lease that is unused for this long is returned to the budget.
const IDLE: Duration = Duration::from_secs(10);
/// A claim attempt is withdrawn if a majority has not responded within this time.
const GIVE_UP: Duration = Duration::from_secs(3);

/// A lease: the units of one budget that this process may spend without contacting other nodes.
#[derive(Clone, Debug)]
#[doc(alias("escrow"))]
pub struct Lease {
    budget: Budget,
    /// The replica ID and the period under which the units were claimed.
    of: Option<(ReplicaId, Period)>,
    units: u64,
    claim: Option<Claim>,
    /// The number of finished claims, and the outcome of the last one.
    ended: (u64, Option<ClaimOutcome>),
    /// When the last claim ended for lack of units.
    short: Option<Time>,
    pace: Pace,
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
    tries: u32,
    began: Time,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// Waiting for a majority to acknowledge the subtraction.
    Confirm(Confirm),
    /// Waiting to receive everything that a majority has, including competing claims.
    Refresh(Refresh, Tries),
    /// Too few units were left. Refresh and recheck at this time.
    Short(Time),
    /// Waiting to start an attempt at this time. A claim returns here, with all its units given
    /// back, if competing claims left it short. It retries only if enough units are left by then.
    Pause(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tries {
    First,
    Last,
}

/// Tracks the spending rate in units per second.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    second: u64,
    spent: u64,
    before: u64,
    /// When units were last claimed or spent.
    last: Option<Time>,
}

impl Pace {
    fn note(&mut self, now: Time, units: u64) {
        let second = now.since_start().as_secs();
        if second != self.second {
            self.before = if second == self.second + 1 {
                self.spent
            } else {
                0
            };
            (self.second, self.spent) = (second, 0);
        }
        self.spent = self.spent.saturating_add(units);
        self.last = Some(now);
    }

    /// Returns the units spent in the current or the previous second, whichever is greater.
    fn units(&self, now: Time) -> u64 {
        match now.since_start().as_secs().saturating_sub(self.second) {
            0 => self.before.max(self.spent),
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
            of: None,
            units: 0,
            claim: None,
            ended: (0, None),
            short: None,
            pace: Pace::default(),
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
        let has = units <= self.units && self.is_valid(replica, now);
        if has {
            self.units -= units;
            self.pace.note(now, units);
        }
        has
    }

    /// Returns whether the lease should be topped up now, so that callers won't have to wait later.
    /// [`poll`](Self::poll) starts that claim.
    pub fn runs_low(&self, now: Time) -> bool {
        self.claim.is_none() && self.units < self.pace.units(now) / 2
    }

    /// Returns the number of finished claims, and the outcome of the last one.
    pub fn ended(&self) -> (u64, Option<ClaimOutcome>) {
        self.ended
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
                stage: Stage::Short(again) | Stage::Pause(again),
                ..
            }) => Some(*again),
            Some(claim) => Some(claim.began + GIVE_UP),
            None if self.units > 0 => self.pace.last.map(|last| last + IDLE),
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
        let rest = self.budget.rest(replica, period);
        if rest <= 0 && self.short.is_some_and(|short| now < short + PAUSE) {
            return Ok(false);
        }
        replica.follow_gaps(now)?;
        self.of = Some((replica.replica_id(), period));
        let part = self.part(replica, period);
        let units = self.pace.units(now).min(part).max(needed);
        self.begin(now, units.clamp(1, MAX_UNITS), needed.max(1));
        self.poll(replica, now, wall)?;
        Ok(true)
    }

    /// Returns this node's fair share: half of the remaining units, divided by the number of nodes.
    fn part(&self, replica: &Replica, period: Period) -> u64 {
        let rest = self.budget.rest(replica, period).max(0) as u128;
        u64::try_from(rest / (2 * replica.nodes().max(1) as u128)).unwrap_or(MAX_UNITS)
    }

    fn begin(&mut self, now: Time, wanted: u64, needed: u64) {
        self.claim = Some(Claim {
            units: 0,
            wanted,
            needed,
            tries: 0,
            began: now,
            stage: Stage::Pause(now),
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
        let Some((_, period)) = self.of.filter(|_| self.is_valid(replica, now)) else {
            self.forget(replica);
            return Ok(());
        };
        while let Some(claim) = self.claim.as_mut() {
            let majority = majority(replica);
            match claim.stage {
                Stage::Pause(again) if now >= again => {
                    let rest = self.budget.rest(replica, period);
                    let mut units = claim.wanted;
                    if claim.tries > 0 {
                        if rest < i128::from(claim.needed) {
                            return self.give_up(replica, now, wall, ClaimOutcome::Short);
                        }
                        units = units.min(u64::try_from(rest).unwrap_or(MAX_UNITS));
                    }
                    // Subtract before reading the total. If two nodes claim the last unit, at least
                    // one of them then sees the other's claim.
                    if holds!("claim-is-written-before-summing") {
                        self.budget
                            .add(replica, now, wall, period, -signed(units))?;
                    }
                    (claim.units, claim.began) = (units, now);
                    let Ok(confirm) = replica.begin_confirm_at(Consistency::majority()) else {
                        return self.give_up(replica, now, wall, ClaimOutcome::CutOff);
                    };
                    claim.stage = Stage::Confirm(confirm);
                }
                Stage::Pause(_) => return Ok(()),
                Stage::Confirm(confirm) if replica.confirmed_by(confirm).len() >= majority => {
                    replica.end_confirm(confirm);
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.give_up(replica, now, wall, ClaimOutcome::CutOff);
                    };
                    claim.stage = Stage::Refresh(refresh, Tries::First);
                }
                Stage::Refresh(refresh, tries)
                    if replica.refreshed_by(refresh).len() >= majority
                        || !holds!("claim-sums-majority-state") =>
                {
                    replica.end_refresh(refresh);
                    let rest = self.budget.rest(replica, period) + i128::from(claim.units);
                    let fits = rest.clamp(0, i128::from(claim.units)) as u64;
                    let fits = if holds!("lease-takes-only-what-fits") {
                        fits
                    } else {
                        claim.units
                    };
                    claim.units -= fits;
                    self.units += fits;
                    self.pace.last = Some(now);
                    if self.units >= claim.needed {
                        return self.keep_part(replica, now, wall, period, ClaimOutcome::Took);
                    } else if tries == Tries::First {
                        claim.stage = Stage::Short(now + SHORT);
                    } else if claim.tries < TRIES {
                        return self.begin_again(replica, now, wall, period);
                    } else {
                        return self.give_up(replica, now, wall, ClaimOutcome::Short);
                    }
                }
                Stage::Short(again) if now >= again => {
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.give_up(replica, now, wall, ClaimOutcome::Short);
                    };
                    claim.stage = Stage::Refresh(refresh, Tries::Last);
                }
                _ if now >= claim.began + GIVE_UP => {
                    return self.give_up(replica, now, wall, ClaimOutcome::CutOff);
                }
                _ => return Ok(()),
            }
        }
        let is_idle = self.pace.last.is_none_or(|last| now >= last + IDLE);
        let is_wanted =
            || self.budget.rest(replica, period) < 0 && holds!("lease-is-returned-on-shortage");
        if self.units > 0 && (is_idle || is_wanted()) {
            return self.give_back(replica, now, wall);
        }
        // Leave the last units for callers that are waiting. Otherwise, nodes that are only topping
        // up would keep taking them from each other.
        let part = self.part(replica, period);
        if part > 0 && self.runs_low(now) {
            self.begin(now, self.pace.units(now).min(part), 1);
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
            return self.give_up(replica, now, wall, ClaimOutcome::Void);
        }
        let Some((_, period)) = self.of.filter(|_| self.is_valid(replica, now)) else {
            return Ok(());
        };
        // Empty the lease first, so that we can't spend units that other nodes can already claim.
        let units = std::mem::take(&mut self.units);
        // Reset the rate, so that the next claim is sized for its caller and not for past demand.
        self.pace = Pace::default();
        if units > 0 {
            self.budget.add(replica, now, wall, period, signed(units))?;
        }
        Ok(())
    }

    /// Ends the claim, keeping the lease and returning the claimed units that were not granted.
    /// Those units either don't exist or are contested by other nodes.
    fn keep_part(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
        ended: ClaimOutcome,
    ) -> Result<(), UpdateError> {
        let rest = self.claim.as_ref().map_or(0, |claim| claim.units);
        self.end(ended);
        if rest > 0 && holds!("claim-returns-remainder") {
            self.budget.add(replica, now, wall, period, signed(rest))?;
        }
        Ok(())
    }

    /// Returns all units and schedules a retry after a random delay, so that one of several
    /// competing claims can get enough.
    fn begin_again(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
    ) -> Result<(), UpdateError> {
        let Some(claim) = &mut self.claim else {
            return Ok(());
        };
        claim.tries += 1;
        let longest = PAUSE * (1 << claim.tries.min(TRIES));
        let random = mix(now.since_start().as_nanos() as u64 ^ replica.replica_id().node());
        let pause = longest.mul_f64((random >> 11) as f64 / (1u64 << 53) as f64);
        claim.stage = Stage::Pause(now + pause);
        let rest = if holds!("claim-returns-remainder") {
            claim.units
        } else {
            0
        };
        claim.units = 0;
        let units = std::mem::take(&mut self.units) + rest;
        self.budget.add(replica, now, wall, period, signed(units))
    }

    /// Ends the claim and returns its units. Also returns the lease, unless the outcome is
    /// `CutOff`.
    fn give_up(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        ended: ClaimOutcome,
    ) -> Result<(), UpdateError> {
        if let Some(claim) = &self.claim {
            end_stage(replica, claim.stage);
            if let (ClaimOutcome::CutOff, Some((_, period))) = (ended, self.of) {
                // Units that are already leased can still be spent without a majority.
                return self.keep_part(replica, now, wall, period, ended);
            }
            if holds!("claim-returns-remainder") {
                self.units += claim.units;
            }
        }
        self.end(ended);
        self.short = (ended == ClaimOutcome::Short).then_some(now);
        self.give_back(replica, now, wall)
    }

    fn end(&mut self, ended: ClaimOutcome) {
        self.claim = None;
        self.ended = (self.ended.0 + 1, Some(ended));
    }

    /// Returns whether the lease is still valid: its period is current, and the replica has not
    /// been reset, which could have lost the record of the claim.
    fn is_valid(&self, replica: &Replica, now: Time) -> bool {
        let Some((by, period)) = self.of else {
            return false;
        };
        let is_same = by == replica.replica_id() || !holds!("reset-drops-leases");
        let present = || self.budget.period(replica, now) == Some(period);
        is_same && (present() || !holds!("lease-ends-with-period"))
    }

    fn forget(&mut self, replica: &mut Replica) {
        (self.of, self.units) = (None, 0);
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
        Stage::Short(_) | Stage::Pause(_) => {}
    }
}
