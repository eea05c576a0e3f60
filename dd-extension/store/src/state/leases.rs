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
use crate::state::subscribers::DirtyKeys;
use crate::wall_clock::{self, wall};

/// Interval between checks for idle units to return.
pub(crate) const LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member must be down before we stop waiting for it. Otherwise every call would take
/// seconds during a partition. A dropped connection recovers in less time than this.
const PARTITION_THRESHOLD: Duration = Duration::from_secs(1);

type SharedLease = Arc<Mutex<Lease>>;

/// This node's leases, by budget.
#[derive(Debug, Default)]
pub(crate) struct BudgetLeases {
    all: Mutex<BTreeMap<Budget, SharedLease>>,
    /// Marks the counters of budgets that other nodes are claiming from, or whose lease is running
    /// low.
    due: Arc<DirtyKeys>,
    /// Set when the node stops or leaves, to prevent new leases. Read while holding a lease's lock.
    is_closed: AtomicBool,
}

/// Returns the key prefix of the counters of `budget`.
fn counter_prefix(budget: &Budget) -> Name {
    Name::new(&[&budget.key, &b"#"[..]].concat())
}

impl BudgetLeases {
    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Returns the leases whose timeout is due at `now`.
    fn due_at(&self, now: Time) -> BTreeMap<Budget, SharedLease> {
        let mut due = self.all.lock().clone();
        due.retain(|_, lease| lease.lock().poll_timeout().is_some_and(|due| due <= now));
        due
    }

    /// Returns the leases of the budgets that the changed `counters` belong to.
    fn for_counters(&self, counters: &Changed) -> BTreeMap<Budget, SharedLease> {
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
            let candidates = all.range(&first..);
            let candidates = candidates.take_while(|(budget, _)| budget.key == first.key);
            found.extend(candidates.map(|(budget, lease)| (budget.clone(), Arc::clone(lease))));
        }
        found
    }
}

/// The next step of a `spend` call.
pub(crate) enum SpendStep {
    Done,
    /// Wait for peers to respond, or until this time.
    Wait(Time),
    /// Do a quorum read, because another node may have just counted the budget's units.
    QuorumRead,
}

impl Inner {
    pub(crate) fn lease(&self, budget: &Budget) -> SharedLease {
        let mut all = self.leases.all.lock();
        if let Some(lease) = all.get(budget) {
            return Arc::clone(lease);
        }
        let lease = Arc::new(Mutex::new(Lease::new(budget.clone())));
        all.insert(budget.clone(), Arc::clone(&lease));
        let due = &self.leases.due;
        self.subscribers
            .register_prefix(counter_prefix(budget), Arc::clone(due));
        // Wake the lease task, which sleeps while there are no leases.
        DirtyKeys::notify(due.due.lock());
        lease
    }

    /// Spends `units` from the local lease. Returns false if it has too few.
    pub(crate) fn try_spend(&self, budget: &Budget, units: u64) -> bool {
        let lease = self.lease(budget);
        let mut lease = lease.lock();
        !self.leases.is_closed() && self.take(&mut lease, units)
    }

    /// Returns the lease for `budget`, if this node has one.
    fn existing_lease(&self, budget: &Budget) -> Option<SharedLease> {
        self.leases.all.lock().get(budget).map(Arc::clone)
    }

    /// Returns the number of units leased to this node.
    pub(crate) fn leased(&self, budget: &Budget) -> u64 {
        let lease = self.existing_lease(budget);
        let units = |lease: SharedLease| lease.lock().units(&self.replica.read(), self.now());
        lease.map_or(0, units)
    }

    /// Returns the number of units that are leased locally or unclaimed, and the time left in the
    /// current window.
    pub(crate) fn left(&self, budget: &Budget) -> Option<(u64, Duration)> {
        let lease = self.existing_lease(budget);
        let lease = lease.as_deref().map(Mutex::lock);
        let (now, replica) = (self.now(), self.replica.read());
        let leased = lease.map_or(0, |lease| lease.units(&replica, now));
        let left = budget.left(&replica, now)?.saturating_add(leased);
        Some((left, budget.ends_in(&replica, now)?))
    }

    /// Takes `units` from the lease if it has enough. Schedules a refill when it runs low, so that
    /// callers needn't wait for one.
    fn take(&self, lease: &mut Lease, units: u64) -> bool {
        let now = self.now();
        let has = lease.spend(&self.replica.read(), now, units);
        if has && lease.runs_low(now) {
            self.leases.due.set(&counter_prefix(lease.budget()), 1);
        }
        has
    }

    /// Returns whether too many members are down to reach a majority.
    fn lacks_majority(&self, replica: &Replica, now: Time) -> bool {
        let down = self
            .membership
            .log
            .lock()
            .down_for(now, PARTITION_THRESHOLD);
        let nodes = replica.nodes();
        nodes.saturating_sub(down) < Consistency::majority().needed(nodes)
    }

    /// Spends from the lease, or claims more units. `claim` tracks the sequence number of the claim
    /// made for this call.
    pub(crate) fn spend_or_claim(
        &self,
        lease: &Mutex<Lease>,
        units: u64,
        claim: &mut Option<u64>,
    ) -> Result<SpendStep, SpendError> {
        let mut lease = lease.lock();
        if self.leases.is_closed() || self.is_stopped() {
            return Err(StoreError::Stopped.into());
        }
        if self.take(&mut lease, units) {
            return Ok(SpendStep::Done);
        }
        let mut replica = self.replica.write();
        let now = self.now();
        // Time windows depend on the wall clock, which the driver may not have set yet just after
        // startup.
        replica.set_wall(now, wall());
        lease.poll(&mut replica, now, wall())?;
        let budget = lease.budget().clone();
        let spent = |replica: &Replica| SpendError::Spent {
            until: budget
                .ends_in(replica, now)
                .map(|ends| wall_clock::now() + ends),
        };
        let (ended, how) = lease.ended();
        if claim.take_if(|number| ended >= *number).is_some() {
            match how {
                Some(ClaimOutcome::Short) => return Err(spent(&replica)),
                Some(ClaimOutcome::CutOff) => return Err(SpendError::CutOff),
                _ => {}
            }
        }
        if claim.is_none() && !lease.spend(&replica, now, units) {
            self.check_memory(now)?;
            if self.lacks_majority(&replica, now) {
                return Err(SpendError::CutOff);
            }
            if !lease.claim(&mut replica, now, wall(), units)? {
                let left = budget.left(&replica, now);
                return left.map_or(Ok(SpendStep::QuorumRead), |_| Err(spent(&replica)));
            }
            self.wake_after(&replica);
            *claim = Some(ended + 1);
            if !lease.spend(&replica, now, units) {
                return Ok(SpendStep::Wait(
                    lease.poll_timeout().unwrap_or(now + LEASE_POLL_INTERVAL),
                ));
            }
        } else if claim.is_some() {
            return Ok(SpendStep::Wait(
                lease.poll_timeout().unwrap_or(now + LEASE_POLL_INTERVAL),
            ));
        }
        Ok(SpendStep::Done)
    }

    /// Returns the leased units to every budget that matches the predicate `matches`.
    pub(crate) fn give_back(&self, matches: impl Fn(&Budget) -> bool) -> Result<(), UpdateError> {
        let mut leases = self.leases.all.lock().clone();
        leases.retain(|budget, _| matches(budget));
        let mut leases = leases.into_values();
        leases.try_for_each(|lease| self.release_lease(&lease))
    }

    fn release_lease(&self, lease: &Mutex<Lease>) -> Result<(), UpdateError> {
        let (mut lease, mut replica) = (lease.lock(), self.replica.write());
        lease.give_back(&mut replica, self.now(), wall())
    }

    /// Releases all leases permanently when the node stops or leaves, so that other nodes can spend
    /// the units.
    pub(crate) async fn close_leases(&self) {
        self.leases.is_closed.store(true, Ordering::Release);
        // Wake callers waiting on a claim so that they see that the store is stopping.
        self.progress.notify_waiters();
        let all = std::mem::take(&mut *self.leases.all.lock());
        for (budget, lease) in all {
            let permit = self.write_permits.read().await;
            if let Err(error) = self.release_lease(&lease) {
                log!(warn, %error, "failed to return leased units to a budget");
            }
            drop(permit);
            self.unwatch_budget(&budget);
        }
    }

    /// Runs pending work for a lease. Returns its next timeout if a claim is in progress.
    fn poll_lease(&self, lease: &Mutex<Lease>) -> Result<Option<Time>, UpdateError> {
        let mut lease = lease.lock();
        if self.leases.is_closed() {
            return Ok(None);
        }
        let (now, mut replica) = (self.now(), self.replica.write());
        lease.poll(&mut replica, now, wall())?;
        self.wake_after(&replica);
        Ok(lease.poll_timeout().filter(|_| lease.is_claiming()))
    }

    /// Drops empty leases, unless a caller is about to spend from them.
    fn drop_empty_leases(&self) {
        self.leases.all.lock().retain(|budget, lease| {
            let is_used = Arc::strong_count(lease) > 1 || !lease.lock().is_empty();
            if !is_used {
                self.unwatch_budget(budget);
            }
            is_used
        });
    }

    fn unwatch_budget(&self, budget: &Budget) {
        self.subscribers
            .remove_from_prefix(&counter_prefix(budget), &self.leases.due);
    }
}

/// Maintains leases while the store runs: refills low ones, and returns units that are idle or that
/// other nodes need.
pub(crate) async fn maintain_leases(store: Arc<Inner>) {
    let leases = &store.leases;
    let (mut claiming, mut next_check) = (BTreeMap::new(), store.now());
    loop {
        let mut progress = std::pin::pin!(store.progress.notified());
        progress.as_mut().enable();
        let mut due = std::mem::take(&mut claiming);
        due.extend(leases.for_counters(&leases.due.take()));
        let now = store.now();
        if now >= next_check {
            next_check = now + LEASE_POLL_INTERVAL;
            due.extend(leases.due_at(now));
            store.drop_empty_leases();
        }
        let mut next = next_check;
        for (budget, lease) in due {
            let permit = store.write_permits.read().await;
            let done = store.poll_lease(&lease);
            drop(permit);
            match done {
                Ok(None) => {}
                Ok(Some(due)) => {
                    next = next.min(due);
                    claiming.insert(budget, lease);
                }
                Err(error) => log!(warn, %error, "failed to return leased units to a budget"),
            }
        }
        let is_idle = leases.all.lock().is_empty();
        tokio::select! {
            biased;
            () = poll_fn(|cx| leases.due.poll_notified(cx)) => {}
            () = progress, if !claiming.is_empty() => {}
            () = sleep_until(store.instant(next)), if !is_idle => {}
        }
    }
}
