//! Exhaustively explores short histories of three replicas.
//!
//! The search covers every interleaving of operations, merges and delta deliveries. After each
//! step, it checks the state against the specification, and checks that the replicas can converge.
//! `EXHAUSTIVE_STEPS` sets the number of steps.
//!
//! Histories that differ only in replica ids are not deduplicated, because ids break timestamp
//! ties. Each replica has a fixed clock. Two are equal and the third is behind, which produces both
//! ties and writes that contradict clock order.
//!
//! A step that changes nothing is checked but not explored further, because a shorter history
//! covers the same continuations.

use crdt_core::{
    CountedRegister, DwFlag, EwFlag, GCounter, GSet, Joined, LwwMap, LwwRegister, MaxRegister,
    MinRegister, MvRegister, OrMap, OrSet, PnCounter, RemoveWinsSet,
};
use proptest::prelude::*;

use crate::support::any::{AnyOp, AnyValue};
use crate::support::subject::{Bits, Profile, Subject, for_all_types};
use crate::support::world::{World, copy, state};
use crate::support::{from_env, replica};

const REPLICAS: usize = 3;
const STEPS: u64 = 3;
/// The fixed clock reading of each replica.
const CLOCKS: [u64; REPLICAS] = [5, 5, 1];

macro_rules! exhaustive {
    ($($name:ident: $type:ty;)*) => {$(
        #[test]
        fn $name() {
            let steps = from_env("EXHAUSTIVE_STEPS").unwrap_or(STEPS);
            let alphabet = <$type>::alphabet().into_iter().map(AnyOp::new);
            let histories = Search::run(World::new::<$type>, alphabet.collect(), steps);
            println!("{}: {histories} histories of up to {steps} steps", stringify!($name));
        }
    )*};
}

for_all_types!(exhaustive);

#[derive(Clone, Debug)]
enum Move {
    Update { at: usize, op: AnyOp },
    Merge { from: usize, into: usize },
    Deliver { delta: usize, into: usize },
}

struct Search {
    /// Creates a world with the given number of replicas of the type under test.
    begin: fn(u64) -> World,
    alphabet: Vec<AnyOp>,
    /// The moves that lead to the current search state.
    history: Vec<Move>,
    histories: u64,
}

impl Search {
    /// Explores all histories of up to `steps` moves, and returns how many there were.
    fn run(begin: fn(u64) -> World, alphabet: Vec<AnyOp>, steps: u64) -> u64 {
        let mut search = Self {
            begin,
            alphabet,
            history: Vec::new(),
            histories: 0,
        };
        search.explore(&begin(REPLICAS as u64), steps);
        search.histories
    }

    fn explore(&mut self, world: &World, steps: u64) {
        if steps == 0 {
            return;
        }
        for step in self.moves(world) {
            let mut next = self.again();
            self.history.push(step.clone());
            self.histories += 1;
            let changed = take(&mut next, &step)
                .and_then(|at| {
                    let before = world.replicas[at].encode();
                    let changed = next.replicas[at].encode() != before;
                    check(&next, at, changed).map(|()| changed)
                })
                .unwrap_or_else(|error| panic!("{error}\nafter {:#?}", self.history));
            if changed {
                self.explore(&next, steps - 1);
            }
            self.history.pop();
        }
    }

    /// Rebuilds the current world by replaying the history, since replicas cannot be cloned with
    /// their ids.
    fn again(&self) -> World {
        let mut world = (self.begin)(REPLICAS as u64);
        for step in &self.history {
            take(&mut world, step).expect("a step that was checked");
        }
        world
    }

    fn moves(&self, world: &World) -> Vec<Move> {
        let mut moves = Vec::new();
        for into in 0..REPLICAS {
            let ops = self.alphabet.iter().cloned();
            moves.extend(ops.map(|op| Move::Update { at: into, op }));
            let others = (0..REPLICAS).filter(|from| *from != into);
            moves.extend(others.map(|from| Move::Merge { from, into }));
            let deltas = 0..world.deltas.len();
            moves.extend(deltas.map(|delta| Move::Deliver { delta, into }));
        }
        moves
    }
}

/// Performs `step` and returns the index of the replica that it may have changed.
fn take(world: &mut World, step: &Move) -> Result<usize, TestCaseError> {
    match step {
        Move::Update { at, op } => {
            world.update(*at, std::slice::from_ref(op), CLOCKS[*at])?;
            Ok(*at)
        }
        Move::Merge { from, into } => {
            world.merge(*from, *into);
            Ok(*into)
        }
        Move::Deliver { delta, into } => {
            world.deliver(*delta, *into);
            Ok(*into)
        }
    }
}

/// Checks replica `at`. If it changed, also checks that all ways of syncing converge.
fn check(world: &World, at: usize, changed: bool) -> Result<(), TestCaseError> {
    world.check(&world.replicas[at])?;
    if !changed {
        return Ok(());
    }
    let all = everything(&world.replicas[0], world.replicas[1..].iter());
    world.check(&all)?;
    let expected = state(&all);
    let other_way = everything(&world.replicas[2], world.replicas[..2].iter().rev());
    prop_assert_eq!(&state(&other_way), &expected);
    // Sync with deltas only, newest first, both whole and decomposed.
    let mut by_deltas = all.empty(replica(99));
    let mut by_pieces = all.empty(replica(98));
    for delta in world.deltas.iter().rev() {
        prop_assert!(by_deltas.apply(delta).is_ok());
        for piece in delta.decompose() {
            prop_assert!(by_pieces.apply(&piece).is_ok());
        }
    }
    prop_assert_eq!(&state(&by_deltas), &expected);
    prop_assert_eq!(&state(&by_pieces), &expected);
    Ok(())
}

fn everything<'a>(of: &AnyValue, others: impl Iterator<Item = &'a AnyValue>) -> AnyValue {
    let mut all = copy(of);
    others.for_each(|other| all.merge(other).expect("an id that never writes"));
    all
}
