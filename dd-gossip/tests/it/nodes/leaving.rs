//! Which nodes leave when they stop, and what the last one may still confirm.

use dd_gossip::{Consistency, Membership};

use super::cluster::Cluster;
use super::{MINUTE, SECOND, each};

fn leavers(cluster: &Cluster) -> String {
    cluster.those(|it| it.swim.state().leaves_on_stop)
}

#[test]
fn a_node_that_a_seed_names_stays_a_member_when_it_stops() {
    for (cluster, expected) in [
        (Cluster::new("a b c d e"), ""),
        (Cluster::new("a b c"), "de"),
        (Cluster::new("a b c abcde"), "de"),
        (Cluster::new("a b c").in_memory(), "de"),
        (Cluster::new("abcde").in_memory(), "abcde"),
    ] {
        let seeds = cluster.seeds;
        assert_eq!(leavers(&cluster.running("abcde")), expected, "{seeds}");
    }
}

/// The named members have to be enough to resume the cluster after all nodes have stopped.
#[test]
fn a_node_with_a_disk_only_leaves_beside_enough_named_members() {
    let mut cluster = Cluster::new("a b c").running("abc");
    for (name, seeds) in [("d", "a b c"), ("e", "a b"), ("f", "abcdef")] {
        cluster.seeds = seeds;
        cluster.start(name);
    }
    cluster.run(10 * SECOND);
    assert_eq!([cluster.ready(), leavers(&cluster)], ["abcdef", "d"]);
    cluster.kill("c");
    cluster.remove("a", "c");
    cluster.run(SECOND);
    assert_eq!(leavers(&cluster), "");
}

#[test]
fn a_node_without_seeds_stays_a_member_when_it_stops() {
    let mut cluster = Cluster::new("").in_memory();
    cluster.nodes = 1;
    assert_eq!(leavers(&cluster.running("a")), "");
}

#[test]
fn a_member_without_a_disk_reports_that_the_seeds_omit_it() {
    for (cluster, expected) in [
        (Cluster::new("a b c").in_memory(), "d"),
        (Cluster::new("a b c abcd").in_memory(), ""),
        (Cluster::new("a b c"), ""),
    ] {
        let cluster = cluster.running("abcd");
        assert_eq!(
            cluster.those(|it| it.swim.state().is_missing_from_seeds),
            expected
        );
    }
}

#[test]
fn the_last_of_three_members_confirms_no_majority_write() {
    let mut cluster = Cluster::new("abc").in_memory().running("abc");
    for (name, is_confirmed) in each("cb").zip([true, false]) {
        let process = cluster.at(name);
        process.swim.leave(process.now);
        cluster.run(SECOND);
        cluster.kill(name);
        assert_eq!(cluster.write_to_majority("a", name), is_confirmed);
    }
    cluster.run(MINUTE);
    assert_eq!(cluster.members("a"), "a");
    let replica = &cluster.at("a").replica;
    let levels = [
        Consistency::Local,
        Consistency::majority(),
        Consistency::All,
    ];
    assert_eq!(levels.map(|level| replica.needed(level)), [1, 2, 2]);

    cluster.start("b");
    cluster.run(5 * SECOND);
    assert!(cluster.write_to_majority("a", "again"));
}
