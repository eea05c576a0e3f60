//! What a node may do on each side of a divided cluster.
//!
//! The rows are situations, and the columns are the decisions that `Side` makes. A change to a rule
//! about majorities shows here as a changed cell.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

use std::fmt::Write;
use std::time::Duration;

use crdt_core::PnCounter;
use dd_gossip::{Consistency, Member, MemberState, Replica};

use crate::memory_pressure::{SECOND, cluster, isolate, press, set, stores, wall};
use crate::support::net::Net;
use crate::support::{node, restarted};

/// The decisions of node a:
///
/// * `write`, `read`: a majority write or read succeeds.
/// * `reach`: it reports that it can reach a quorum.
/// * `track`: it may start to track lost writes for budgets.
/// * `ttl`: it believes a deadline that has passed.
/// * `free`: when short of memory, it deletes an expired value.
/// * `owned`: it deletes the owned key of the last member.
/// * `leave`: it may announce that it leaves.
/// * `gap`: it has recorded that confirmed writes may be lost.
const EXPECTED: &str = "
                                write read  reach track ttl   free  owned leave gap
all three up                    yes   yes   yes   yes   yes   yes   -     yes   -
two of three                    yes   yes   yes   yes   yes   yes   yes   yes   -
one of three                    -     -     -     -     -     -     -     -     -
survivor of a pair              -     -     -     -     yes   yes   yes   -     -
two of four                     -     -     -     -     yes   yes   -     -     -
three of five                   yes   yes   yes   yes   yes   yes   yes   yes   -
two of three, b without a vote  yes   -     -     -     yes   -     yes   yes   -
two of three, a without a vote  yes   -     -     -     yes   -     yes   yes   -
one of three, two new nodes     -     -     -     -     -     -     -     yes   -
the same, one member removed    -     -     -     -     -     -     yes   yes   -
two of three, third removed     yes   yes   yes   yes   yes   yes   yes   yes   -
one of two, other removed       yes   yes   yes   yes   yes   yes   yes   yes   -
one of three, others removed    yes   yes   yes   yes   yes   yes   yes   yes   yes
two of four, others removed     yes   yes   yes   yes   yes   yes   yes   yes   -
two of three, third refused     yes   yes   yes   yes   yes   yes   -     yes   -
";

fn each(names: &str) -> impl Iterator<Item = &str> {
    (0..names.len()).map(|at| &names[at..=at])
}

/// Tells the nodes in `up` that those in `down` are down, and those in `removed` are removed.
fn tell(net: &mut Net, up: &str, down: &str, removed: &str) {
    let states = [
        (up, MemberState::Up),
        (down, MemberState::Down),
        (removed, MemberState::Removed),
    ];
    let mut members = Vec::new();
    for (names, state) in states {
        for name in each(names) {
            let mut member = Member::new(node(name), String::new(), 1, state);
            member.may_return = state == MemberState::Removed;
            members.push(member);
        }
    }
    let now = net.now;
    each(up).for_each(|name| net[name].set_members(now, &members));
    net.run_millis(SECOND);
}

/// Starts the cluster `all` with a value that expires soon, and a key that its last member owns.
/// Then cuts off the members in `lost`.
fn divided(all: &str, lost: &str) -> Net {
    let mut net = cluster(&each(all).collect::<Vec<_>>());
    tell(&mut net, all, "", "");
    let (now, last) = (net.now, &all[all.len() - 1..]);
    net["a"].track_gaps(now).unwrap();
    net[last].own(now, b"owned/").unwrap();
    net.write::<PnCounter>(last, &format!("owned/{last}/key"), |it| it.add(1));
    set(&mut net, "a", "session", 100, Some(10 * SECOND));
    net.run_millis(SECOND);
    each(lost).for_each(|name| isolate(&mut net, name));
    net
}

/// Starts an empty process of `name`, and connects it to the other nodes in `side`.
fn start(net: &mut Net, name: &str, side: &str, members: &str) {
    let members: Vec<&str> = each(members).collect();
    let (now, wall) = (net.now, wall(net));
    net.put(Replica::new(restarted(name, 2, &members), now));
    net[name].set_wall(now, wall);
    for other in each(side).filter(|other| *other != name) {
        net.connect(name, other);
    }
}

fn without(up: &str, down: &str) -> Net {
    let mut net = divided(&format!("{up}{down}"), down);
    tell(&mut net, up, down, "");
    net
}

fn with_restarted(restarted: &str) -> Net {
    let mut net = divided("abc", "c");
    each(restarted).for_each(|name| start(&mut net, name, "ab", "abc"));
    tell(&mut net, "ab", "c", "");
    net
}

fn minority_with_new_nodes(down: &str, removed: &str) -> Net {
    let mut net = divided("abc", "bc");
    start(&mut net, "d", "a", "abcd");
    start(&mut net, "e", "ad", "abcde");
    tell(&mut net, "ade", "bc", "");
    tell(&mut net, "ade", down, removed);
    net
}

/// Loses the members in `lost`, and removes them one by one.
fn after_removing(up: &str, lost: &str) -> Net {
    let mut net = without(up, lost);
    for count in 1..=lost.len() {
        let now = net.now;
        net["a"].prepare_removal(now);
        tell(&mut net, up, &lost[count..], &lost[..count]);
    }
    net
}

/// Runs a copy of c alone until it has sealed the other members, and brings it back.
fn refused() -> Net {
    let mut net = divided("abc", "c");
    let mut config = restarted("c", 2, &[]);
    config.timing.away = Duration::from_secs(1);
    let mut alone = Net::default();
    alone.put(Replica::restore(config, net["c"].state(), alone.now));
    alone["c"].mark_as_copy();
    alone.run_millis(300 * SECOND);
    let config = restarted("c", 3, &["a", "b"]);
    net.put(Replica::restore(config, alone["c"].state(), net.now));
    net.connect_all();
    tell(&mut net, "abc", "", "");
    assert_eq!(net["a"].report_for_membership().foreign, [node("c")]);
    net
}

fn decisions(net: &mut Net) -> [bool; 9] {
    net.write::<PnCounter>("a", "id", |id| id.add(1));
    press(net, "a");
    let confirm = net["a"].begin_confirm_at(Consistency::majority()).unwrap();
    let refresh = net["a"].begin_refresh().unwrap();
    net.run_millis(40 * SECOND);
    let (now, has_freed) = (net.now, !stores(net, "a", "session"));
    let a = &mut net["a"];
    let needed = Consistency::majority().needed(a.nodes());
    let has_owned_key = each("bcde").any(|it| {
        let key = format!("owned/{it}/key");
        !a.shapes(key.as_bytes()).is_empty()
    });
    [
        a.confirmed_by(confirm).len() >= needed,
        a.refreshed_by(refresh).len() >= needed,
        a.can_reach_quorum(now),
        a.has_voting_majority(),
        a.has_heard_majority(now, refresh),
        has_freed,
        !has_owned_key,
        a.try_announce_leave(),
        a.gaps().is_some_and(|(count, _)| count > 0),
    ]
}

#[test]
fn each_side_of_a_cluster_decides_as_in_the_table() {
    let situations = [
        ("all three up", without("abc", "")),
        ("two of three", without("ab", "c")),
        ("one of three", without("a", "bc")),
        ("survivor of a pair", without("a", "b")),
        ("two of four", without("ab", "cd")),
        ("three of five", without("abc", "de")),
        ("two of three, b without a vote", with_restarted("b")),
        ("two of three, a without a vote", with_restarted("a")),
        (
            "one of three, two new nodes",
            minority_with_new_nodes("bc", ""),
        ),
        (
            "the same, one member removed",
            minority_with_new_nodes("c", "b"),
        ),
        ("two of three, third removed", after_removing("ab", "c")),
        ("one of two, other removed", after_removing("a", "b")),
        ("one of three, others removed", after_removing("a", "bc")),
        ("two of four, others removed", after_removing("ab", "cd")),
        ("two of three, third refused", refused()),
    ];
    let mut table = format!(
        "\n{:32}write read  reach track ttl   free  owned leave gap\n",
        ""
    );
    for (name, mut net) in situations {
        let cells = decisions(&mut net).map(|it| if it { "yes  " } else { "-    " });
        writeln!(table, "{name:32}{}", cells.join(" ").trim_end()).unwrap();
    }
    assert!(table == EXPECTED, "the table is now:\n{table}");
}
