//! How nodes find out whether all members support the packed format of HyperLogLogs.

use dd_gossip::{FeatureSupport, Replica, UpdateError};

use crate::support::net::Net;
use crate::support::{incarnation, restarted};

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
