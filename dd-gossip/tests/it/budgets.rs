//! Budgets are never overspent, and no units become unspendable.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::{MaxRegister, PnCounter};
use dd_gossip::{
    Budget, ClaimOutcome, Count, CountError, Lease, Member, MemberState, Replica, Supply,
    UpdateError,
};

use crate::support::net::Net;
use crate::support::{WALL, incarnation, node, restarted};

const NAMES: [&str; 3] = ["a", "b", "c"];
const STEP: Duration = Duration::from_millis(5);

fn tickets() -> Budget {
    Budget {
        key: b"tickets".to_vec(),
        supply: Supply::Stock,
    }
}

/// A cluster whose nodes sell units from a shared budget.
struct Shop {
    net: Net,
    leases: BTreeMap<&'static str, Lease>,
}

impl Shop {
    fn new(budget: &Budget) -> Self {
        let mut net = Net::mesh(&NAMES);
        for name in NAMES {
            let now = net.now;
            net[name].set_wall(now, WALL);
        }
        net.run(Duration::from_secs(20));
        let leases = NAMES.map(|name| (name, Lease::new(budget.clone())));
        Self {
            net,
            leases: leases.into(),
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.net.now + span;
        while self.net.now < end {
            for (name, lease) in &mut self.leases {
                let now = self.net.now;
                lease
                    .poll(&mut self.net[*name], now, WALL)
                    .expect("write succeeds");
            }
            self.net.run(STEP);
        }
    }

    fn begin_count(&mut self, name: &str) -> Count {
        let now = self.net.now;
        Count::begin(&mut self.net[name], now, WALL, tickets()).expect("count succeeds")
    }

    fn count(&mut self, name: &str, units: u64) {
        let count = self.begin_count(name);
        self.run(Duration::from_secs(1));
        assert!(count.is_known(&self.net[name]));
        let now = self.net.now;
        let done = count.fill(&mut self.net[name], now, WALL, units);
        assert_eq!(done, Ok(()));
        self.run(Duration::from_secs(1));
    }

    /// Buys up to `units` units one at a time, as a single caller. Returns the number bought.
    fn buy(&mut self, name: &'static str, units: u64) -> u64 {
        (0..units).take_while(|_| self.buy_one(name)).count() as u64
    }

    fn buy_one(&mut self, name: &'static str) -> bool {
        for _ in 0..100 {
            let now = self.net.now;
            let lease = self.leases.get_mut(name).expect("node exists");
            let replica = &mut self.net[name];
            if lease.spend(replica, now, 1) {
                return true;
            }
            let (before, _) = lease.ended();
            if !lease.claim(replica, now, WALL, 1).expect("write succeeds") {
                return false;
            }
            let ended = |shop: &Self| shop.leases[name].ended();
            while ended(self).0 == before {
                self.run(STEP);
            }
            if matches!(
                ended(self).1,
                Some(ClaimOutcome::Short | ClaimOutcome::CutOff)
            ) {
                return false;
            }
        }
        panic!("the claim never finished");
    }
}

#[test]
fn three_nodes_sell_every_ticket_once() {
    let mut shop = Shop::new(&tickets());
    assert_eq!(shop.buy("a", 1), 0, "the stock has not been counted yet");
    shop.count("b", 100);
    let mut sold = 0;
    for _ in 0..20 {
        for name in NAMES {
            sold += shop.buy(name, 7);
        }
    }
    assert_eq!(sold, 100);
}

#[test]
fn partitioned_node_sells_only_its_lease() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 100);
    assert_eq!(shop.buy("c", 10), 10);
    shop.net.disconnect("a", "c");
    shop.net.disconnect("b", "c");
    let alone = shop.buy("c", 100);
    assert!(alone < 50, "{alone}");
    let rest = shop.buy("a", 100);
    shop.net.connect_all();
    shop.run(Duration::from_secs(20));
    let last = shop.buy("b", 100);
    assert_eq!(10 + alone + rest + last, 100);
}

#[test]
fn a_count_voids_the_leases_of_other_nodes() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 100);
    assert_eq!(shop.buy("c", 10), 10);
    let count = shop.begin_count("b");
    shop.run(Duration::from_secs(1));
    assert!(NAMES.iter().all(|name| !shop.buy_one(name)));
    let other = shop.begin_count("c");
    shop.run(Duration::from_secs(1));
    let (now, net) = (shop.net.now, &mut shop.net);
    let done = count.fill(&mut net["b"], now, WALL, 90);
    assert_eq!(done, Err(CountError::Overtaken));
    assert_eq!(other.fill(&mut net["c"], now, WALL, 90), Ok(()));
    shop.run(Duration::from_secs(1));
    assert_eq!(shop.buy("a", 100), 90);
}

#[test]
fn only_one_of_two_indirectly_connected_nodes_gets_the_last_ticket() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 1);
    shop.net.pause_link("a", "b");
    shop.net.pause_link("b", "a");
    let now = shop.net.now;
    for name in ["a", "b"] {
        let lease = shop.leases.get_mut(name).expect("node exists");
        let claimed = lease.claim(&mut shop.net[name], now, WALL, 1);
        assert_eq!(claimed, Ok(true));
    }
    shop.run(Duration::from_millis(40));
    let sold = ["a", "b"].map(|name| {
        let now = shop.net.now;
        let lease = shop.leases.get_mut(name).expect("node exists");
        u64::from(lease.spend(&shop.net[name], now, 1))
    });
    assert!(sold[0] + sold[1] <= 1, "{sold:?}");
}

#[test]
fn units_that_others_need_are_given_back() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    assert_eq!(shop.buy("a", 13), 13);
    let now = shop.net.now;
    assert!(shop.leases["a"].units(&shop.net["a"], now) > 0);
    assert_eq!(shop.buy("b", 60), 47);
}

#[test]
fn low_leases_are_not_topped_up_while_idle() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    for name in NAMES {
        assert_eq!(shop.buy(name, 15), 15);
    }
    shop.run(Duration::from_secs(3));
    let before = shop.net["a"].context().clone();
    shop.run(Duration::from_secs(5));
    assert_eq!(*shop.net["a"].context(), before);
}

#[test]
fn reset_replica_loses_its_lease() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    assert_eq!(shop.buy("a", 13), 13);
    let now = shop.net.now;
    let former = shop.net.take("a");
    assert!(shop.leases["a"].units(&former, now) > 0);
    shop.net.put(former.reset(incarnation("a", 2), 9, now));
    shop.net.connect_all();
    shop.net.run(Duration::from_secs(1));
    let now = shop.net.now;
    assert_eq!(shop.leases["a"].units(&shop.net["a"], now), 0);
}

#[test]
fn stock_needs_a_recount_after_a_majority_loses_its_state() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    let left = |shop: &Shop| tickets().left(&shop.net["a"], shop.net.now);
    assert_eq!(left(&shop), Some(60));
    for name in ["b", "c"] {
        shop.net.take(name);
    }
    for name in ["b", "c"] {
        let now = shop.net.now;
        shop.net.put(Replica::new(restarted(name, 2, &NAMES), now));
    }
    shop.net.connect_all();
    shop.net.run(Duration::from_secs(60));
    assert_eq!(left(&shop), None);
}

#[test]
fn count_waits_for_partitioned_and_removed_members() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    shop.net.disconnect("a", "c");
    shop.net.disconnect("b", "c");
    let count = shop.begin_count("a");
    shop.run(Duration::from_secs(5));
    assert!(!count.is_known(&shop.net["a"]), "c may sell");
    let now = shop.net.now;
    for name in ["a", "b"] {
        let states = [MemberState::Up, MemberState::Up, MemberState::Removed];
        let members = NAMES.into_iter().zip(states);
        let members = members.map(|(of, state)| {
            let mut member = Member::new(node(of), String::new(), 1, state);
            member.may_return = state == MemberState::Removed;
            member
        });
        shop.net[name].set_members(now, &members.collect::<Vec<_>>());
    }
    shop.run(Duration::from_secs(5));
    assert!(!count.is_known(&shop.net["a"]), "c may still sell");
}

#[test]
fn partitioned_node_keeps_its_lease_when_a_claim_fails() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    assert_eq!(shop.buy("a", 13), 13);
    shop.net.disconnect("a", "b");
    shop.net.disconnect("a", "c");
    let now = shop.net.now;
    let lease = shop.leases.get_mut("a").expect("node exists");
    let before = lease.units(&shop.net["a"], now);
    let claimed = lease.claim(&mut shop.net["a"], now, WALL, before + 1);
    assert_eq!(claimed, Ok(true));
    shop.run(Duration::from_secs(4));
    let (lease, now) = (&shop.leases["a"], shop.net.now);
    assert_eq!(lease.ended().1, Some(ClaimOutcome::CutOff));
    assert!(before > 0);
    assert_eq!(lease.units(&shop.net["a"], now), before);
}

impl Shop {
    /// Claims `units` on `name` and waits for the outcome.
    fn order(&mut self, name: &'static str, units: u64) -> bool {
        let now = self.net.now;
        let lease = self.leases.get_mut(name).expect("node exists");
        let claimed = lease.claim(&mut self.net[name], now, WALL, units);
        claimed.expect("write succeeds");
        while self.leases[name].is_claiming() {
            self.run(STEP);
        }
        let now = self.net.now;
        let lease = self.leases.get_mut(name).expect("node exists");
        lease.spend(&self.net[name], now, units)
    }

    fn left(&self, name: &str) -> Option<u64> {
        tickets().left(&self.net[name], self.net.now)
    }
}

#[test]
fn order_that_cannot_fit_writes_nothing() {
    let mut shop = Shop::new(&tickets());
    shop.count("a", 60);
    assert_eq!(shop.buy("b", 13), 13);
    shop.run(Duration::from_secs(2));
    let before = shop.net["a"].context().clone();
    assert!(!shop.order("a", 48));
    assert_eq!(*shop.net["a"].context(), before);
    // An order for the 47 remaining units succeeds, although it needs the units that b has leased.
    assert!(shop.left("a") < Some(47));
    assert!(shop.order("a", 47));
}

#[test]
fn counts_that_did_not_see_each_other_leave_the_stock_uncounted() {
    let mut shop = Shop::new(&tickets());
    shop.count("c", 500);
    shop.count("c", 500);
    // a and b restart empty, and form a cluster of their own.
    for name in ["a", "b"] {
        shop.net.take(name);
    }
    for name in ["a", "b"] {
        let now = shop.net.now;
        shop.net
            .put(Replica::new(restarted(name, 2, &["a", "b"]), now));
    }
    shop.net.connect("a", "b");
    shop.run(Duration::from_secs(5));
    shop.count("a", 500);
    assert!(shop.order("a", 400));

    let members = NAMES.map(|of| Member::new(node(of), String::new(), 1, MemberState::Up));
    for name in ["a", "b"] {
        let now = shop.net.now;
        shop.net[name].set_members(now, &members);
        shop.net.connect(name, "c");
    }
    shop.run(Duration::from_secs(20));
    assert_eq!(NAMES.map(|name| shop.left(name)), [None; 3]);
    shop.count("b", 100);
    assert_eq!(shop.buy("c", 500), 100);
}

#[test]
fn concurrent_creates_merge_into_one_stock() {
    let mut shop = Shop::new(&tickets());
    let now = shop.net.now;
    for name in NAMES {
        let created = tickets().create(&mut shop.net[name], now, WALL, 30);
        assert_eq!(created, Ok(true));
    }
    shop.run(Duration::from_secs(1));
    assert_eq!(NAMES.map(|name| shop.left(name)), [Some(30); 3]);
    assert_eq!(NAMES.map(|name| shop.buy(name, 20)), [20, 10, 0]);
}

/// A budget client that behaves like the first release: it neither records the units that it holds
/// nor returns them on request. The key names and value types are hard-coded, because they must
/// never change.
struct FirstReleaseSeller(&'static str);

impl FirstReleaseSeller {
    fn counter(&self, shop: &Shop) -> Vec<u8> {
        let register = shop.net[self.0].view::<MaxRegister<(u64, u64, [u8; 16], bool)>>(b"tickets");
        let (gaps, count, replica, is_open) = register.get().expect("the stock exists");
        assert!(is_open);
        format!("tickets#{gaps}.{count}.{:x}", u128::from_be_bytes(replica)).into_bytes()
    }

    fn add(&self, shop: &mut Shop, units: i64) {
        let (counter, now) = (self.counter(shop), shop.net.now);
        let added =
            shop.net[self.0].update::<PnCounter, _, UpdateError>(now, WALL, &counter, |it| {
                it.add(units);
                Ok(())
            });
        added.expect("write succeeds");
    }

    /// Subtracts `units` from the budget, waits for the other nodes, and gives back any amount by
    /// which the budget is overdrawn. Returns the number of units bought.
    fn buy(&self, shop: &mut Shop, units: i64) -> u64 {
        self.add(shop, -units);
        shop.run(Duration::from_millis(500));
        let left = shop.net[self.0]
            .view::<PnCounter>(&self.counter(shop))
            .value();
        let granted = (left as i64 + units).clamp(0, units);
        self.add(shop, units - granted);
        granted as u64
    }
}

#[test]
fn nodes_of_the_first_release_sell_from_the_same_stock() {
    for is_created in [true, false] {
        let mut shop = Shop::new(&tickets());
        if is_created {
            let now = shop.net.now;
            let created = tickets().create(&mut shop.net["a"], now, WALL, 100);
            assert_eq!(created, Ok(true));
            shop.run(Duration::from_secs(1));
        } else {
            shop.count("a", 100);
        }
        let old = FirstReleaseSeller("c");
        let mut sold = 0;
        for _ in 0..8 {
            sold += shop.buy("a", 7) + old.buy(&mut shop, 5) + shop.buy("b", 3);
        }
        assert_eq!(sold, 100);
    }
}

mod slow {
    use super::*;

    #[test]
    fn each_window_replenishes_the_limit() {
        let calls = Budget {
            key: b"calls/ann".to_vec(),
            supply: Supply::Every {
                millis: 60_000,
                limit: 30,
                forgives: false,
            },
        };
        let mut shop = Shop::new(&calls);
        for _ in 0..3 {
            let sold: u64 = NAMES.map(|name| shop.buy(name, 12)).iter().sum();
            assert_eq!(sold, 30);
            shop.run(Duration::from_secs(60));
        }
        shop.run(Duration::from_secs(180));
        assert!(shop.net["a"].keys(b"calls", None, 9).is_empty());
    }
}
