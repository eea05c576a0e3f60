//! New nodes only bootstrap a cluster if their seeds rule out another one.

use dd_gossip::{FrameError, Membership, Stage, Swim, Time};

use super::cluster::Cluster;
use super::{MINUTE, SECOND, each};
use crate::support::node;

fn founders(cluster: &Cluster) -> String {
    cluster.those(|it| it.swim.state().has_bootstrapped)
}

#[track_caller]
fn assert_waits(cluster: &mut Cluster, name: &str, reason: &str) {
    assert_eq!(cluster.state(name).stage, Stage::Searching);
    let obstacle = cluster.at(name).obstacle.clone().unwrap();
    assert!(obstacle.contains(reason), "{obstacle}");
}

#[test]
fn the_first_node_by_name_bootstraps_once_all_seeds_have_answered() {
    let mut cluster = Cluster::new("a b c d");
    cluster.start("bcd");
    cluster.run(MINUTE);
    each("bcd").for_each(|name| assert_waits(&mut cluster, name, "don't answer: a."));
    cluster.start("a");
    cluster.run(3 * SECOND);
    assert_eq!([founders(&cluster), cluster.ready()], ["a", "abcd"]);
    assert_eq!(cluster.those(|it| it.replica.votes()), "abcd");
}

#[test]
fn new_nodes_behind_a_partition_start_no_second_cluster() {
    for (mut cluster, seeds) in [
        (Cluster::new("a b c"), "a b c d e f"),
        (Cluster::new("abc").in_memory(), "abcdef"),
    ] {
        cluster = cluster.running("abc");
        cluster.seeds = seeds;
        cluster.cut("abc", "def");
        cluster.start("def");
        cluster.run(MINUTE);
        assert_waits(&mut cluster, "d", "don't answer: a, b, c.");
        cluster.heal();
        cluster.run(10 * SECOND);
        assert_eq!([cluster.ready(), cluster.holders("old")], ["abcdef"; 2]);
        assert_eq!(founders(&cluster), "a");
    }
}

/// A name for all running nodes omits those that are stopped, and may have the data.
#[test]
fn a_group_only_lets_nodes_without_disks_bootstrap() {
    for seeds in ["abc", "abc bca cab"] {
        let mut cluster = Cluster::new(seeds);
        for name in each("cba") {
            cluster.start(name);
            cluster.run(20 * SECOND);
        }
        assert_waits(
            &mut cluster,
            "a",
            "only 1 of 3, so a node that is not running",
        );
        assert_eq!(cluster.ready(), "");

        Cluster::new(seeds).in_memory().running("abc");
    }
}

#[test]
fn fewer_nodes_than_the_minimum_do_not_bootstrap() {
    let mut cluster = Cluster::new("abc").in_memory();
    cluster.start("ab");
    cluster.run(MINUTE);
    assert_waits(&mut cluster, "a", "only 2 of 3 nodes have met");
}

#[test]
fn a_node_that_cannot_dial_itself_recognises_its_advertised_address() {
    for mut cluster in [Cluster::new("a b c"), Cluster::new("abc").in_memory()] {
        cluster.reaches_itself = false;
        cluster.running("abc");
    }
}

#[test]
fn a_node_that_the_seeds_omit_bootstraps_only_beside_named_nodes() {
    assert_eq!(founders(&Cluster::new("b c").running("abc")), "a");

    let mut cluster = Cluster::new("bcd").in_memory();
    cluster.start("abcd");
    cluster.run(MINUTE);
    assert_waits(&mut cluster, "a", "its seeds may be missing members");
    assert_waits(&mut cluster, "b", "that is up to a");
    cluster.kill("a");
    cluster.run(3 * SECOND);
    assert_eq!([founders(&cluster), cluster.ready()], ["b", "bcd"]);
}

#[test]
fn a_majority_bootstraps_only_during_its_period() {
    fn in_the_second_minute(swim: Swim) -> Swim {
        swim.bootstrap_with_majority(Time::from_start(MINUTE)..Time::from_start(2 * MINUTE))
    }
    for seeds in ["a b c", "abc"] {
        let mut cluster = Cluster::new(seeds);
        cluster.configure = in_the_second_minute;
        cluster.start("ab");
        cluster.run(MINUTE + 9 * SECOND);
        assert_eq!(cluster.ready(), "");
        cluster.run(3 * SECOND);
        assert_eq!([founders(&cluster), cluster.ready()], ["a", "ab"]);

        // One node is no majority, and the second one comes too late.
        cluster.wipe("ab");
        cluster.start("a");
        cluster.run(2 * MINUTE);
        cluster.start("b");
        cluster.run(30 * SECOND);
        assert_eq!([founders(&cluster), cluster.ready()], [""; 2]);
    }
}

#[test]
fn nodes_that_only_join_never_bootstrap() {
    let mut cluster = Cluster::new("a b c");
    cluster.configure = Swim::only_joining;
    cluster.start("abc");
    cluster.run(MINUTE);
    assert_eq!([founders(&cluster), cluster.ready()], [""; 2]);
}

/// Returns the single node a, which has `seeds`. Nodes that start later have it as their seed.
fn single_node(seeds: &'static str) -> Cluster {
    let mut cluster = Cluster::new(seeds);
    cluster.nodes = 1;
    cluster = cluster.running("a");
    cluster.seeds = "a";
    cluster
}

#[test]
fn a_single_node_only_admits_the_nodes_that_its_seeds_lead_to() {
    for seeds in ["", "a"] {
        let mut cluster = single_node(seeds);
        cluster.start("bc");
        cluster.run(MINUTE);
        assert_eq!([cluster.members("a"), cluster.ready()], ["a"; 2]);
        assert_eq!(founders(&cluster), "a");
        assert!(
            cluster
                .rejections
                .contains(&(node("b"), FrameError::NotInSeeds))
        );

        cluster.set_seeds("a", "a b");
        cluster.run(10 * SECOND);
        assert_eq!([cluster.members("a"), cluster.ready()], ["ab"; 2]);
    }
}

#[test]
fn a_single_node_that_has_grown_does_not_start_again_after_losing_its_disk() {
    let mut cluster = single_node("a");
    cluster.seeds = "a b c";
    cluster.set_seeds("a", "a b c");
    cluster.start("bc");
    cluster.run(10 * SECOND);
    assert_eq!(cluster.ready(), "abc");
    cluster.wipe("a");
    cluster.cut("a", "bc");
    cluster.start("a");
    cluster.run(MINUTE);
    assert_waits(&mut cluster, "a", "don't answer: b, c.");
    cluster.heal();
    cluster.run(5 * SECOND);
    assert_eq!([cluster.ready(), cluster.holders("old")], ["abc"; 2]);
}
