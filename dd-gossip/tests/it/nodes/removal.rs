//! The voters remove members that are down, without losing a write or the one majority.

use super::cluster::Cluster;
use super::{MINUTE, SECOND, each};

#[test]
fn a_member_that_is_not_needed_is_removed_after_a_minute() {
    let mut cluster = Cluster::new("a b c").running("abcd");
    cluster.kill("d");
    cluster.run(MINUTE);
    assert_eq!(cluster.members("a"), "abcd");
    cluster.run(15 * SECOND);
    each("abc").for_each(|name| assert_eq!(cluster.members(name), "abc"));
    cluster.kill("c");
    cluster.run(2 * MINUTE);
    assert_eq!(cluster.members("a"), "abc");
}

#[test]
fn a_cluster_with_a_minimum_size_of_one_removes_no_member() {
    let mut cluster = Cluster::new("a b c");
    cluster.nodes = 1;
    cluster = cluster.running("abc");
    cluster.kill("c");
    cluster.run(2 * MINUTE);
    assert_eq!(cluster.members("a"), "abc");
}

#[test]
fn members_without_a_vote_do_not_outnumber_those_that_are_down() {
    let mut cluster = Cluster::new("a b c").running("abc");
    cluster.cut("ade", "bc");
    cluster.start("de");
    cluster.run(3 * MINUTE);
    assert_eq!(cluster.ready(), "abcde");
    assert_eq!(
        [cluster.members("a"), cluster.members("b")],
        ["abcde", "abc"]
    );
    assert!(cluster.write_to_majority("b", "new") && !cluster.read_from_majority("a"));
}

#[test]
fn half_of_the_members_do_not_remove_the_other_half() {
    let mut cluster = Cluster::new("a b c").running("abcdef");
    cluster.cut("abc", "def");
    cluster.run(2 * MINUTE);
    assert_eq!([cluster.members("a"), cluster.members("d")], ["abcdef"; 2]);
}

#[test]
fn two_voters_of_five_regain_a_majority_by_removing_a_member() {
    let mut cluster = Cluster::new("abcde").in_memory().running("abcde");
    cluster.kill("a");
    cluster.start("bc");
    cluster.run(30 * SECOND);
    assert_eq!(
        [cluster.ready(), cluster.those(|it| it.replica.votes())],
        ["bcde", "de"]
    );
    assert!(!cluster.read_from_majority("d"));
    cluster.run(45 * SECOND);
    assert_eq!(cluster.members("d"), "bcde");
    assert!(cluster.read_from_majority("d"));
}

#[test]
fn a_write_on_a_bare_majority_survives_two_removals() {
    let mut cluster = Cluster::new("a b c").running("abcde");
    cluster.stall("cde", "ab");
    assert!(cluster.write_to_majority("c", "new"));
    cluster.kill("de");
    cluster.run(2 * MINUTE);
    assert_eq!(
        [cluster.holders("new"), cluster.members("a")],
        ["c", "abcde"]
    );

    cluster.heal();
    let have_removed_both = |it: &Cluster| each("ab").all(|name| it.members(name) == "abc");
    assert!(cluster.run_until(MINUTE, have_removed_both));
    cluster.kill("c");
    assert!(cluster.read_from_majority("a") && cluster.read_from_majority("b"));
    assert_eq!(cluster.holders("new"), "ab");
}

/// The side that knows of the first removal has half of its shorter list. If it won that tie, both
/// sides would end with a majority.
#[test]
fn a_removal_that_nobody_hears_of_and_a_rival_one_leave_one_majority() {
    for all in ["abcde", "abcdefg"] {
        let (rest, last) = all.split_at(all.len() - 1);
        let mut cluster = Cluster::new("a b c").running(all);
        cluster.cut(rest, last);
        let remover = |it: &Cluster| each(rest).find(|name| it.members(name) == rest);
        assert!(cluster.run_until(2 * MINUTE, |it| remover(it).is_some()));
        let remover = remover(&cluster).unwrap();
        let others = all.replace(remover, "");
        let (companions, rivals) = others.split_at(rest.len() / 2 - 1);
        cluster.heal();
        cluster.cut(&format!("{remover}{companions}"), rivals);
        cluster.run(2 * MINUTE);
        assert_eq!(
            [cluster.members(remover), cluster.members(last)],
            [rest, rivals]
        );
        assert!(cluster.write_to_majority(last, "new"));
        assert!(!cluster.write_to_majority(remover, "other"));

        cluster.heal();
        cluster.run(30 * SECOND);
        each(all).for_each(|name| assert_eq!(cluster.members(name), all));
        assert_eq!([cluster.holders("new"), cluster.holders("other")], [all; 2]);
    }
}
