//! The units that a process may grant, and how it gets more.

use std::time::Duration;

use crdt_core::{ReplicaId, holds};

use crate::budgets::{Budget, MAX_UNITS, Period, signed};
use crate::consistency::Consistency;
use crate::replica::{Confirm, Refresh, Replica, UpdateError};
use crate::rng::mix;
use crate::time::Time;

/// A claim that gets less than it wants is added up once more after this time: others give back what they have.
const SHORT: Duration = Duration::from_millis(50);
/// A claim that gets too little begins again after a random time: up to this one at first, and twice as long each time.
const PAUSE: Duration = Duration::from_millis(100);
/// How often a claim begins again, at most.
const TRIES: u32 = 5;
/// A hand from which nobody spends is given back.
const IDLE: Duration = Duration::from_secs(10);
/// A claim that no majority has by then is taken back.
const GIVE_UP: Duration = Duration::from_secs(3);

/// The units of one budget that a process may grant.
#[derive(Clone, Debug)]
pub struct Hand {
    budget: Budget,
    /// The replica and the period to which all of it belongs.
    of: Option<(ReplicaId, Period)>,
    units: u64,
    claim: Option<Claim>,
    /// How many claims have ended, and how the last one did.
    ended: (u64, Option<Ended>),
    /// When the last one ended that got too little.
    short: Option<Time>,
    pace: Pace,
}

/// The end of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Its units are in the hand.
    Took,
    /// There were too few.
    Short,
    /// No majority has answered in time.
    CutOff,
    /// Its period is over, or the replica was made anew.
    Void,
}

#[derive(Clone, Debug)]
struct Claim {
    /// The units that are claimed and not in the hand yet.
    units: u64,
    wanted: u64,
    /// With fewer in hand its caller can't do anything.
    needed: u64,
    /// How often it began again.
    tries: u32,
    began: Time,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// A majority is to have the claim.
    Confirm(Confirm),
    /// A majority is to say what it has.
    Refresh(Refresh, Tries),
    /// Too little was left. It is added up again at this time.
    Short(Time),
    /// Several wanted more than there was, and nobody got enough: all of it was given back. It begins again at this time, if
    /// units are left then.
    Pause(Time),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tries {
    First,
    Last,
}

/// How much callers spend in a second.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    second: u64,
    spent: u64,
    before: u64,
    /// When units were claimed or spent last.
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

    /// The units of the present second, or of the one before if those were more.
    fn units(&self, now: Time) -> u64 {
        match now.since_start().as_secs().saturating_sub(self.second) {
            0 => self.before.max(self.spent),
            1 => self.spent,
            _ => 0,
        }
    }
}

impl Hand {
    /// An empty hand.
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

    /// The budget of which it has units.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The units that can be spent at once.
    pub fn units(&self, replica: &Replica, now: Time) -> u64 {
        if self.is_valid(replica, now) {
            self.units
        } else {
            0
        }
    }

    /// Takes units out of the hand. Returns whether there were as many. The caller holds the replica meanwhile: a new period
    /// can't become known in between.
    pub fn spend(&mut self, replica: &Replica, now: Time, units: u64) -> bool {
        let has = units <= self.units && self.is_valid(replica, now);
        if has {
            self.units -= units;
            self.pace.note(now, units);
        }
        has
    }

    /// Whether it is time for another claim, so that callers need not wait for one. [`poll`](Self::poll) begins it.
    pub fn runs_low(&self, now: Time) -> bool {
        self.claim.is_none() && self.units < self.pace.units(now) / 2
    }

    /// How many claims have ended, and how the last one did.
    pub fn ended(&self) -> (u64, Option<Ended>) {
        self.ended
    }

    /// A claim is under way.
    pub fn is_claiming(&self) -> bool {
        self.claim.is_some()
    }

    /// Nothing is in it, and nothing is under way.
    pub fn is_empty(&self) -> bool {
        self.units == 0 && self.claim.is_none()
    }

    /// When [`poll`](Self::poll) has something to do, beside answers of others.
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

    /// Claims units, at least so many, unless a claim is under way. Returns whether there is one now: not if the budget has to
    /// be [counted](crate::Count), or nothing was left some moments ago and still is.
    ///
    /// # Errors
    ///
    /// [`UpdateError`].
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

    /// The part of a node of half of what is left.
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

    /// Goes on with a claim, begins one if the hand runs low, and gives units back that others need, or that nobody here
    /// spends: to be called after each input of the replica, or when [`poll_timeout`](Self::poll_timeout) says so.
    ///
    /// # Errors
    ///
    /// [`UpdateError`].
    pub fn poll(&mut self, replica: &mut Replica, now: Time, wall: u64) -> Result<(), UpdateError> {
        // Mostly that is all.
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
                            return self.give_up(replica, now, wall, Ended::Short);
                        }
                        units = units.min(u64::try_from(rest).unwrap_or(MAX_UNITS));
                    }
                    // It is written before anything is added up: of two that claim the last unit, one sees the other.
                    if holds!("budgetorder") {
                        self.budget
                            .add(replica, now, wall, period, -signed(units))?;
                    }
                    (claim.units, claim.began) = (units, now);
                    let Ok(confirm) = replica.begin_confirm_at(Consistency::majority()) else {
                        return self.give_up(replica, now, wall, Ended::CutOff);
                    };
                    claim.stage = Stage::Confirm(confirm);
                }
                Stage::Pause(_) => return Ok(()),
                Stage::Confirm(confirm) if replica.confirmed_by(confirm).len() >= majority => {
                    replica.end_confirm(confirm);
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.give_up(replica, now, wall, Ended::CutOff);
                    };
                    claim.stage = Stage::Refresh(refresh, Tries::First);
                }
                Stage::Refresh(refresh, tries)
                    if replica.refreshed_by(refresh).len() >= majority
                        || !holds!("budgetrefresh") =>
                {
                    replica.end_refresh(refresh);
                    let rest = self.budget.rest(replica, period) + i128::from(claim.units);
                    let fits = rest.clamp(0, i128::from(claim.units)) as u64;
                    let fits = if holds!("budgetfits") {
                        fits
                    } else {
                        claim.units
                    };
                    claim.units -= fits;
                    self.units += fits;
                    self.pace.last = Some(now);
                    if self.units >= claim.needed {
                        return self.keep_part(replica, now, wall, period, Ended::Took);
                    } else if tries == Tries::First {
                        claim.stage = Stage::Short(now + SHORT);
                    } else if claim.tries < TRIES {
                        return self.begin_again(replica, now, wall, period);
                    } else {
                        return self.give_up(replica, now, wall, Ended::Short);
                    }
                }
                Stage::Short(again) if now >= again => {
                    let Ok(refresh) = replica.begin_refresh() else {
                        return self.give_up(replica, now, wall, Ended::Short);
                    };
                    claim.stage = Stage::Refresh(refresh, Tries::Last);
                }
                _ if now >= claim.began + GIVE_UP => {
                    return self.give_up(replica, now, wall, Ended::CutOff);
                }
                _ => return Ok(()),
            }
        }
        let is_idle = self.pace.last.is_none_or(|last| now >= last + IDLE);
        let is_wanted = || self.budget.rest(replica, period) < 0 && holds!("budgetcall");
        if self.units > 0 && (is_idle || is_wanted()) {
            return self.give_back(replica, now, wall);
        }
        // The last units are for callers who wait: nodes that only want some in store would take them from each other.
        let part = self.part(replica, period);
        if part > 0 && self.runs_low(now) {
            self.begin(now, self.pace.units(now).min(part), 1);
            return self.poll(replica, now, wall);
        }
        Ok(())
    }

    /// Gives back everything, as before an orderly end. A claim that is under way too.
    ///
    /// # Errors
    ///
    /// [`UpdateError`].
    pub fn give_back(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
    ) -> Result<(), UpdateError> {
        if self.claim.is_some() {
            return self.give_up(replica, now, wall, Ended::Void);
        }
        let Some((_, period)) = self.of.filter(|_| self.is_valid(replica, now)) else {
            return Ok(());
        };
        // They leave the hand first: nobody may spend what others have already.
        let units = std::mem::take(&mut self.units);
        // The next claim is for the caller who waits then, and not for as many as came before.
        self.pace = Pace::default();
        if units > 0 {
            self.budget.add(replica, now, wall, period, signed(units))?;
        }
        Ok(())
    }

    /// Ends a claim of which enough is in the hand. The rest is not there, or others want it too.
    fn keep_part(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        period: Period,
        ended: Ended,
    ) -> Result<(), UpdateError> {
        let rest = self.claim.as_ref().map_or(0, |claim| claim.units);
        self.end(ended);
        if rest > 0 && holds!("budgetrest") {
            self.budget.add(replica, now, wall, period, signed(rest))?;
        }
        Ok(())
    }

    /// Gives back everything, and begins the claim again later: of several that are short, one gets enough then.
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
        let rest = if holds!("budgetrest") { claim.units } else { 0 };
        claim.units = 0;
        let units = std::mem::take(&mut self.units) + rest;
        self.budget.add(replica, now, wall, period, signed(units))
    }

    /// Ends a claim, and gives back what it did not get.
    fn give_up(
        &mut self,
        replica: &mut Replica,
        now: Time,
        wall: u64,
        ended: Ended,
    ) -> Result<(), UpdateError> {
        if let Some(claim) = &self.claim {
            end_stage(replica, claim.stage);
            if let (Ended::CutOff, Some((_, period))) = (ended, self.of) {
                // Callers can still spend what is in the hand.
                return self.keep_part(replica, now, wall, period, ended);
            }
            if holds!("budgetrest") {
                self.units += claim.units;
            }
        }
        self.end(ended);
        self.short = (ended == Ended::Short).then_some(now);
        self.give_back(replica, now, wall)
    }

    fn end(&mut self, ended: Ended) {
        self.claim = None;
        self.ended = (self.ended.0 + 1, Some(ended));
    }

    /// Whether what it has still counts: its period goes on, and the store knows what it claimed.
    fn is_valid(&self, replica: &Replica, now: Time) -> bool {
        let Some((by, period)) = self.of else {
            return false;
        };
        let is_same = by == replica.replica_id() || !holds!("budgetreset");
        let present = || self.budget.period(replica, now) == Some(period);
        is_same && (present() || !holds!("budgetperiod"))
    }

    fn forget(&mut self, replica: &mut Replica) {
        (self.of, self.units) = (None, 0);
        if let Some(claim) = self.claim.take() {
            end_stage(replica, claim.stage);
            self.end(Ended::Void);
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
