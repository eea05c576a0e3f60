//! Whatever a value accepts, it can be saved and loaded again.
//!
//! The deltas here are well-formed, but describe events that no replica can have created. They use
//! few ids, numbers and paths, so they contradict each other far more often than damaged bytes do.

use crdt_core::kernel::codec::{DecodeError, Writer};
use crdt_core::kernel::{
    Cut, CutKey, Cuts, Dot, Entry, Run, Tombstone, Unit, Value, VersionVector,
};
use crdt_core::{Causal, Context, CountedRegister, Delta, Name, OrMap, Path, ReplicaId, Shape};

use crate::support::random::{Random, seeds};
use crate::support::{DeltaParts, empty, replica, update};

type Map = OrMap<String, OrMap<String, CountedRegister<u8>>>;

const NAMES: [&str; 2] = ["a", "b"];
const DEPTH: usize = 2;
const SEQS: u64 = 9;

fn dot(random: &mut Random) -> Dot {
    let (node, incarnation) = [(1, 1), (7, 1), (7, 2), (7, 2), (7, 2)][random.index(5)];
    Dot::new(ReplicaId::new(node, incarnation), 1 + random.below(SEQS))
}

fn path_below(above: &[Name], random: &mut Random) -> Path {
    let mut path = above.to_vec();
    while path.len() < DEPTH && random.percent(75) {
        path.push(NAMES[usize::from(random.percent(15))].into());
    }
    path.into()
}

fn context(random: &mut Random) -> Context {
    let mut context = Context::new();
    for _ in 0..random.below(3) {
        let Dot { replica, seq } = dot(random);
        match random.below(20) {
            0 => context.seal(replica, random.below(2)),
            1..10 => context.insert_range(replica, 1, seq),
            _ => context.insert_range(replica, seq, seq),
        }
    }
    context
}

fn tombstone(path: &Path, event: Dot, random: &mut Random) -> Tombstone {
    let mut seen = Context::new();
    let previous = (event.seq - 1).max(1);
    match random.below(4) {
        0 => seen.insert_range(event.replica, 1, previous),
        1 => seen.insert_range(event.replica, previous, previous),
        _ => seen = context(random),
    }
    let cuts = (0..random.below(3)).map(|_| {
        let Dot { replica, seq } = dot(random);
        let key = CutKey {
            path: path_below(path, random),
            replica,
            start: 1 + random.below(seq.min(3)),
        };
        let total = random.below(3).into();
        (key, Cut { newest: seq, total })
    });
    Tombstone {
        dot: event,
        seen,
        cuts: cuts.collect(),
    }
}

fn entry(dot: Dot, random: &mut Random) -> Entry {
    let start = 1 + random.below(dot.seq.min(4));
    let cut_seq = start + random.below(2 * SEQS);
    let value = match random.below(4) {
        0 => Value::Unit,
        1 => Value::Bytes([random.below(2) as u8].into()),
        _ => Value::Run(Run {
            start,
            total: random.below(3).into(),
            cut_seq: if cut_seq < dot.seq { cut_seq } else { 0 },
            cut_total: 0,
        }),
    };
    Entry { dot, value }
}

fn delta(random: &mut Random) -> DeltaParts {
    let mut unit = Unit::default();
    for _ in 0..=random.below(3) {
        let path = path_below(&[], random);
        let dot = dot(random);
        let kind = random.below(3);
        if kind != 0 {
            let tombstone = tombstone(&path, dot, random);
            unit.tombstones.push((path.clone(), tombstone));
        }
        if kind != 1 {
            unit.adds.push((path, vec![entry(dot, random)]));
        }
    }
    unit.normalize();
    let mut brings: Context = unit.dots().collect();
    if random.percent(10) {
        brings.union(&context(random));
    }
    let mut floor = VersionVector::new();
    if let Some(dot) = unit.dots().next().filter(|_| random.percent(20)) {
        floor.raise(dot.replica, dot.seq);
    }
    DeltaParts {
        shape: Shape::of::<Map>().name().to_vec(),
        needs: Context::new(),
        brings,
        floor,
        unit,
    }
}

/// Encodes the events of `delta` as a whole value.
fn as_value(delta: &DeltaParts) -> Vec<u8> {
    let mut w = Writer::new();
    w.byte(1);
    w.bytes(&delta.shape);
    delta.brings.encode(&mut w);
    delta.floor.encode(&mut w);
    delta.unit.encode(&mut w);
    w.finish()
}

fn edit(value: &mut Causal<Map>, random: &mut Random) -> bool {
    let name = NAMES[random.index(2)];
    let done = value.update(|map| match random.below(6) {
        0 => _ = map.clear(),
        1 => _ = map.remove("a"),
        2 => _ = map.entry("a").remove(name),
        3 => map.entry("a").entry(name).set(&1),
        _ => map.entry("a").entry(name).add(1),
    });
    done.is_ok()
}

/// Changes `value` in a random way. Returns `false` if the change was rejected.
fn step(value: &mut Causal<Map>, other: &Causal<Map>, random: &mut Random) -> bool {
    match random.below(12) {
        0..5 => Delta::load(&delta(random).encode()).is_ok_and(|it| value.apply(&it).is_ok()),
        5..7 => value.merge_encoded(&as_value(&delta(random))).is_ok(),
        7 => value.merge(other).is_ok(),
        8 => value.forget([other.context()]) > 0,
        _ => edit(value, random),
    }
}

/// Returns a delta that writes the given entries at keys of the inner map "a".
fn writing(entries: &[(&str, u64, Value)]) -> DeltaParts {
    let mut delta = DeltaParts::load(&update(&mut empty::<Map>(1), |_| ()).delta.encode());
    for (key, seq, value) in entries.iter().cloned() {
        let dot = Dot::new(replica(7), seq);
        let path = ["a".into(), key.into()].into();
        delta.unit.adds.push((path, vec![Entry { dot, value }]));
        delta.brings.insert(dot);
    }
    delta
}

/// Makes the first event of `delta` also remove an event that no replica has.
fn with_tombstone(mut delta: DeltaParts) -> DeltaParts {
    let (path, entries) = &delta.unit.adds[0];
    let tombstone = Tombstone {
        dot: entries[0].dot,
        seen: Context::from_iter([Dot::new(replica(8), 1)]),
        cuts: Cuts::default(),
    };
    delta.unit.tombstones.push((path.clone(), tombstone));
    delta
}

#[track_caller]
fn assert_loads(value: &Causal<Map>) {
    let loaded = Causal::<Map>::resume(&value.encode(), value.replica());
    assert_eq!(loaded.map(|it| it.encode()), Ok(value.encode()));
}

#[test]
fn one_event_at_two_paths_is_refused_in_a_delta_and_survives_in_a_value() {
    let twice = with_tombstone(writing(&[("a", 1, Value::Unit), ("b", 1, Value::Unit)]));
    let error = DecodeError::Invalid("one event at two paths");
    assert_eq!(
        Delta::<Map>::load(&twice.encode()).err(),
        Some(error.into())
    );

    let mut value = Causal::<Map>::load(&as_value(&twice), replica(1)).expect("0.1.4 loads it");
    update(&mut value, |map| map.entry("a").remove("a"));
    assert_loads(&value);
}

#[test]
fn a_counter_run_can_move_to_any_dot() {
    let run = |start, seq| {
        let run = Run {
            start,
            total: 1,
            cut_seq: 0,
            cut_total: 0,
        };
        writing(&[("a", seq, Value::Run(run))])
    };
    // A later run with an earlier dot, and a run whose dot already has a tombstone.
    for last in [run(2, 2), with_tombstone(run(1, 9))] {
        let mut value = empty::<Map>(1);
        for delta in [writing(&[("a", 3, Value::Unit)]), run(1, 5), last] {
            let delta = Delta::load(&delta.encode()).expect("it is well-formed");
            assert_eq!(value.apply(&delta), Ok(()));
        }
        assert_loads(&value);
    }
}

mod slow {
    use super::*;

    #[test]
    fn accepted_input_loads_again_and_rejected_input_changes_nothing() {
        for seed in seeds(1100) {
            let random = &mut Random::new(seed);
            let mut values: [Causal<Map>; 2] = [empty(1), empty(2)];
            for _ in 0..16 {
                values.swap(0, random.index(2));
                let [value, other] = &mut values;
                let before = value.encode();
                let is_accepted = step(value, other, random);
                let after = value.encode();
                assert!(is_accepted || after == before, "seed {seed}");
                let loaded = Causal::<Map>::resume(&after, value.replica());
                let loaded = loaded.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                assert!(loaded.encode() == after, "seed {seed}");
            }
        }
    }
}
