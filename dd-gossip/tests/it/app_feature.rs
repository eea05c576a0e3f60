//! How nodes find out whether all members support the packed format of HyperLogLogs, and know the
//! term of the primary.

use dd_gossip::{FeatureSupport, Replica, Time, UpdateError};

use crate::support::craft::{self, ScriptedPeer};
use crate::support::net::Net;
use crate::support::{config, incarnation, node, restarted};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts the `n`-th process of the node `name`, without connecting it.
fn start(net: &mut Net, name: &str, n: u64, is_upgraded: bool) {
    let mut replica = Replica::new(restarted(name, n, &NAMES), net.now);
    if is_upgraded {
        replica.advertise_app_feature();
    }
    net.put(replica);
}

fn connect_c(net: &mut Net) {
    net.connect("a", "c");
    net.connect("b", "c");
    net.run_millis(100);
}

fn support_on_a(net: &mut Net) -> FeatureSupport {
    let now = net.now;
    let support = net["a"].update_keys(now, 1, |tx| Ok::<_, UpdateError>(tx.app_feature_support()));
    support.expect("a read-only update succeeds")
}

#[test]
fn the_app_feature_needs_the_support_of_every_member() {
    let mut net = Net::default();
    for name in NAMES {
        start(&mut net, name, 1, name != "c");
    }
    net.connect("a", "b");
    net.settle();
    assert_eq!(support_on_a(&mut net), FeatureSupport::Unknown);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Unsupported);

    start(&mut net, "c", 2, true);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Unsupported);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Supported);

    let reset = net["c"].reset(incarnation("c", 3), 3, net.now);
    net.put(reset);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Supported, "down");
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Supported, "reset");

    start(&mut net, "c", 4, false);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), FeatureSupport::Unsupported);
}

#[test]
fn a_member_is_outdated_until_it_runs_a_version_that_knows_the_term() {
    let mut net = Net::default();
    for name in NAMES {
        start(&mut net, name, 1, name != "c");
    }
    let outdated = |net: &Net| net["a"].term(net.now).outdated;
    net.connect("a", "b");
    net.settle();
    assert_eq!(outdated(&net), None, "c has not counted in any quorum");
    connect_c(&mut net);
    assert_eq!(outdated(&net), Some(node("c")));
    start(&mut net, "c", 2, true);
    assert_eq!(outdated(&net), Some(node("c")), "c is down");
    connect_c(&mut net);
    assert_eq!(outdated(&net), None);
}

#[test]
fn a_member_with_the_features_of_0_1_1_is_outdated() {
    let own = config("a", &["b"]);
    let nonce = own.nonce;
    let mut a = Replica::new(own, Time::ZERO);
    let b = ScriptedPeer::connect("b", &mut a, nonce);
    // Bits 0, 1, 4, 5 and 13, as a varint.
    let features = b.bound(craft::FEATURES, &[0xb3, 0x40]);
    assert_eq!(b.send(&mut a, &features), Ok(()));
    assert_eq!(a.term(Time::ZERO).outdated, Some(node("b")));
}
