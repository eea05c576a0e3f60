//! Visits all states of a case, in the order of their distance from the first.

use std::collections::hash_map::{Entry, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::rules::{Case, Rule};
use super::steps::successors;
use super::world::{FIRST_EPOCH, Node, Tenure, World, of};

/// Returns the number of states, and the shortest way to a bad one.
pub(super) fn search(case: &Case) -> (usize, Option<String>) {
    let start = first_state(case);
    let mut parents = HashMap::from([(key(case, start), None)]);
    let (mut level, mut bad) = (vec![start], None);
    while !level.is_empty() && bad.is_none() {
        for world in std::mem::take(&mut level) {
            let parent = key(case, world);
            successors(case, &world, &mut |_, next| {
                if let Entry::Vacant(entry) = parents.entry(key(case, next)) {
                    bad = bad.or_else(|| case.is_bad(&next).then_some(*entry.key()));
                    entry.insert(Some(parent));
                    level.push(next);
                }
            });
        }
    }
    let path = Vec::from_iter(std::iter::successors(bad, |key| parents[key]));
    (parents.len(), bad.map(|_| describe(case, start, &path)))
}

/// Returns the state in which the first node serves term 1.
fn first_state(case: &Case) -> World {
    let mut world = World {
        budget: case.budget,
        claimed: of(1),
        basis: [0, FIRST_EPOCH, 0, 0, 0],
        ..World::default()
    };
    world.nodes[..case.nodes].fill(Node {
        memory: FIRST_EPOCH,
        disk: FIRST_EPOCH,
        votes: true,
        disk_votes: true,
        is_old_version: !case.has(Rule::Epochs),
        ..Node::default()
    });
    world.nodes[0].tenure = Tenure {
        term: 1,
        may_start: true,
        serves: true,
        ..Tenure::default()
    };
    world.nodes[1].is_old_version |= case.starts_mixed;
    world
}

/// Returns a hash that stands for `world`. Nodes are interchangeable.
fn key(case: &Case, mut world: World) -> u64 {
    world.nodes[..case.nodes].sort_unstable();
    BuildHasherDefault::<DefaultHasher>::new().hash_one(world)
}

/// Describes the steps from `world` through the states in `path`, which has the last one first.
fn describe(case: &Case, mut world: World, path: &[u64]) -> String {
    let name = |at: usize| char::from(b'a' + at as u8);
    let mut lines = Vec::new();
    for wanted in path.iter().rev().skip(1) {
        let mut found = None;
        successors(case, &world, &mut |step, next| {
            found = found.or((key(case, next) == *wanted).then_some((step, next)));
        });
        let ((action, at, other), next) = found.expect("the search has taken this step");
        lines.push(match at == other {
            true => format!("{} {action}", name(at)),
            false => format!("{} {action} {}", name(at), name(other)),
        });
        world = next;
    }
    lines.join("; ")
}
