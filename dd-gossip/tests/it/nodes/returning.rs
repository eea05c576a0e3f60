//! A member that was removed loads the data again before it counts.

use dd_gossip::{Membership, Stage};

use super::cluster::Cluster;
use super::{MINUTE, SECOND, each};

/// Returns a cluster that has removed `away`, and then written the key `new`. Those nodes are cut
/// off, and the first has written the key `unsent`.
fn after_removing(away: &str) -> Cluster {
    let mut cluster = Cluster::new("a b c").running(&format!("abc{away}"));
    cluster.cut("abc", away);
    cluster.write(&away[..1], "unsent").unwrap();
    cluster.remove("a", away);
    cluster.run(10 * SECOND);
    assert!(cluster.write_to_majority("a", "new"));
    cluster
}

#[track_caller]
fn assert_reunited(cluster: &mut Cluster, all: &str) {
    cluster.heal();
    cluster.run(15 * SECOND);
    for name in each(all) {
        assert_eq!(cluster.members(name), all, "at {name}");
    }
    assert_eq!(cluster.those(|it| it.replica.votes()), all);
    assert_eq!(
        [cluster.holders("new"), cluster.holders("unsent")],
        [all; 2]
    );
}

#[test]
fn a_removed_member_keeps_serving_but_only_counts_once_it_has_loaded() {
    let mut cluster = after_removing("d");
    cluster.heal();
    cluster.stall("abc", "d");
    cluster.run(MINUTE);
    assert_eq!(cluster.state("d").stage, Stage::Loading);
    each("abc").for_each(|name| assert_eq!(cluster.members(name), "abc"));
    assert_eq!(cluster.ready(), "abcd");
    assert_eq!(cluster.write("d", "meanwhile"), Ok(()));

    assert_reunited(&mut cluster, "abcd");
    assert_eq!(cluster.holders("meanwhile"), "abcd");
}

#[test]
fn removed_members_that_die_while_they_load_do_not_take_the_majority() {
    let mut cluster = after_removing("def");
    cluster.start("def");
    // They meet each other first, and exchange their new generations.
    cluster.run(2 * SECOND);
    cluster.heal();
    cluster.stall("abc", "def");
    cluster.run(10 * SECOND);
    cluster.kill("def");
    assert_eq!(cluster.members("a"), "abc");
    assert!(cluster.write_to_majority("a", "later") && cluster.read_from_majority("b"));

    cluster.start("def");
    assert_reunited(&mut cluster, "abcdef");
}

#[test]
fn a_member_that_returns_does_not_bring_in_others_that_are_still_loading() {
    let mut cluster = after_removing("def");
    cluster.start("def");
    cluster.run(2 * SECOND);
    cluster.heal();
    cluster.cut("abc", "ef");
    cluster.stall("abcd", "ef");
    cluster.run(15 * SECOND);
    assert_eq!(cluster.members("a"), "abcd");
    assert_reunited(&mut cluster, "abcdef");
}

#[test]
fn a_member_that_is_removed_while_connected_returns_as_a_candidate() {
    let mut cluster = Cluster::new("a b c").running("abcd");
    let generation = |cluster: &mut Cluster| cluster.at("a").swim.members()[3].generation;
    let before = generation(&mut cluster);
    cluster.stall("abc", "d");
    cluster.remove("a", "d");
    cluster.write("a", "new").unwrap();
    cluster.write("d", "unsent").unwrap();
    assert!(cluster.run_until(SECOND, |it| it.state("d").stage == Stage::Loading));
    assert_reunited(&mut cluster, "abcd");
    assert!(generation(&mut cluster) > before);
}

#[test]
fn members_that_have_removed_each_other_rejoin() {
    for (these, those) in [("ab", "cd"), ("abc", "d")] {
        let mut cluster = Cluster::new("a b c d").running("abcd");
        cluster.cut(these, those);
        cluster.remove("a", those);
        cluster.remove("d", these);
        cluster.write("a", "new").unwrap();
        cluster.write("d", "unsent").unwrap();
        cluster.run(10 * SECOND);
        assert_reunited(&mut cluster, "abcd");
    }
}

#[test]
fn a_member_that_loses_contact_during_its_return_starts_no_cluster_of_its_own() {
    let mut cluster = after_removing("d");
    cluster.heal();
    cluster.stall("abc", "d");
    assert!(cluster.run_until(5 * SECOND, |it| it.state("d").stage == Stage::Loading));
    cluster.cut("abc", "d");
    cluster.run(MINUTE);
    assert_eq!([cluster.members("d"), cluster.ready()], ["abcd"; 2]);
    assert!(!cluster.write_to_majority("d", "alone"));

    cluster.heal();
    cluster.stall("abc", "d");
    cluster.run(10 * SECOND);
    assert_eq!(cluster.state("d").stage, Stage::Loading);
    assert_eq!(cluster.members("a"), "abc");
    assert_reunited(&mut cluster, "abcd");
}
