//! A ticket sale, in which clients on every node buy units of a [budget](dd_gossip::Budget).
//! Tickets must never be oversold, and at the end no buyer may be turned away while tickets remain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_gossip::{
    Budget, ClaimOutcome, Count, CountError, Lease, Replica, Supply, Time, UpdateError,
};
use dd_testkit::Rng;

use crate::sim::machines::store::Store;
use crate::sim::machines::world::World;

/// Number of tickets per history, or per time window.
const TICKETS: u64 = 20;
/// Length of a window, in milliseconds.
const WINDOW: u64 = 10_000;
/// Time allowed at the end for selling the remaining tickets.
const SELL_OUT_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Timeout for recounting the unsold tickets. A recount waits for removed nodes, so the timeout
/// exceeds the time within which those nodes may return.
const COUNT_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of attempts to sell all tickets at the end of a history. Each attempt first
/// replenishes the budget, so allowing more attempts would hide lost tickets. Attempts during which
/// buying is impossible do not count.
const TRIES: usize = 2;
/// Number of rounds in which buyers request tickets on every node. All rounds fit in one window.
const ROUNDS: usize = 16;
const ROUND: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Sales {
    /// Tickets sold per time window. A fixed supply, which is never renewed, has a single window.
    sold: BTreeMap<u64, u64>,
    /// Whether a client has started counting the remaining tickets, which opens the sale.
    is_on: bool,
}

/// One process's sales state.
pub(super) struct Counter {
    hand: Lease,
    count: Option<Count>,
    buyers: u64,
    /// The sequence number of the pending request for more tickets, if buyers are waiting for one.
    claim: Option<u64>,
    /// Number of requests for more tickets that had finished at the last check.
    ended: u64,
}

impl Counter {
    pub(super) fn new(supply: Supply) -> Self {
        Self {
            hand: Lease::new(budget(supply)),
            count: None,
            buyers: 0,
            claim: None,
            ended: 0,
        }
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.hand.poll_timeout()
    }
}

/// Picks the ticket supply for a random history.
pub(super) fn supply(rng: &mut Rng) -> Supply {
    let every = |forgives| Supply::Every {
        millis: WINDOW,
        limit: TICKETS,
        forgives,
    };
    match rng.below(4) {
        0..=1 => Supply::Stock,
        kind => every(kind == 2),
    }
}

fn budget(supply: Supply) -> Budget {
    let key = b"tickets".to_vec();
    Budget { key, supply }
}

/// Returns the budget for `supply` with `forgives` turned off, so that it does not grant tickets a
/// second time after a majority of the nodes lose their state.
fn strict(supply: Supply) -> Budget {
    budget(match supply {
        Supply::Every { millis, limit, .. } => Supply::Every {
            millis,
            limit,
            forgives: false,
        },
        Supply::Stock => Supply::Stock,
    })
}

/// Returns the number of the time window in which `replica` is selling. Returns `None` if the
/// cluster may have lost track of that window's sales, in which case tickets may be resold.
fn window(replica: &Replica, time: Time, supply: Supply) -> Option<u64> {
    let Supply::Every { millis, .. } = supply else {
        return Some(0);
    };
    strict(supply).left(replica, time)?;
    Some(replica.cluster_time(time)? / millis)
}

impl World {
    /// Adds `tickets` buyers on node `at`.
    pub(super) fn buy(&mut self, at: usize, tickets: u64) -> Result<(), String> {
        if let Some(store) = self.open_store(at) {
            store.tickets.buyers += tickets;
        }
        self.tick(at)
    }

    /// Opens the sale. If the supply is fixed instead of renewed per time window, also starts a
    /// recount of the unsold tickets on node `at`, whose result refills the budget.
    pub(super) fn count_tickets(&mut self, at: usize) -> Result<(), String> {
        self.sales.is_on = true;
        let (now, wall, supply) = (self.now, self.wall(at), self.setting.tickets);
        let Some(supply) = supply.filter(|supply| *supply == Supply::Stock) else {
            return Ok(());
        };
        let time = self.machines[at].process.as_ref().map(|p| p.time(now));
        if let (Some(time), Some(store)) = (time, self.open_store(at)) {
            if let Some(previous) = store.tickets.count.take() {
                previous.end(&mut store.replica);
            }
            let count = Count::begin(&mut store.replica, time, wall, budget(supply));
            store.tickets.count = Some(count.map_err(|error| error.to_string())?);
        }
        self.tick(at)
    }

    /// Records whether the cluster can form two disjoint majorities, now that node `at` has removed
    /// a member. A budget gives no guarantees in that case.
    ///
    /// This happens when `at` has removed so many members that a majority of its member list need
    /// not overlap with a majority of an unreachable node's list. One removal is never enough.
    pub(super) fn record_removal(&mut self, at: usize) {
        let listed = |of: usize, is_member: bool| -> BTreeSet<usize> {
            let process = self.machines[of].process.iter();
            let members = process.flat_map(|process| process.membership.members());
            let members = members.filter(|member| member.state.is_member() == is_member);
            members
                .filter_map(|member| self.number(&member.node))
                .collect()
        };
        let own = listed(at, true);
        let removed = self.removed.keys().map(|(node, _)| *node);
        let all: BTreeSet<usize> = removed.chain(own.iter().copied()).collect();
        // Each other node still regards a removed node as a member until it hears of the removal.
        let members = |of: usize| &(&all | &listed(of, true)) - &listed(of, false);
        let majority = |members: &BTreeSet<usize>| members.len() / 2 + 1;
        let is_away = |other: &usize| !self.machines[*other].is_awake() || !self.reach(at, *other);
        let mut others = all.iter().copied().filter(is_away).map(members);
        let has_two_majorities =
            others.any(|other| majority(&own) + majority(&other) <= own.union(&other).count());
        self.tally.two_majorities |= u64::from(has_two_majorities);
    }

    /// Advances the sale on node `at`: finishes any recount of the unsold tickets, requests tickets
    /// from the budget, and sells them to the waiting buyers.
    pub(super) fn sell(&mut self, at: usize, time: Time) -> Result<(), String> {
        let wall = self.wall(at);
        let Some(supply) = self.setting.tickets.filter(|_| self.sales.is_on) else {
            return Ok(());
        };
        let sold_before = self.sales.sold.get(&0).copied().unwrap_or(0);
        let Some(store) = self.open_store(at) else {
            return Ok(());
        };
        let (replica, sale) = (&mut store.replica, &mut store.tickets);
        let refused = |error: UpdateError| format!("a sale was rejected: {error}");
        if let Some(count) = sale.count.take_if(|count| count.is_known(replica)) {
            let left = TICKETS.saturating_sub(sold_before);
            match count.fill(replica, time, wall, left) {
                Ok(()) | Err(CountError::Overtaken | CountError::Repaired) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        sale.hand.poll(replica, time, wall).map_err(refused)?;
        let mut sold = 0;
        while sale.buyers > 0 {
            if sale.hand.spend(replica, time, 1) {
                (sale.buyers, sold, sale.claim) = (sale.buyers - 1, sold + 1, None);
                continue;
            }
            let (ended, how) = sale.hand.ended();
            if sale.claim.is_some_and(|claim| ended < claim) {
                break;
            }
            if sale.claim.is_some() && how != Some(ClaimOutcome::Void) {
                // The buyers are turned away: either no tickets are left or no majority responded.
                (sale.buyers, sale.claim) = (0, None);
                break;
            }
            let has_started = sale.hand.claim(replica, time, wall, 1);
            if !has_started.map_err(refused)? {
                (sale.buyers, sale.claim) = (0, None);
            } else if sale.hand.units(replica, time) == 0 {
                sale.claim = sale.claim.or(Some(ended + 1));
                break;
            }
        }
        // Skip the check if nothing was sold and no request for more tickets has finished, because
        // the ticket counts cannot have grown.
        let (ended, _) = sale.hand.ended();
        if sold == 0 && std::mem::replace(&mut sale.ended, ended) == ended {
            return Ok(());
        }
        if let Some(window) = window(replica, time, supply) {
            *self.sales.sold.entry(window).or_default() += sold;
        }
        self.check_sales(supply)
    }

    /// Checks that the tickets sold, plus those that nodes have leased (reserved for selling
    /// locally), do not exceed the supply.
    fn check_sales(&self, supply: Supply) -> Result<(), String> {
        let mut sold = self.sales.sold.clone();
        let awake = self.machines.iter().filter(|machine| machine.is_awake());
        for process in awake.filter_map(|machine| machine.process.as_ref()) {
            let Some(Store {
                replica, tickets, ..
            }) = &process.store
            else {
                continue;
            };
            let time = process.time(self.now);
            let in_hand = tickets.hand.units(replica, time);
            if let Some(window) = window(replica, time, supply).filter(|_| in_hand > 0) {
                *sold.entry(window).or_default() += in_hand;
            }
        }
        match sold.values().max() {
            Some(sold) if *sold > TICKETS && self.tally.two_majorities == 0 => {
                Err(format!("{sold} of {TICKETS} tickets are sold or leased"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that all remaining tickets of a fixed supply, or all tickets of one time window, can
    /// be sold.
    pub(super) fn sell_out(&mut self) -> Result<(), String> {
        if !self.sales.is_on || self.tally.two_majorities > 0 {
            return Ok(());
        }
        let until = self.now + SELL_OUT_TIMEOUT;
        let (mut sold, mut failed) = (0, 0);
        while self.now < until && failed < TRIES {
            let window = self.start_selling()?;
            for _ in 0..ROUNDS {
                for at in 0..self.machines.len() {
                    self.buy(at, 3)?;
                }
                self.pass(ROUND)?;
                sold = self.sales.sold.get(&window).copied().unwrap_or(0);
                if sold == TICKETS {
                    return Ok(());
                }
            }
            // The attempt does not count if buying was impossible, because a removed node may still
            // return or a majority lost its state.
            failed += usize::from(self.is_selling(0));
        }
        Err(format!("only {sold} of {TICKETS} tickets could be sold"))
    }

    /// Returns true if node `at` knows how many tickets are left.
    fn is_selling(&self, at: usize) -> bool {
        let (process, supply) = (self.machines[at].process.as_ref(), self.setting.tickets);
        let left = process.zip(supply).and_then(|(process, supply)| {
            let replica = &process.store.as_ref()?.replica;
            strict(supply).left(replica, process.time(self.now))
        });
        left.is_some()
    }

    /// Replenishes the budget, by recounting the unsold tickets of a fixed supply or by waiting for
    /// the next time window. Returns the window's number, which is 0 for a fixed supply.
    fn start_selling(&mut self) -> Result<u64, String> {
        if self.setting.tickets != Some(Supply::Stock) {
            let rest = WINDOW - self.wall(0) % WINDOW;
            // Wait one extra round, because the next time window starts slightly later on some
            // clocks.
            self.pass(Duration::from_millis(rest) + ROUND)?;
            return Ok(self.wall(0) / WINDOW);
        }
        self.count_tickets(0)?;
        let until = self.now + COUNT_TIMEOUT;
        let is_counting = |world: &mut Self| {
            let store = world.open_store(0);
            store.is_some_and(|store| store.tickets.count.is_some())
        };
        while self.now < until && is_counting(self) {
            self.pass(ROUND)?;
        }
        Ok(0)
    }
}
