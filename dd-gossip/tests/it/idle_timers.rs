//! What restarts the timer of an idle key, and what changing an idle timeout costs.

use std::time::Duration;

use crdt_core::{OrSet, PnCounter};
use dd_gossip::{Event, Member, MemberState, Replica, Time};

use crate::support::net::Net;
use crate::support::{WALL, insert, node};

const NAMES: [&str; 3] = ["a", "b", "c"];
const CART: &str = "cart/ann";
/// More keys than a change of an idle timeout visits in two steps.
const MANY: usize = 2500;

fn run(net: &mut Net, seconds: u64) {
    net.run(Duration::from_secs(seconds));
}

fn set_timeout(net: &mut Net, prefix: &str, seconds: Option<u64>) {
    let (now, timeout) = (net.now, seconds.map(Duration::from_secs));
    net["a"]
        .expire_idle(now, WALL, prefix.as_bytes(), timeout)
        .expect("the timeout is valid");
}

fn count(net: &Net, name: &str, prefix: &str) -> usize {
    net[name].keys(prefix.as_bytes(), None, usize::MAX).len()
}

fn remove(net: &mut Net, name: &str, key: &str, element: &str) {
    net.write::<OrSet<String>>(name, key, |set| assert!(set.remove(element)));
}

/// Takes the events of `replica`, and returns whether any of them reports a changed key.
fn take_changes(replica: &mut Replica) -> bool {
    let events = std::iter::from_fn(|| replica.poll_event());
    events.filter(|it| matches!(it, Event::Changed(_))).count() > 0
}

/// Returns three nodes with a cart that has been idle for 70 of its 80 s.
fn with_an_old_cart() -> Net {
    let mut net = Net::mesh(&NAMES);
    set_timeout(&mut net, "cart/", Some(80));
    insert(&mut net, "a", CART, "apple");
    run(&mut net, 70);
    net
}

fn assert_expires_after_a_whole_timeout(net: &mut Net) {
    run(net, 70);
    assert_eq!(NAMES.map(|name| count(net, name, CART)), [1; 3]);
    run(net, 30);
    assert_eq!(NAMES.map(|name| count(net, name, CART)), [0; 3]);
}

#[test]
fn a_removal_that_changes_nothing_restarts_the_idle_timer() {
    let mut net = with_an_old_cart();
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    insert(&mut net, "c", CART, "pear");
    remove(&mut net, "c", CART, "pear");
    take_changes(&mut net["a"]);
    net.connect_all();
    assert_eq!(net["a"].context(), net["c"].context());
    assert!(!take_changes(&mut net["a"]), "subscribers see nothing");
    assert_expires_after_a_whole_timeout(&mut net);
}

#[test]
fn a_pushed_removal_of_a_removed_element_restarts_the_idle_timer() {
    let mut net = Net::mesh(&["a", "b"]);
    set_timeout(&mut net, "cart/", Some(80));
    insert(&mut net, "a", CART, "apple");
    insert(&mut net, "b", CART, "pear");
    run(&mut net, 1);
    net.pause_link("a", "b");
    remove(&mut net, "a", CART, "pear");
    run(&mut net, 4);
    remove(&mut net, "b", CART, "pear");
    run(&mut net, 1);
    net.release("a", "b");
    run(&mut net, 78);
    assert_eq!(count(&net, "a", CART), 1);
    run(&mut net, 30);
    assert_eq!(count(&net, "a", CART), 0);
}

#[test]
fn a_removal_in_another_key_does_not_restart_the_idle_timer() {
    let mut net = with_an_old_cart();
    insert(&mut net, "c", "cart/bob", "pear");
    remove(&mut net, "c", "cart/bob", "pear");
    run(&mut net, 20);
    assert_eq!(NAMES.map(|name| count(&net, name, "cart/")), [0; 3]);
}

#[test]
fn a_reconciliation_restarts_all_idle_timers() {
    let mut net = with_an_old_cart();
    net.disconnect("a", "c");
    net.disconnect("b", "c");
    // Without peers, c collects the tombstone, so no event of this edit is left to send.
    let now = net.now;
    net["c"].set_members(now, &[]);
    insert(&mut net, "c", CART, "pear");
    remove(&mut net, "c", CART, "pear");
    while net["c"].status().records > 0 {
        run(&mut net, 1);
    }
    let members = NAMES.map(|name| Member::new(node(name), String::new(), 1, MemberState::Up));
    let now = net.now;
    net["c"].set_members(now, &members);
    take_changes(&mut net["a"]);
    net.connect_all();
    assert!(net["a"].counts().comparisons_received > 0);
    assert!(!take_changes(&mut net["a"]), "subscribers see nothing");
    assert_expires_after_a_whole_timeout(&mut net);
}

/// Returns a single node with [`MANY`] keys under `cart/vip/`.
fn with_many_keys() -> Net {
    let mut net = Net::of(&["a"]);
    for n in 0..MANY {
        net.write::<PnCounter>("a", &format!("cart/vip/{n}"), |it| it.add(1));
    }
    net
}

#[test]
fn idle_timers_are_started_and_stopped_in_batches() {
    let mut net = with_many_keys();
    let without = net["a"].data_bytes();
    set_timeout(&mut net, "cart/", Some(60));
    let first_batch = net["a"].data_bytes() - without;
    run(&mut net, 1);
    let all = net["a"].data_bytes() - without;
    assert!(first_batch < all / 2, "{first_batch} of {all} bytes");

    set_timeout(&mut net, "cart/", None);
    assert!(net["a"].data_bytes() > without + all / 2);
    run(&mut net, 100);
    assert!(net["a"].data_bytes() < without + all / 100);
    assert_eq!(count(&net, "a", "cart/"), MANY);
}

#[test]
fn only_an_added_or_removed_prefix_visits_its_keys() {
    let mut net = with_many_keys();
    let has_keys_to_visit = |net: &Net| net["a"].poll_timeout() == Time::ZERO;
    run(&mut net, 1);
    set_timeout(&mut net, "cart/", Some(60));
    assert!(has_keys_to_visit(&net));
    run(&mut net, 1);
    for (prefix, timeout) in [("other/", Some(60)), ("cart/", Some(90)), ("other/", None)] {
        set_timeout(&mut net, prefix, timeout);
        assert!(!has_keys_to_visit(&net), "{prefix} {timeout:?}");
    }
}

#[test]
fn no_key_expires_under_its_old_idle_timeout() {
    type Change = (&'static str, Option<u64>);
    let changes: [(&[Change], Change); 3] = [
        (&[("cart/", Some(10))], ("cart/", Some(100))),
        (&[("cart/", Some(10))], ("cart/vip/", Some(100))),
        (
            &[("cart/", Some(100)), ("cart/vip/", Some(10))],
            ("cart/vip/", None),
        ),
    ];
    let many = with_many_keys();
    for (before, (prefix, timeout)) in changes {
        let mut net = Net::of(&["a"]);
        net.put(many["a"].clone());
        for (prefix, timeout) in before {
            set_timeout(&mut net, prefix, *timeout);
        }
        run(&mut net, 1);
        // The keys that a scan visits last now have the oldest timers.
        let keys = net["a"].keys(b"cart/", None, MANY - 100);
        for key in keys.iter().map(|key| str::from_utf8(key).unwrap()) {
            net.write::<PnCounter>("a", key, |it| it.add(1));
        }
        // The old timeout is over, but the node has not acted on that yet.
        net.now = net.now + Duration::from_secs(20);
        set_timeout(&mut net, prefix, timeout);
        // On a busy node, time passes between the steps of the scan.
        for _ in 0..3 {
            net.now = net.now + Duration::from_secs(1);
            let now = net.now;
            net["a"].handle_timeout(now);
        }
        run(&mut net, 67);
        assert_eq!(count(&net, "a", "cart/"), MANY, "{prefix} {timeout:?}");
        run(&mut net, 20);
        assert_eq!(count(&net, "a", "cart/"), 0, "the timers kept running");
    }
}

#[test]
fn a_write_counts_while_a_removed_idle_timeout_still_has_timers() {
    let mut net = with_many_keys();
    set_timeout(&mut net, "cart/", Some(60));
    run(&mut net, 50);
    set_timeout(&mut net, "cart/", None);
    net.write::<PnCounter>("a", "cart/vip/999", |it| it.add(1));
    set_timeout(&mut net, "cart/", Some(60));
    run(&mut net, 50);
    assert_eq!(count(&net, "a", "cart/vip/999"), 1);
    run(&mut net, 20);
    assert_eq!(count(&net, "a", "cart/"), 0);
}
