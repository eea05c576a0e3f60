//! Automatic removals must not give both sides of a partition a majority, and must still finish.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use dd_gossip::{Member, MemberState, Membership, SwimTiming, Time};
use dd_testkit::Rng;
use dd_testkit::members::Members;

const SECOND: Duration = Duration::from_secs(1);

fn add(members: &mut Members, at: usize) {
    members.start(at, at == 0);
    (0..at).for_each(|other| members.connect(at, other));
}

/// A cluster that is configured for three nodes, and runs more.
struct Rollout {
    members: Members,
    size: usize,
    rng: Rng,
    /// When the connection of each silent link times out.
    timeouts: BTreeMap<(usize, usize), Time>,
}

impl Rollout {
    /// Starts `size` nodes, of which the extra ones have run for `overlap` seconds.
    fn new(seed: u64, size: usize, overlap: u32) -> Self {
        let mut members = Members::new(size, SwimTiming::default(), seed);
        let mut rng = Rng::new(seed);
        members.of_nodes = Some(3);
        for (nodes, seconds) in [(0..3, 65 - overlap), (3..size, overlap)] {
            for at in nodes {
                add(&mut members, at);
                members.pass(Duration::from_millis(rng.below(1000) as u64));
            }
            members.pass(seconds * SECOND);
        }
        Self {
            members,
            size,
            rng,
            timeouts: BTreeMap::new(),
        }
    }

    /// Cuts the nodes below `border` off from the others for `seconds`, and repairs all other
    /// links. The links fail within `spread` seconds, and time out 10 to 13 s later.
    fn split(&mut self, border: usize, spread: usize, seconds: usize) {
        let Self { members, rng, .. } = self;
        let starts: Vec<_> = (0..self.size).map(|_| rng.below(spread + 1)).collect();
        members
            .silent
            .retain(|&(a, b)| (a < border) != (b < border));
        for second in 0..seconds {
            for (a, b) in (0..self.size).flat_map(|b| (0..b).map(move |a| (a, b))) {
                if (a < border) == (b < border) {
                    members.connect(a, b);
                } else if second == starts[a].min(starts[b]) && members.silent.insert((a, b)) {
                    members.silent.insert((b, a));
                    let idle = (10 + rng.below(4) as u32) * SECOND;
                    self.timeouts.insert((a, b), members.now() + idle);
                } else if self.timeouts.get(&(a, b)) == Some(&members.now()) {
                    members.disconnect(a, b);
                }
            }
            members.pass(SECOND);
        }
    }

    /// Returns whether a node of `side` has a majority of its own member list. A member whose
    /// removal that side has seen has lost its vote.
    fn has_majority(&self, side: Range<usize>) -> bool {
        let votes = |member: &&Member| {
            let mut changes = self.members.changes.iter();
            member.state == MemberState::Up
                && !changes.any(|(_, observer, node, state)| {
                    side.contains(observer)
                        && *node == member.node
                        && *state == MemberState::Removed
                })
        };
        side.clone().any(|at| {
            let mut list = self.members.members(at);
            list.retain(|member| member.state.is_member());
            2 * list.iter().filter(votes).count() > list.len()
        })
    }
}

/// Returns the seeds in which a partition of such a [`Rollout`] ends with two majorities. If it
/// `moves`, node 2 changes sides.
fn split_brains(size: usize, overlap: u32, spread: usize, moves: bool) -> Vec<u64> {
    let runs = std::env::var("REMOVAL_RUNS").map_or(40, |it| it.parse().expect("a number"));
    let has_split_brain = |seed: &u64| {
        let mut rollout = Rollout::new(*seed, size, overlap);
        if moves {
            rollout.split(3, 0, 50 + *seed as usize % 40);
        }
        rollout.split(2, spread, 100);
        rollout.has_majority(0..2) && rollout.has_majority(2..size)
    };
    (1..=runs).filter(has_split_brain).collect()
}

#[test]
fn a_proposal_to_remove_another_member_delays_a_removal() {
    let Rollout { mut members, .. } = Rollout::new(1, 4, 5);
    members.kill(3);
    members.pass(55 * SECOND);
    for _ in 0..30 {
        members.with(2, |swim, now| {
            swim.handle_message(now, &Members::name(1), b"\x0d\x01n0")
                .unwrap()
        });
        members.pass(SECOND);
    }
    assert_eq!(members.state(0, 3), Some(MemberState::Down));
    members.pass(10 * SECOND);
    assert_eq!(members.state(0, 3), Some(MemberState::Removed));
}

#[test]
fn a_removal_finishes_beside_older_members_and_behind_a_backlog() {
    const PROPOSAL: u8 = 13;
    let ignore_proposals: fn(&[u8]) -> _ =
        |message| (message[0] != PROPOSAL).then_some(SECOND / 40);
    for (delay_of, seconds) in [(ignore_proposals, 72), (|_| Some(3 * SECOND), 107)] {
        let Rollout { mut members, .. } = Rollout::new(1, 4, 5);
        members.delay_of = delay_of;
        members.kill(3);
        members.pass(seconds * SECOND);
        assert_eq!(members.state(0, 3), Some(MemberState::Removed));
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_partition_beside_new_pods_leaves_at_most_one_majority() {
        for overlap in [5, 65] {
            for (size, spread, moves) in
                [(5, 0, true), (5, 10, false), (4, 10, false), (4, 0, false)]
            {
                let seeds = split_brains(size, overlap, spread, moves);
                assert_eq!(
                    seeds, [0; 0],
                    "{size} nodes for {overlap} s, within {spread} s"
                );
            }
        }
    }

    #[test]
    fn removals_finish_while_a_node_joins_or_leaves_every_second() {
        for has_regions in [false, true] {
            let mut members = Members::new(64, SwimTiming::default(), 1);
            members.of_nodes = Some(20);
            if has_regions {
                members.region_of = |at| ["eu", "us"][at % 2].parse().ok();
            }
            (0..20).for_each(|at| add(&mut members, at));
            members.pass(60 * SECOND);
            (0..4).for_each(|at| members.kill(at));
            (20..24).for_each(|at| add(&mut members, at));
            members.pass(55 * SECOND);
            for visitor in 24..64 {
                add(&mut members, visitor);
                members.pass(SECOND);
                members.with(visitor, |swim, now| swim.leave(now));
                members.pass(SECOND);
                members.kill(visitor);
                if (0..4).all(|lost| members.state(4, lost) == Some(MemberState::Removed)) {
                    break;
                }
            }
            for lost in 0..4 {
                assert_eq!(members.state(4, lost), Some(MemberState::Removed));
            }
        }
    }
}
