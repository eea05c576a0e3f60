//! Node profiles: facts that each node publishes to all others.

use std::time::Duration;

use dd_gossip::{Member, MemberState, Replica};

use crate::support::net::Net;
use crate::support::node;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn told(replica: &Replica) -> Vec<(String, u32)> {
    let all = replica.profiles::<u32>();
    all.map(|(node, profile)| (node.to_string(), profile))
        .collect()
}

#[test]
fn profiles_replicate_and_one_node_prunes_those_of_non_members() {
    let mut net = Net::mesh(&NAMES);
    let now = net.now;
    for (name, profile) in NAMES.iter().zip(1_u32..) {
        net[*name].set_profile(now, 7, &profile).unwrap();
    }
    net[NAMES[0]].set_profile(now, 7, &9_u32).unwrap();
    net.settle();
    let all = [("a", 9), ("b", 2), ("c", 3)].map(|(name, profile)| (name.to_owned(), profile));
    for name in NAMES {
        assert_eq!(told(&net[name]), all);
        assert_eq!(net[name].status().keys, 0, "internal keys are hidden");
        assert!(net[name].keys(b"", None, 9).is_empty());
    }

    net.disconnect("a", "c");
    net.disconnect("b", "c");
    let states = [MemberState::Up, MemberState::Up, MemberState::Removed];
    let member = |(name, state)| Member::new(node(name), String::new(), 1, state);
    let members: Vec<Member> = NAMES.into_iter().zip(states).map(member).collect();
    for name in ["b", "a"] {
        net[name].set_members(now, &members);
        net[name].forget_profiles::<u32>(now).unwrap();
        let left = if name == "b" { 3 } else { 2 };
        assert_eq!(
            told(&net[name]).len(),
            left,
            "only the first node by name prunes profiles"
        );
    }
    net.run(Duration::from_secs(1));
    assert_eq!(told(&net["b"]), all[..2]);
}
