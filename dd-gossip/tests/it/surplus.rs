//! Automatic removal in a cluster that has more members than its configured size.

use std::time::Duration;

use dd_gossip::{MemberState, Swim, SwimTiming};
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

type Configure = fn(Swim) -> Swim;

/// Runs a fourth node beside three `old` ones, once with each of the `new` settings. Returns how
/// many seconds it is then down before it is removed, if it is.
fn seconds_until_removed(old: Configure, new: &[Configure]) -> Option<u64> {
    let mut members = Members::new(4, SwimTiming::default(), 1);
    members.of_nodes = Some(3);
    members.configure = old;
    (0..3).for_each(|at| members.start(at, at == 0));
    for configure in new {
        members.configure = *configure;
        members.start(3, false);
        (0..4).for_each(|a| (0..a).for_each(|b| members.connect(a, b)));
        members.pass(Duration::from_secs(70));
        members.kill(3);
    }
    members.changes.clear();
    members.pass(Duration::from_secs(300));
    let first = |state| Some(members.changes.iter().find(|change| change.3 == state)?.0);
    Some(
        first(MemberState::Removed)?
            .since(first(MemberState::Down)?)
            .as_secs(),
    )
}

#[test]
fn only_a_member_that_says_it_is_disposable_loses_its_exemption() {
    let plain: Configure = |swim| swim;
    let patient: Configure = |swim| swim.idle_timeout(Duration::from_secs(40));
    assert_eq!(seconds_until_removed(plain, &[Swim::disposable]), Some(15));
    assert_eq!(
        seconds_until_removed(patient, &[Swim::disposable]),
        Some(60)
    );
    assert_eq!(seconds_until_removed(Swim::disposable, &[plain]), None);
    assert_eq!(
        seconds_until_removed(plain, &[Swim::disposable, plain]),
        None
    );
}
