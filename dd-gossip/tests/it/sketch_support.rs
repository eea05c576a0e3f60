//! How nodes find out whether all members support the packed format of HyperLogLogs.

use dd_gossip::{Replica, SketchSupport, UpdateError};

use crate::support::net::Net;
use crate::support::{incarnation, restarted};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts the `n`-th process of the node `name`, without connecting it.
fn start(net: &mut Net, name: &str, n: u64, is_upgraded: bool) {
    let mut replica = Replica::new(restarted(name, n, &NAMES), net.now);
    if is_upgraded {
        replica.advertise_packed_sketches();
    }
    net.put(replica);
}

fn connect_c(net: &mut Net) {
    net.connect("a", "c");
    net.connect("b", "c");
    net.run_millis(100);
}

fn support_on_a(net: &mut Net) -> SketchSupport {
    let now = net.now;
    let support = net["a"].update_keys(now, 1, |tx| Ok::<_, UpdateError>(tx.sketch_support()));
    support.expect("a read-only update succeeds")
}

#[test]
fn packed_sketches_need_the_support_of_every_member() {
    let mut net = Net::default();
    for name in NAMES {
        start(&mut net, name, 1, name != "c");
    }
    net.connect("a", "b");
    net.settle();
    assert_eq!(support_on_a(&mut net), SketchSupport::Unknown);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), SketchSupport::Unsupported);

    start(&mut net, "c", 2, true);
    assert_eq!(support_on_a(&mut net), SketchSupport::Unsupported);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), SketchSupport::Supported);

    let reset = net["c"].reset(incarnation("c", 3), 3, net.now);
    net.put(reset);
    assert_eq!(support_on_a(&mut net), SketchSupport::Supported, "down");
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), SketchSupport::Supported, "reset");

    start(&mut net, "c", 4, false);
    connect_c(&mut net);
    assert_eq!(support_on_a(&mut net), SketchSupport::Unsupported);
}
