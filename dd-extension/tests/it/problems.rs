//! Problem detection, tested by modifying a real status to simulate each situation.

use std::time::{Duration, SystemTime};

use dd_extension::{
    DiskStatus, Member, MemberState, NodeProfile, Problem, ProblemKind, Severity, StoreStatus,
};
use dd_testkit::MemoryNetwork;

use crate::members::{state, three};
use crate::node::{agree, id, mesh, until};

use MemberState::{Down, Suspect, Up};

/// Returns the status of node a with `others` as members, each given as name, state and region.
/// Members that are up are connected.
async fn beside(others: &[(&str, MemberState, Option<&str>)]) -> StoreStatus {
    let nodes = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    until(|| agree(&[&nodes[0], &nodes[1]]) && nodes[0].store.is_ready()).await;
    let mut status = nodes[0].store.status().unwrap();
    let peer = status.replica.peers[0].clone();
    status.members.retain(|member| member.node == id("a"));
    status.members[0].region = Some("eu".parse().unwrap());
    status.replica.peers.clear();
    for (name, state, region) in others {
        let mut member = Member::new(id(name), format!("{name}:7400"), 1, *state);
        member.region = region.map(|region| region.parse().unwrap());
        status.members.push(member);
        let mut peer = peer.clone();
        (peer.node, peer.up, peer.skew) = (id(name), *state == Up, None);
        status.replica.peers.push(peer);
    }
    status
}

fn refuse(status: &mut StoreStatus, whom: &str, reason: &str, ago: Duration) {
    status.refusals.push((whom.to_owned(), reason.to_owned()));
    status.refused_at.push(SystemTime::now() - ago);
}

fn kinds(status: &StoreStatus) -> Vec<ProblemKind> {
    let problems = status.problems();
    problems.iter().map(|problem| problem.kind).collect()
}

fn texts(problems: &[Problem]) -> Vec<&str> {
    problems.iter().map(|problem| &*problem.text).collect()
}

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_member_that_fails_is_a_problem_until_it_is_back() {
    let network = MemoryNetwork::new();
    let [a, b, c] = three(&network).await;
    // Ignore clock problems: the system clock keeps running while the test clock is paused.
    let problems = || {
        let all = a.store.problems().unwrap().into_iter();
        let all = all.filter(|problem| problem.kind != ProblemKind::ClockWrong);
        all.collect::<Vec<_>>()
    };
    until(|| problems().is_empty()).await;
    let before = SystemTime::now();
    drop(b);
    until(|| state(&a, "b") == Some(Down)).await;
    until(|| !problems().is_empty()).await;
    let found = problems();
    let [down] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(
        (down.kind, down.severity(), down.node.clone()),
        (ProblemKind::MemberDown, Severity::Critical, Some(id("b")))
    );
    assert!(down.since.unwrap() >= before && down.since.unwrap() <= SystemTime::now());
    assert!(
        down.to_string().starts_with("b is down. Start it"),
        "{down}"
    );
    assert_eq!(
        down.command.as_deref(),
        Some("call `Cluster::remove` for b")
    );
    a.cluster.remove(&id("b")).unwrap();
    let kinds = || Vec::from_iter(problems().iter().map(|problem| problem.kind));
    until(|| kinds() == [ProblemKind::RemovedMemberAwaited]).await;
    assert_eq!(problems()[0].node, Some(id("b")));
    drop(c);
}

#[tokio::test(start_paused = true)]
async fn removal_is_not_advised_during_a_likely_partition() {
    let (eu, us) = (Some("eu"), Some("us"));
    // The `us` region is becoming unreachable: one member is down, and the other is only suspect so
    // far.
    let region = beside(&[
        ("b", Up, eu),
        ("c", Up, eu),
        ("x", Suspect, us),
        ("y", Down, us),
    ])
    .await;
    assert_eq!(
        texts(&region.problems()),
        ["no member of us responds: that region may be partitioned"]
    );
    // A node started during the outage does not know the regions of the other members.
    let half = [
        ("b", Up, None),
        ("c", Up, None),
        ("x", Down, None),
        ("y", Down, None),
    ];
    let more = [&half[..], &[("z", Suspect, None)]].concat();
    let mut cut = beside(&more).await;
    assert_eq!(
        texts(&cut.problems()),
        ["3 of 6 members are not responding: x, y, z"]
    );
    let is_told_to_remove = |status: &StoreStatus| {
        let remedy = status.problems()[0].remedy.clone();
        remedy.contains("If these nodes no longer exist, remove them")
    };
    // Without a disk, members may have been replaced even in a cluster of the minimum size.
    for (nodes, is_told) in [(Some(3), true), (Some(6), true), (None, false)] {
        cut.expected_nodes = nodes;
        assert_eq!(is_told_to_remove(&cut), is_told, "{nodes:?}");
    }
    let two = beside(&half).await;
    assert_eq!(texts(&two.problems()), ["x is down", "y is down"]);
    let alone = beside(&[("b", Down, None), ("c", Down, None)]).await;
    assert_eq!(
        texts(&alone.problems()),
        ["no other node responds: this node may be partitioned"]
    );
    for status in [region, cut, alone] {
        let problems = status.problems();
        assert_eq!(problems[0].command, None);
        assert!(problems[0].remedy.contains("do not remove any node"));
    }
}

#[tokio::test(start_paused = true)]
async fn down_node_is_not_reported_as_refused() {
    let mut status = beside(&[("b", Down, None), ("c", Up, None)]).await;
    let silent = "nobody answered: is its process running?";
    refuse(&mut status, "b at b:7400", silent, MINUTE);
    refuse(&mut status, "seed b:7400", silent, MINUTE);
    refuse(&mut status, "seed n4:7400", silent, MINUTE);
    assert_eq!(kinds(&status), [ProblemKind::MemberDown]);
    // An unreachable seed is a problem when it is needed to find the other nodes.
    let mut alone = beside(&[]).await;
    refuse(&mut alone, "seed n4:7400", silent, MINUTE);
    assert_eq!(texts(&alone.problems()), ["seed n4:7400 is unreachable"]);
}

#[tokio::test(start_paused = true)]
async fn failed_lookup_of_a_seed_is_cleared_once_the_nodes_have_met() {
    let reason = "failed to resolve the host name: it has no address; check DNS";
    let mut met = beside(&[("b", Up, None), ("c", Up, None)]).await;
    refuse(&mut met, "seed nodes:7400", reason, MINUTE);
    assert_eq!(kinds(&met), []);
    refuse(&mut met, "seed other:7400", "it has another secret", MINUTE);
    assert_eq!(texts(&met.problems()), ["seed other:7400 was refused"]);

    let mut alone = beside(&[]).await;
    refuse(&mut alone, "seed nodes:7400", reason, MINUTE);
    assert_eq!(texts(&alone.problems()), ["seed nodes:7400 is unreachable"]);
    alone.expected_nodes = Some(1);
    assert_eq!(kinds(&alone), []);
}

#[tokio::test(start_paused = true)]
async fn refusal_is_reported_until_its_member_connects() {
    let reason = "its certificate is of another authority";
    let refused = async |state| {
        let mut status = beside(&[("b", state, None), ("c", Up, None)]).await;
        refuse(&mut status, "b at b:7400", reason, 20 * MINUTE);
        refuse(&mut status, "b:7400", reason, MINUTE);
        status
    };
    let problems = refused(Down).await.problems();
    assert_eq!(texts(&problems), ["b at b:7400, b:7400 was refused"]);
    assert_eq!(
        (&*problems[0].remedy, &problems[0].command),
        (reason, &None)
    );
    assert_eq!(kinds(&refused(Up).await), []);
    // A second process uses the name of a connected member.
    let mut status = beside(&[("b", Up, None)]).await;
    refuse(
        &mut status,
        "b",
        "two processes are running as node b",
        9 * MINUTE,
    );
    assert_eq!(kinds(&status), [ProblemKind::Refused]);
    status.refused_at[0] -= 2 * MINUTE;
    assert_eq!(kinds(&status), []);
}

#[tokio::test(start_paused = true)]
async fn wrong_clock_is_identified_among_three_nodes() {
    let with = async |skews: &[(&str, Option<i64>)]| {
        let others: Vec<_> = skews.iter().map(|(name, _)| (*name, Up, None)).collect();
        let mut status = beside(&others).await;
        for (peer, (_, skew)) in status.replica.peers.iter_mut().zip(skews) {
            peer.skew = *skew;
        }
        let problems = status.problems();
        texts(&problems).join(";")
    };
    let two = with(&[("b", Some(3_600_002)), ("c", Some(-9))]).await;
    assert_eq!(two, "the clock of b is 60 min ahead");
    let own = with(&[("b", Some(7000)), ("c", Some(7100))]).await;
    assert_eq!(own, "the clock of a is 7 s behind");
    assert_eq!(
        with(&[("b", Some(-2000))]).await,
        "the clocks of b and a are 2 s apart"
    );
    assert_eq!(with(&[("b", Some(-999)), ("c", None)]).await, "");
}

#[tokio::test(start_paused = true)]
async fn exhausted_resources_are_reported() {
    let mut status = beside(&[("b", Up, None)]).await;
    (status.memory_in_use, status.memory_limit) = (Some(810), Some(1000));
    assert_eq!(kinds(&status), [ProblemKind::MemoryLow]);
    status.out_of_memory = vec![id("a"), id("b")];
    let since = SystemTime::now() - MINUTE;
    status.out_of_memory_since.insert(id("b"), since);
    let problems = status.problems();
    assert_eq!((problems[0].since, problems[1].since), (None, Some(since)));
    assert_eq!(
        texts(&problems),
        ["a has no memory left", "b has no memory left"]
    );
    status.out_of_memory.clear();
    (status.memory_in_use, status.is_reader) = (Some(9), true);
    status.members.retain(|member| member.node == id("a"));
    assert_eq!(kinds(&status), [ProblemKind::NoSource]);
}

#[tokio::test(start_paused = true)]
async fn cluster_one_failure_from_losing_its_majority_is_reported() {
    let mut two = beside(&[("b", Up, None)]).await;
    assert_eq!(kinds(&two), []);
    two.expected_nodes = Some(2);
    assert_eq!(kinds(&two), []);
    two.expected_nodes = Some(3);
    let problems = two.problems();
    assert_eq!(texts(&problems), ["the cluster has 2 of its 3 nodes"]);
    assert!(
        problems[0]
            .remedy
            .starts_with("One more failure would lose the majority")
    );
    // Four of five expected nodes can still tolerate one failure, so no problem is reported.
    let mut four = beside(&[("b", Up, None), ("c", Up, None), ("d", Up, None)]).await;
    four.expected_nodes = Some(5);
    assert_eq!(kinds(&four), []);

    let remedy = async |others: &[(&str, MemberState, Option<&str>)]| {
        let problems = beside(others).await.problems();
        problems[0].remedy.clone()
    };
    let three = remedy(&[("b", Down, None), ("c", Up, None)]).await;
    assert!(
        three.contains("one more failure would lose the majority"),
        "{three}"
    );
    let two = remedy(&[("b", Down, None)]).await;
    assert!(two.contains("calls that need a majority fail"), "{two}");
    let five = [
        ("b", Down, None),
        ("c", Up, None),
        ("d", Up, None),
        ("e", Up, None),
    ];
    let five = remedy(&five).await;
    assert!(five.contains("nothing is lost. Remove"), "{five}");
}

/// After a stall, messages from peers are processed late, which looks like clock skew.
#[tokio::test(start_paused = true)]
async fn stall_is_not_reported_as_clock_skew() {
    let mut status = beside(&[("b", Up, None), ("c", Up, None)]).await;
    for peer in &mut status.replica.peers {
        peer.skew = Some(-14_000);
    }
    assert_eq!(kinds(&status), [ProblemKind::ClockWrong]);
    let mut stood_still = |ago| {
        status.standstill = Some((SystemTime::now() - ago, Duration::from_secs(14)));
        texts(&status.problems()).join(";")
    };
    let now = "this process stalled for 14 s";
    assert_eq!(stood_still(Duration::from_secs(1)), now);
    assert_eq!(
        stood_still(MINUTE),
        format!("the clock of a is 14 s ahead;{now}")
    );
    assert_eq!(stood_still(10 * MINUTE), "the clock of a is 14 s ahead");
}

#[tokio::test(start_paused = true)]
async fn process_detects_its_own_stall() {
    let nodes = mesh(&MemoryNetwork::new(), ["a", "b"]).await;
    until(|| agree(&[&nodes[0], &nodes[1]]) && nodes[0].store.is_ready()).await;
    let standstill = || nodes[0].store.status().unwrap().standstill;
    assert_eq!(standstill(), None);
    // Simulate a stall by advancing the clock in one jump. Timers that expire during the jump only
    // fire at its end.
    tokio::time::advance(Duration::from_secs(30)).await;
    until(|| standstill().is_some()).await;
    let (_, lasted) = standstill().unwrap();
    assert!(
        lasted.as_secs() > 15 && lasted.as_secs() <= 30,
        "{lasted:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn disk_is_low_without_space_for_another_copy() {
    let mut status = beside(&[("b", Up, None)]).await;
    let healthy = status.profiles[&id("a")].clone();
    status.profiles.insert(id("b"), healthy);
    let mut disk = DiskStatus::default();
    (disk.bytes, disk.free) = (1_000_000_000, Some(1_100_000_000));
    assert!(disk.needed() > disk.bytes);
    status.disk = Some(disk.clone());
    assert_eq!(kinds(&status), []);
    disk.free = Some(disk.needed() - 1);
    status.disk = Some(disk);
    let problems = status.problems();
    assert_eq!(
        texts(&problems),
        ["a has 1016 MB left on its disk, and needs 1016 MB"]
    );
    // A full disk is reported as a single problem.
    if let Some(disk) = &mut status.disk {
        disk.error = Some("the disk is full: make room".to_owned());
    }
    let problems = status.problems();
    assert_eq!(
        texts(&problems),
        ["a can't write to its disk: 1016 MB are free, and it needs 1016 MB"]
    );
    assert_eq!(
        problems[0].remedy,
        "The disk is full: make room. Until then, the node keeps its data in memory only"
    );
}

#[tokio::test(start_paused = true)]
async fn failure_of_all_disks_warns_against_stopping_all_nodes() {
    let mut status = beside(&[("b", Up, None), ("c", Down, None)]).await;
    let report = |status: &StoreStatus| {
        let mut problems = status.problems().into_iter();
        let found = problems.find(|problem| problem.kind == ProblemKind::NoMemberPersists);
        found.map(|problem| format!("{}: {problem}", problem.severity()))
    };
    assert_eq!(report(&status), None, "the cluster has no disks");
    let mut disk = DiskStatus::default();
    disk.error = Some("the disk is full".to_owned());
    status.disk = Some(disk);
    let unknown = report(&status).unwrap();
    assert!(
        unknown.contains("no member is known to persist"),
        "{unknown}"
    );

    let mut profile = NodeProfile::default();
    status.profiles.insert(id("b"), profile.clone());
    status.profiles.insert(id("c"), profile.clone());
    assert_eq!(report(&status), None, "the disk of b works");
    profile.disk_fails = true;
    status.profiles.insert(id("b"), profile);
    let all = report(&status).unwrap();
    assert!(all.starts_with("critical: no member can persist"), "{all}");
    assert!(all.contains("only stop nodes one at a time"), "{all}");

    status.disk = Some(DiskStatus::default());
    assert_eq!(report(&status), None, "the disk of a works");
    status.disk.as_mut().unwrap().stalled = Some(MINUTE);
    status.members[1].state = Down;
    let alone = report(&status).unwrap();
    assert!(alone.contains("do not stop this node"), "{alone}");
}
