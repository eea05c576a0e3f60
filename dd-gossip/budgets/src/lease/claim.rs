//! The claim protocol, which moves units from the shared counter into a lease.

use std::time::Duration;

use crdt_core::holds;
use dd_gossip_replica::{
    Confirm, Consistency, MAX_BARRIERS, Refresh, Replica, TooManyBarriers, UpdateError,
};
use dd_gossip_types::Time;
use dd_gossip_types::rng::mix;

use super::{Lease, Shortage};
use crate::{Budget, MAX_UNITS, Period, Supply, signed};

/// Delay before rechecking the budget after finding too few units to lease. This gives other nodes
/// time to return theirs.
const RECHECK_DELAY: Duration = Duration::from_millis(50);
/// The base of the randomised backoff between claim attempts. The first delay is up to twice this
/// long, and the bound doubles with each retry.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum number of times to retry a request to lease units from the budget.
const MAX_RETRIES: u32 = 5;
/// An attempt to lease units from the budget is withdrawn if a majority has not responded within
/// this time.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the first claim in a cluster waits for the votes of all live members. They usually take
/// a few round trips.
const VOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// Claims wait for their turn while this many barriers are pending. That leaves room for the later
/// stages of running claims, and for the application's own barriers.
const QUEUE_THRESHOLD: usize = MAX_BARRIERS / 2;
/// A claim fails if it has not had its turn within this time.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of a claim: a request to move units from the shared budget into the local lease.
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
pub(super) struct Claim {
    /// Units that have been subtracted from the budget but not yet added to the lease.
    pub(super) units: u64,
    /// The units that were unleased when this attempt began, less those granted to it since.
    pub(super) contested: u64,
    wanted: u64,
    /// The minimum lease size that is useful to the caller.
    pub(super) needed: u64,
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
    /// The budget had too few units. Waiting until this time to read it from a majority again.
    Recheck(Time),
    /// Our copy of the counter has too few units, so we have not subtracted any. Waiting for a
    /// majority read to find out whether the request can be met.
    Survey(Refresh),
    /// Waiting until this time to start an attempt. If competing requests leave too few units, we
    /// give all our units back and return to this state, then retry only if enough are available.
    Backoff(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    First,
    Last,
}

/// What a lease does after one step of its claim.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The claim has entered another stage, which may be able to proceed at once.
    Continue,
    /// The stage is waiting for responses or for its time.
    Wait,
    /// The claim has succeeded.
    Finish,
    /// Competing claims left too few units: return ours, and try again later.
    Retry,
    /// Other nodes may hold the missing units: ask for them, and try again later.
    Recall,
    /// The claim has failed.
    Abort(ClaimOutcome),
}

impl Lease {
    pub(super) fn start_claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        needed: u64,
        wanted: u64,
    ) -> Result<bool, UpdateError> {
        let Some(period) = self.budget.period(replica, now) else {
            return Ok(false);
        };
        if replica.is_reader() {
            return Err(UpdateError::ReadOnly);
        }
        if self.refuses(replica, now, needed) {
            return Ok(false);
        }
        self.claimed_under = Some((replica.replica_id(), period));
        if self.units == 0 {
            self.recalls = self.budget.recalls(replica, period);
        }
        self.keeps_spare |= self.budget.supply != Supply::Stock
            && self.budget.has_counter(replica, period)
            && holds!("slow-client-has-a-spare-unit");
        let wanted = wanted.saturating_sub(self.units);
        let fits = i128::from(wanted) <= self.budget.remaining(replica, period);
        let wanted = if fits { wanted.max(needed) } else { needed };
        let units = self.demand(replica, now, period).max(wanted);
        self.begin(now, units, needed.max(1));
        Ok(true)
    }

    /// Returns how many units to claim for the recent rate of spending, or for the waiting callers
    /// if they need more.
    fn demand(&self, replica: &Replica, now: Time, period: Period) -> u64 {
        let ahead = self.rate.units(now).min(self.fair_share(replica, period));
        if !holds!("claim-covers-waiting-callers") {
            return ahead;
        }
        // A burst often reaches all nodes at once. Their claims all fit if each takes only its
        // part, whereas claims that overdraw the counter have to back off and retry.
        let part = self.budget.remaining(replica, period).max(0) / replica.nodes().max(1) as i128;
        let part = u64::try_from(part).unwrap_or(MAX_UNITS);
        let awaited = self
            .waiters
            .range(..=part)
            .map(|(units, callers)| units.saturating_mul(*callers))
            .fold(0, u64::saturating_add);
        awaited.saturating_sub(self.units).min(part).max(ahead)
    }

    /// Returns this node's fair share: half of the remaining units, divided by the number of nodes,
    /// and no more than the lease has room for.
    fn fair_share(&self, replica: &Replica, period: Period) -> u64 {
        let remaining = self.budget.remaining(replica, period).max(0) as u128;
        let share = remaining / (2 * replica.nodes().max(1) as u128);
        let room = self.max_units().saturating_sub(self.units);
        u64::try_from(share).unwrap_or(MAX_UNITS).min(room)
    }

    fn begin(&mut self, now: Time, wanted: u64, needed: u64) {
        self.claim = Some(Claim {
            units: 0,
            contested: 0,
            wanted: wanted.clamp(1, MAX_UNITS),
            needed,
            retries: 0,
            started_at: now,
            stage: Stage::Backoff(now),
        });
    }

    /// Starts a claim if the lease is running low.
    pub(super) fn top_up(&mut self, replica: &Replica, now: Time, period: Period) {
        // Top up in advance only while our fair share is nonzero, to leave the last units for
        // waiting callers. Otherwise, nodes that are only topping up would keep taking those
        // units from each other.
        if self.fair_share(replica, period) > 0 && self.runs_low(now) {
            self.begin(now, self.demand(replica, now, period), 1);
        }
    }

    /// Runs the current claim, if any, as far as it can go.
    pub(super) fn run_claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
    ) -> Result<(), UpdateError> {
        loop {
            match self.step(replica, now, wall, period)? {
                Step::Continue => {}
                Step::Wait => return Ok(()),
                Step::Finish => {
                    return self.finish_claim(replica, now, wall, period, ClaimOutcome::Took);
                }
                Step::Retry => return self.retry_later(replica, now, wall, period),
                Step::Recall => return self.recall(replica, now, wall, period),
                Step::Abort(outcome) => return self.abort_claim(replica, now, wall, outcome),
            }
        }
    }

    /// Moves the current claim out of its stage, if what the stage waits for has happened.
    fn step(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
    ) -> Result<Step, UpdateError> {
        let tracking = self.start_tracking_gaps(replica, now);
        if let Some(step) = tracking.inspect_err(|_| self.end(ClaimOutcome::Void))? {
            return Ok(step);
        }
        let Some(claim) = &mut self.claim else {
            return Ok(Step::Wait);
        };
        let majority = majority(replica);
        let shortfall = i128::from(claim.needed.saturating_sub(self.units).max(1));
        Ok(match claim.stage {
            Stage::Backoff(due) if now < due => {
                // Once the competitors have withdrawn, the next one to subtract gets the units.
                if self.budget.remaining(replica, period) > 0 {
                    claim.contested = 0;
                }
                Step::Wait
            }
            Stage::Backoff(_)
                if replica.barrier_count() >= QUEUE_THRESHOLD && holds!("claims-queue") =>
            {
                claim.stage = Stage::Backoff(now + RECHECK_DELAY);
                match now < claim.started_at + QUEUE_TIMEOUT {
                    true => Step::Wait,
                    false => Step::Abort(ClaimOutcome::CutOff),
                }
            }
            Stage::Backoff(_) => {
                let step = claim.attempt(&self.budget, replica, now, wall, period, shortfall);
                step.inspect_err(|_| self.end(ClaimOutcome::Void))?
            }
            Stage::Survey(refresh) if replica.refreshed_by(refresh).len() >= majority => {
                replica.end_refresh(refresh);
                claim.stage = Stage::Backoff(now);
                if self.budget.remaining(replica, period) >= shortfall {
                    Step::Continue
                } else if self.may_fit(replica, now, period) {
                    Step::Recall
                } else {
                    Step::Abort(ClaimOutcome::Short)
                }
            }
            Stage::Confirm(confirm) if replica.confirmed_by(confirm).len() >= majority => {
                replica.end_confirm(confirm);
                let refresh = replica.begin_refresh();
                let next = refresh.map(|refresh| Stage::Refresh(refresh, Check::First));
                claim.enter(next, ClaimOutcome::CutOff)
            }
            Stage::Refresh(refresh, check)
                if replica.refreshed_by(refresh).len() >= majority
                    || !holds!("claim-sums-majority-state") =>
            {
                replica.end_refresh(refresh);
                self.units += claim.take_granted(self.budget.remaining(replica, period));
                self.rate.last_used = Some(now);
                // Other callers may have spent from the lease meanwhile, so even a claim that was
                // granted in full can leave it below `needed`.
                if self.units >= claim.needed || claim.units == 0 {
                    Step::Finish
                } else if check == Check::First && majority > 1 {
                    claim.stage = Stage::Recheck(now + RECHECK_DELAY);
                    Step::Continue
                } else if claim.retries < MAX_RETRIES && majority > 1 {
                    Step::Retry
                } else {
                    Step::Abort(ClaimOutcome::Short)
                }
            }
            Stage::Recheck(due) if now >= due => {
                let refresh = replica.begin_refresh();
                let next = refresh.map(|refresh| Stage::Refresh(refresh, Check::Last));
                claim.enter(next, ClaimOutcome::Short)
            }
            _ if now >= claim.started_at + CLAIM_TIMEOUT => Step::Abort(ClaimOutcome::CutOff),
            _ => Step::Wait,
        })
    }

    /// Starts tracking gaps before a claim subtracts units, once the members have their votes.
    /// Returns a step if the claim can't proceed yet.
    fn start_tracking_gaps(
        &mut self,
        replica: &mut Replica,
        now: Time,
    ) -> Result<Option<Step>, UpdateError> {
        let Some(Claim {
            stage: Stage::Backoff(due),
            ..
        }) = &mut self.claim
        else {
            return Ok(None);
        };
        if replica.gaps().is_some() {
            return Ok(None);
        }
        let is_late = self.vote_deadline.is_some_and(|deadline| now >= deadline);
        if replica.has_voting_majority() && (is_late || !replica.awaits_first_votes(now)) {
            replica.track_gaps(now)?;
            return Ok(None);
        }
        // A forgiving limit ignores gaps, so it can leave the tracking to a later claim.
        if matches!(self.budget.supply, Supply::Every { forgives: true, .. }) {
            return Ok(None);
        }
        if is_late {
            self.vote_deadline = None;
            return Ok(Some(Step::Abort(ClaimOutcome::CutOff)));
        }
        let deadline = *self.vote_deadline.get_or_insert(now + VOTE_TIMEOUT);
        *due = deadline.min(now + RECHECK_DELAY);
        Ok(Some(Step::Wait))
    }

    /// Returns whether the current request for units could succeed if other nodes returned their
    /// leases.
    fn may_fit(&self, replica: &Replica, now: Time, period: Period) -> bool {
        let Some(claim) = self.claim.as_ref().filter(|_| replica.nodes() > 1) else {
            return false;
        };
        match self.budget.supply {
            Supply::Stock => {
                let held = i128::from(self.budget.holdings(replica, now).reachable);
                let total = self.budget.remaining(replica, period) + i128::from(self.units) + held;
                claim.retries < MAX_RETRIES && held > 0 && total >= i128::from(claim.needed)
            }
            // The store does not record who leases a rate limit's units, so ask the other nodes
            // once to return any that they hold.
            Supply::Every { .. } => claim.retries == 0,
        }
    }

    /// Asks all nodes to return their leases, and retries the claim afterwards.
    fn recall(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
    ) -> Result<(), UpdateError> {
        // Return our own lease too. If we kept it, two nodes that each need the other's leased
        // units would both fail.
        self.retry_later(replica, now, wall, period)?;
        if let Some(Claim {
            stage: Stage::Backoff(due),
            ..
        }) = &mut self.claim
        {
            *due = *due + RECHECK_DELAY;
        }
        let key = self.budget.recall_counter(period);
        self.budget.add_at(replica, now, wall, period, &key, 1)?;
        self.recalls = self.budget.recalls(replica, period);
        Ok(())
    }

    /// Ends the current attempt to lease units. Keeps the granted units and adds the rest back to
    /// the counter, because they either don't exist or other nodes are competing for them.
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
        if units > 0 {
            self.budget.add(replica, now, wall, period, signed(units))?;
        }
        Ok(())
    }

    /// Aborts the current attempt to lease units, if any, and returns the units that it subtracted.
    /// Units that are already leased are kept, because they can still serve smaller requests
    /// without a majority.
    pub(super) fn abort_claim(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        outcome: ClaimOutcome,
    ) -> Result<(), UpdateError> {
        let (Some(claim), Some((_, period))) = (&self.claim, self.claimed_under) else {
            return Ok(());
        };
        let needed = claim.needed;
        claim.stage.end(replica);
        self.finish_claim(replica, now, wall, period, outcome)?;
        if outcome == ClaimOutcome::Short {
            self.shortage = Some(Shortage {
                at: now,
                period,
                needed,
                available: self.available(replica, now, period),
                last_refusal: now,
            });
        }
        Ok(())
    }

    /// Ends the current claim, if any, without a write. Returns the units that it had subtracted.
    pub(super) fn void_claim(&mut self, replica: &mut Replica) -> u64 {
        let Some(claim) = self.claim.take() else {
            return 0;
        };
        claim.stage.end(replica);
        self.end(ClaimOutcome::Void);
        claim.units
    }

    fn end(&mut self, outcome: ClaimOutcome) {
        self.claim = None;
        self.finished = (self.finished.0 + 1, Some(outcome));
    }
}

impl Claim {
    /// Returns when the claim must be run again if no responses arrive before then.
    pub(super) fn timeout(&self) -> Time {
        match self.stage {
            Stage::Recheck(due) | Stage::Backoff(due) => due,
            _ => self.started_at + CLAIM_TIMEOUT,
        }
    }

    /// Starts an attempt: subtracts the units from the counter, or reads from a majority first if
    /// the counter seems to have fewer than `shortfall`.
    fn attempt(
        &mut self,
        budget: &Budget,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
        shortfall: i128,
    ) -> Result<Step, UpdateError> {
        self.started_at = now;
        let remaining = budget.remaining(replica, period);
        self.contested = u64::try_from(remaining).unwrap_or(0);
        // A first attempt for a single unit may overdraw the counter, because that takes nothing
        // from other buyers. The negative balance makes other nodes return their leases, whichever
        // version they run.
        let overdraws = self.needed == 1 && self.retries == 0;
        if remaining < shortfall && !overdraws {
            let next = replica.begin_refresh().map(Stage::Survey);
            return Ok(self.enter(next, ClaimOutcome::CutOff));
        }
        let units = remaining.clamp(1, i128::from(self.wanted)) as u64;
        // Subtract before reading the total. If two nodes claim the last unit, at least one of them
        // then sees the other's subtraction.
        if holds!("claim-is-written-before-summing") {
            budget.add(replica, now, wall, period, -signed(units))?;
        }
        self.units = units;
        let confirm = replica.begin_confirm_at(Consistency::majority());
        Ok(self.enter(confirm.map(Stage::Confirm), ClaimOutcome::CutOff))
    }

    /// Enters the stage `next`, or gives up with `failure` if its barrier could not be started.
    fn enter(&mut self, next: Result<Stage, TooManyBarriers>, failure: ClaimOutcome) -> Step {
        let Ok(stage) = next else {
            return Step::Abort(failure);
        };
        self.stage = stage;
        Step::Continue
    }

    /// Removes and returns the subtracted units that the counter covers, given that it now stands
    /// at `remaining`.
    fn take_granted(&mut self, remaining: i128) -> u64 {
        let units = i128::from(self.units);
        let granted = match holds!("lease-takes-only-what-fits") {
            true => (remaining + units).clamp(0, units) as u64,
            false => self.units,
        };
        self.units -= granted;
        self.contested = self.contested.saturating_sub(granted);
        granted
    }
}

impl Stage {
    /// Releases the barrier that this stage waits for, if any.
    fn end(self, replica: &mut Replica) {
        match self {
            Self::Confirm(confirm) => replica.end_confirm(confirm),
            Self::Refresh(refresh, _) | Self::Survey(refresh) => replica.end_refresh(refresh),
            Self::Recheck(_) | Self::Backoff(_) => {}
        }
    }
}

fn majority(replica: &Replica) -> usize {
    replica.needed(Consistency::majority())
}
