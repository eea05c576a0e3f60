//! Automatic removal in a cluster that has more members than its configured size.

use std::time::Duration;

use dd_gossip::{MemberState, SwimTiming};
use dd_testkit::members::Members;

#[test]
fn a_member_of_an_oversized_cluster_is_not_removed_when_it_fails() {
    let mut members = Members::new(5, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    (0..5).for_each(|at| members.start(at, at == 0));
    (0..5).for_each(|a| (0..a).for_each(|b| members.connect(a, b)));
    members.pass(Duration::from_secs(30));
    for failed in [4, 3] {
        members.kill(failed);
        members.pass(Duration::from_secs(300));
        assert_eq!(members.state(0, failed), Some(MemberState::Down));
    }
}
