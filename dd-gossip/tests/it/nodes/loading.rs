//! A new node neither counts nor resumes before it has the data.

use dd_gossip::{Stage, UpdateError};

use super::cluster::Cluster;
use super::{MINUTE, SECOND};

#[test]
fn a_node_that_is_loading_refuses_writes_and_leaves_nothing_behind() {
    let mut cluster = Cluster::new("a b c").running("abc");
    cluster.stall("abc", "def");
    cluster.start("def");
    cluster.run(MINUTE);
    assert_eq!(cluster.state("d").stage, Stage::Loading);
    assert!(cluster.state("d").is_unknown);
    assert_eq!(cluster.write("d", "early"), Err(UpdateError::NotReady));
    assert_eq!(cluster.saved_members("d"), "");
    cluster.kill("def");
    assert_eq!(cluster.members("a"), "abc");
    assert!(cluster.write_to_majority("a", "new"));
}

#[test]
fn the_member_list_is_saved_only_after_the_data() {
    let mut cluster = Cluster::new("a b c").running("abc");
    cluster.stalled_disks = "d";
    cluster.start("d");
    cluster.run(10 * SECOND);
    assert_eq!([cluster.ready(), cluster.saved_members("d")], ["abcd", ""]);

    cluster.stalled_disks = "";
    cluster.cut("d", "abc");
    cluster.start("d");
    cluster.run(MINUTE / 2);
    assert_eq!(cluster.state("d").stage, Stage::Searching);

    cluster.heal();
    cluster.run(5 * SECOND);
    assert_eq!(cluster.saved_members("d"), "abcd");
    cluster.cut("d", "abc");
    cluster.start("d");
    cluster.run(MINUTE / 2);
    assert_eq!([cluster.ready(), cluster.holders("old")], ["abcd"; 2]);
}

/// Node d has saved some of the data as a candidate. The emptied members must not take that for all
/// of it.
#[test]
fn data_without_a_member_list_is_no_source_for_empty_nodes() {
    let mut cluster = Cluster::new("a b c d").running("abcd");
    cluster.cut("d", "abc");
    assert!(cluster.write_to_majority("a", "new"));
    cluster.kill("d");
    cluster.lose_member_list("d");
    cluster.heal();
    cluster.stall("a", "bcd");
    cluster.wipe("bc");
    cluster.start("bcd");
    cluster.run(MINUTE);
    assert_eq!(cluster.holders("old"), "abcd");
    assert_eq!(
        [cluster.ready(), cluster.those(|it| it.replica.votes())],
        ["a"; 2]
    );
    assert_eq!(cluster.saved_members("d"), "");

    cluster.heal();
    cluster.run(10 * SECOND);
    assert_eq!([cluster.ready(), cluster.holders("new")], ["abcd"; 2]);
}

#[test]
fn emptied_members_wait_for_the_one_with_the_data() {
    let mut cluster = Cluster::new("a b c").running("abc");
    cluster.wipe("ab");
    cluster.cut("ab", "c");
    cluster.start("ab");
    cluster.run(MINUTE);
    assert_eq!(cluster.ready(), "c");
    cluster.heal();
    cluster.run(5 * SECOND);
    assert_eq!([cluster.ready(), cluster.holders("old")], ["abc"; 2]);
    assert!(cluster.read_from_majority("a"));
}

#[test]
fn all_founders_load_a_backup_that_one_of_them_has() {
    for restored in ["a", "c"] {
        let mut cluster = Cluster::new("a b c").running("abc");
        cluster.kill(restored);
        cluster.lose_member_list(restored);
        cluster.wipe(&"abc".replace(restored, ""));
        cluster.start("abc");
        let is_ready_too_early = |cluster: &Cluster| {
            !cluster
                .ready()
                .chars()
                .all(|name| cluster.holders("old").contains(name))
        };
        assert!(!cluster.run_until(5 * SECOND, is_ready_too_early));
        assert_eq!(cluster.ready(), "abc");
    }
}
