//! Members that have run out of memory.

use std::time::Duration;

use dd_gossip::Replica;

use crate::support::net::Net;
use crate::support::restarted;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn out(net: &Net, name: &str) -> Vec<String> {
    net[name].out_of_memory().map(ToString::to_string).collect()
}

#[test]
fn out_of_memory_flag_replicates_until_recovery_or_exit() {
    let mut net = Net::mesh(&NAMES);
    let tell = |net: &mut Net, name: &str, is_out| {
        let now = net.now;
        net[name].tell_out_of_memory(now, is_out).unwrap();
        net.run(Duration::from_secs(1));
    };
    for name in ["a", "b", "a"] {
        tell(&mut net, name, true);
    }
    for name in NAMES {
        let mut known = out(&net, name);
        known.sort();
        assert_eq!(known, ["a", "b"], "{name}");
        assert_eq!(net[name].status().keys, 0, "internal keys are hidden");
    }
    let events = |net: &mut Net| net["c"].status().context.len();
    let before = events(&mut net);
    tell(&mut net, "a", true);
    assert_eq!(events(&mut net), before, "they know that already");
    tell(&mut net, "a", false);
    assert_eq!(out(&net, "c"), ["b"]);

    // Restarting b clears its out-of-memory state.
    net.disconnect("b", "a");
    net.disconnect("b", "c");
    assert!(out(&net, "c").is_empty());
    net.put(Replica::new(restarted("b", 2, &NAMES), net.now));
    net.connect_all();
    for name in NAMES {
        assert!(out(&net, name).is_empty(), "{name}");
    }
}
