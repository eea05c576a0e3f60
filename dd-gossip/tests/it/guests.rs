//! Nodes that are connected but not members, and can pass events on to an absent member.

use dd_gossip::Replica;

use crate::memory_pressure::{DAY, SECOND, cluster, isolate, run, set, set_clock, stores};
use crate::support::restarted;

#[test]
fn a_key_that_a_guest_has_passed_on_to_an_absent_member_keeps_its_extension() {
    for stays_connected in [false, true] {
        let mut net = cluster(&["a", "b"]);
        isolate(&mut net, "b");
        for key in ["first", "unseen"] {
            set(&mut net, "a", key, 1, Some(SECOND));
            net.run_millis(30 * SECOND);
        }
        assert!(!stores(&net, "a", "unseen"));

        net.put(Replica::new(restarted("x", 1, &["a", "b"]), net.now));
        set_clock(&mut net, "x", 0);
        net.connect("a", "x");
        set(&mut net, "a", "session", 1, Some(20 * SECOND));
        net.run_millis(3 * SECOND);
        match stays_connected {
            true => net.pause_link("x", "a"),
            false => net.disconnect("a", "x"),
        }
        net.connect("b", "x");
        net.run_millis(5 * SECOND);
        assert!(stores(&net, "b", "session"));
        run(&mut net, "b", |tx, wall| {
            tx.expire_at(b"session", Some(wall + DAY));
        });
        net.run_millis(40 * SECOND);

        net.take("x");
        net.connect_all();
        net.converge();
        assert!(stores(&net, "a", "session"), "{stays_connected}");
    }
}
