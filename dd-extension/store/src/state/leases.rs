//! Budget leases: units that this node can spend without coordination, and the task that maintains
//! them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::Name;
use dd_gossip::{
    Budget, Changed, ClaimOutcome, Consistency, Lease, Replica, Supply, Time, UpdateError,
};
use parking_lot::Mutex;
use tokio::time::sleep_until;

use crate::error::{SpendError, StoreError};
use crate::state::Inner;
use crate::state::subscribers::Mark;
use crate::wall_clock::{self, wall};

/// Interval between checks for idle units to return.
pub(crate) const LOOK: Duration = Duration::from_secs(1);
/// How long a member must be down before we stop waiting for it. Otherwise every call would take
/// seconds during a partition. A dropped connection recovers in less time than this.
const CUT_OFF: Duration = Duration::from_secs(1);

type Shared = Arc<Mutex<Lease>>;

/// This node's leases, by budget.
#[derive(Debug, Default)]
pub(crate) struct Hands {
    all: Mutex<BTreeMap<Budget, Shared>>,
    /// Marks the counters of budgets that other nodes are claiming from, or whose lease is running
    /// low.
    due: Arc<Mark>,
    /// Set when the node stops or leaves, to prevent new leases. Read while holding a lease's lock.
    is_closed: AtomicBool,
}

/// Returns the key prefix of the counters of `budget`.
fn counters(budget: &Budget) -> Name {
    Name::new(&[&budget.key, &b"#"[..]].concat())
}

impl Hands {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns the leases whose timeout is due at `now`.
    fn due_at(&self, now: Time) -> BTreeMap<Budget, Shared> {
        let mut due = self.all.lock().clone();
        due.retain(|_, hand| hand.lock().poll_timeout().is_some_and(|due| due <= now));
        due
    }

    /// Returns the leases of the budgets that the changed `counters` belong to.
    fn of_counters(&self, counters: &Changed) -> BTreeMap<Budget, Shared> {
        let all = self.all.lock();
        let Changed::Keys(keys) = counters else {
            return all.clone();
        };
        let mut found = BTreeMap::new();
        for key in keys.keys() {
            let Some(end) = key.iter().rposition(|byte| *byte == b'#') else {
                continue;
            };
            let first = Budget {
                key: key[..end].to_vec(),
                supply: Supply::Stock,
            };
            let of_key = all.range(&first..);
            let of_key = of_key.take_while(|(budget, _)| budget.key == first.key);
            found.extend(of_key.map(|(budget, hand)| (budget.clone(), Arc::clone(hand))));
        }
        found
    }
}

/// The next step of a `spend` call.
pub(crate) enum Next {
    Done,
    /// Wait for peers to respond, or until this time.
    Wait(Time),
    /// Do a quorum read, because another node may have just counted the budget's units.
    Ask,
}

impl Inner {
    pub(crate) fn hand(&self, budget: &Budget) -> Shared {
        let mut all = self.hands.all.lock();
        if let Some(hand) = all.get(budget) {
            return Arc::clone(hand);
        }
        let hand = Arc::new(Mutex::new(Lease::new(budget.clone())));
        all.insert(budget.clone(), Arc::clone(&hand));
        let due = &self.hands.due;
        self.subscribers
            .mark_prefix(counters(budget), Arc::clone(due));
        // Wake the lease task, which sleeps while there are no leases.
        Mark::tell(due.due.lock());
        hand
    }

    /// Spends `units` from the local lease. Returns false if it has too few.
    pub(crate) fn try_spend(&self, budget: &Budget, units: u64) -> bool {
        let hand = self.hand(budget);
        let mut hand = hand.lock();
        !self.hands.is_closed() && self.take(&mut hand, units)
    }

    /// Returns the lease for `budget`, if this node has one.
    fn known_hand(&self, budget: &Budget) -> Option<Shared> {
        self.hands.all.lock().get(budget).map(Arc::clone)
    }

    /// Returns the number of units leased to this node.
    pub(crate) fn in_hand(&self, budget: &Budget) -> u64 {
        let hand = self.known_hand(budget);
        let units = |hand: Shared| hand.lock().units(&self.replica.read(), self.now());
        hand.map_or(0, units)
    }

    /// Returns the number of units that are leased locally or unclaimed, and the time left in the
    /// current window.
    pub(crate) fn left(&self, budget: &Budget) -> Option<(u64, Duration)> {
        let hand = self.known_hand(budget);
        let hand = hand.as_deref().map(Mutex::lock);
        let (now, replica) = (self.now(), self.replica.read());
        let in_hand = hand.map_or(0, |hand| hand.units(&replica, now));
        let left = budget.left(&replica, now)?.saturating_add(in_hand);
        Some((left, budget.ends_in(&replica, now)?))
    }

    /// Takes `units` from the lease if it has enough. Schedules a refill when it runs low, so that
    /// callers needn't wait for one.
    fn take(&self, hand: &mut Lease, units: u64) -> bool {
        let now = self.now();
        let has = hand.spend(&self.replica.read(), now, units);
        if has && hand.runs_low(now) {
            self.hands.due.set(&counters(hand.budget()), 1);
        }
        has
    }

    /// Returns whether too many members are down to reach a majority.
    fn is_cut_off(&self, replica: &Replica, now: Time) -> bool {
        let down = self.membership.log.lock().down_for(now, CUT_OFF);
        let nodes = replica.nodes();
        nodes.saturating_sub(down) < Consistency::majority().needed(nodes)
    }

    /// Spends from the lease, or claims more units. `claim` tracks the sequence number of the claim
    /// made for this call.
    pub(crate) fn spend_or_claim(
        &self,
        hand: &Mutex<Lease>,
        units: u64,
        claim: &mut Option<u64>,
    ) -> Result<Next, SpendError> {
        let mut hand = hand.lock();
        if self.hands.is_closed() || self.is_stopped() {
            return Err(StoreError::Stopped.into());
        }
        if self.take(&mut hand, units) {
            return Ok(Next::Done);
        }
        let mut replica = self.replica.write();
        let now = self.now();
        // Time windows depend on the wall clock, which the driver may not have set yet just after
        // startup.
        replica.set_wall(now, wall());
        hand.poll(&mut replica, now, wall())?;
        let budget = hand.budget().clone();
        let spent = |replica: &Replica| SpendError::Spent {
            until: budget
                .ends_in(replica, now)
                .map(|ends| wall_clock::now() + ends),
        };
        let (ended, how) = hand.ended();
        if claim.take_if(|number| ended >= *number).is_some() {
            match how {
                Some(ClaimOutcome::Short) => return Err(spent(&replica)),
                Some(ClaimOutcome::CutOff) => return Err(SpendError::CutOff),
                _ => {}
            }
        }
        if claim.is_none() && !hand.spend(&replica, now, units) {
            self.check_memory(now)?;
            if self.is_cut_off(&replica, now) {
                return Err(SpendError::CutOff);
            }
            if !hand.claim(&mut replica, now, wall(), units)? {
                let left = budget.left(&replica, now);
                return left.map_or(Ok(Next::Ask), |_| Err(spent(&replica)));
            }
            self.wake_after(&replica);
            *claim = Some(ended + 1);
            if !hand.spend(&replica, now, units) {
                return Ok(Next::Wait(hand.poll_timeout().unwrap_or(now + LOOK)));
            }
        } else if claim.is_some() {
            return Ok(Next::Wait(hand.poll_timeout().unwrap_or(now + LOOK)));
        }
        Ok(Next::Done)
    }

    /// Returns the leased units to every budget that matches the predicate `of`.
    pub(crate) fn give_back(&self, of: impl Fn(&Budget) -> bool) -> Result<(), UpdateError> {
        let mut hands = self.hands.all.lock().clone();
        hands.retain(|budget, _| of(budget));
        let mut hands = hands.into_values();
        hands.try_for_each(|hand| self.give_back_hand(&hand))
    }

    fn give_back_hand(&self, hand: &Mutex<Lease>) -> Result<(), UpdateError> {
        let (mut hand, mut replica) = (hand.lock(), self.replica.write());
        hand.give_back(&mut replica, self.now(), wall())
    }

    /// Releases all leases permanently when the node stops or leaves, so that other nodes can spend
    /// the units.
    pub(crate) async fn close_hands(&self) {
        self.hands.is_closed.store(true, Ordering::Release);
        // Wake callers waiting on a claim so that they see that the store is stopping.
        self.progress.notify_waiters();
        let all = std::mem::take(&mut *self.hands.all.lock());
        for (budget, hand) in all {
            let turn = self.pause.read().await;
            if let Err(error) = self.give_back_hand(&hand) {
                log!(warn, %error, "failed to return leased units to a budget");
            }
            drop(turn);
            self.forget_hand(&budget);
        }
    }

    /// Runs pending work for a lease. Returns its next timeout if a claim is in progress.
    fn look_after(&self, hand: &Mutex<Lease>) -> Result<Option<Time>, UpdateError> {
        let mut hand = hand.lock();
        if self.hands.is_closed() {
            return Ok(None);
        }
        let (now, mut replica) = (self.now(), self.replica.write());
        hand.poll(&mut replica, now, wall())?;
        self.wake_after(&replica);
        Ok(hand.poll_timeout().filter(|_| hand.is_claiming()))
    }

    /// Drops empty leases, unless a caller is about to spend from them.
    fn forget_empty_hands(&self) {
        self.hands.all.lock().retain(|budget, hand| {
            let is_used = Arc::strong_count(hand) > 1 || !hand.lock().is_empty();
            if !is_used {
                self.forget_hand(budget);
            }
            is_used
        });
    }

    fn forget_hand(&self, budget: &Budget) {
        self.subscribers
            .remove_from_prefix(&counters(budget), &self.hands.due);
    }
}

/// Maintains leases while the store runs: refills low ones, and returns units that are idle or that
/// other nodes need.
pub(crate) async fn tend(store: Arc<Inner>) {
    let hands = &store.hands;
    let (mut claiming, mut look) = (BTreeMap::new(), store.now());
    loop {
        let mut progress = std::pin::pin!(store.progress.notified());
        progress.as_mut().enable();
        let mut due = std::mem::take(&mut claiming);
        due.extend(hands.of_counters(&hands.due.take()));
        let now = store.now();
        if now >= look {
            look = now + LOOK;
            due.extend(hands.due_at(now));
            store.forget_empty_hands();
        }
        let mut next = look;
        for (budget, hand) in due {
            let turn = store.pause.read().await;
            let done = store.look_after(&hand);
            drop(turn);
            match done {
                Ok(None) => {}
                Ok(Some(due)) => {
                    next = next.min(due);
                    claiming.insert(budget, hand);
                }
                Err(error) => log!(warn, %error, "failed to return leased units to a budget"),
            }
        }
        let is_idle = hands.all.lock().is_empty();
        tokio::select! {
            biased;
            () = poll_fn(|cx| hands.due.poll_news(cx)) => {}
            () = progress, if !claiming.is_empty() => {}
            () = sleep_until(store.instant(next)), if !is_idle => {}
        }
    }
}
