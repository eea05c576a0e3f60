//! What restarts the timer of an idle key, and what changing an idle timeout costs.

use std::time::Duration;

use crdt_core::{OrSet, PnCounter};
use dd_gossip::{Event, Replica};

use crate::support::net::Net;
use crate::support::{WALL, insert};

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
        .unwrap();
}

fn count(net: &Net, name: &str, prefix: &str) -> usize {
    net[name].keys(prefix.as_bytes(), None, usize::MAX).len()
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
        // The old timeout is over, but the node has not acted on that yet.
        net.now = net.now + Duration::from_secs(20);
        set_timeout(&mut net, prefix, timeout);
        run(&mut net, 70);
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
