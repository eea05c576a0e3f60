//! Compares loading a file with the reference, which applies one record at a time.

use alloc::vec::Vec;

use super::Replay;
use crate::checksummed::{Kind, hash};
use crate::collection::collect_below_floor;
use crate::journal::frame::Frames;
use crate::{
    Causal, CountedRegister, Crdt, FileWrite, LwwRegister, OrMap, OrSet, PnCounter, ReplicaId,
    Shape,
};

const NOW: crate::Timestamp = crate::Timestamp::from_bits(1);

type Counters = OrMap<u8, OrMap<u8, PnCounter>>;
type Registers = OrMap<u8, OrMap<u8, LwwRegister<u64>>>;
type Sets = OrMap<u8, OrSet<u8>>;

const READER: ReplicaId = ReplicaId::new(0, 0);
/// More writers than it takes for a path to be crowded.
const WRITERS: usize = 12;

/// Checks that `file` loads as its records do one by one, and returns their number.
#[track_caller]
fn compare<T: Crdt>(file: &[u8]) -> usize {
    let mut frames = Frames::new(file);
    let saved = frames.next().unwrap().unwrap();
    let (mut value, peers) = Causal::<T>::load(saved, READER).unwrap().into_parts();
    let (mut replay, mut records) = (Replay::new(&value.store), 0);
    let mut ignored = value.clone();
    while let Some(envelope) = frames.next().unwrap() {
        let record = Kind::Record.open(&Shape::of::<T>(), envelope).unwrap();
        let apply = |unit: &_, _: &_| {
            value.store.apply(unit, &mut ());
        };
        replay.add(&mut ignored, record, 0, &mut (), apply).unwrap();
        value.store.merge_context(&replay.context, &replay.floor);
        records += 1;
    }
    if !replay.floor.is_empty() {
        collect_below_floor(&mut value.store);
    }
    let expected = Causal::<T>::from_parts(value, peers).encode();
    assert!(Causal::<T>::load(file, READER).unwrap().encode() == expected);
    records
}

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = u64::from_le_bytes(hash(&self.0.to_le_bytes()));
        (self.0 % end as u64) as usize
    }

    fn id(&mut self) -> ReplicaId {
        ReplicaId::new(self.below(usize::MAX) as u64, 1)
    }
}

/// Compares the files of a replica that gets the concurrent `edit`s of many others. An edit gets a
/// number below 20 that selects its kind, and two keys.
fn compare_random_files<T: Crdt>(edit: fn(&mut T::Edit<'_>, usize, u8, u8)) {
    let mut most_records = 0;
    for seed in 0..6 {
        let random = &mut Random(seed);
        let mut all = Vec::from_iter((0..WRITERS).map(|_| Causal::<T>::new(random.id())));
        // A larger value leaves room for more records.
        for key in 2..=u8::MAX {
            all[0]
                .update_at(NOW, |value| edit(value, 19, key, key))
                .unwrap();
        }
        let mut file = Vec::new();
        for _ in 0..300 {
            let [writer, reader] = [(); 2].map(|()| random.below(WRITERS));
            let (kind, [outer, inner]) =
                (random.below(20), [(); 2].map(|()| random.below(2) as u8));
            let updated = all[writer].update_at(NOW, |value| edit(value, kind, outer, inner));
            updated.unwrap();
            for (to, from) in [(0, writer), (reader, 0)] {
                // With some seeds, the readers never catch up, so that all edits are concurrent.
                if to == from || to > 0 && random.below(2) < seed as usize % 3 {
                    continue;
                }
                match all[from].delta_since(all[to].context()) {
                    Ok(delta) => all[to].apply(&delta).unwrap(),
                    Err(_) => {
                        let whole = all[from].encode();
                        all[to].merge_encoded(&whole).unwrap();
                    }
                }
            }
            if reader > 0 && random.below(8) == 0 {
                all[reader] = all[reader].fork(random.id()).unwrap();
            }
            if random.below(60) == 0 {
                let seen = Vec::from_iter(all.iter().map(|it| it.context().clone()));
                all[reader % 2].forget(&seen);
            }
            let Some(write) = all[0].save_changes() else {
                continue;
            };
            match &write {
                FileWrite::Append { bytes, .. } => file.extend(bytes),
                FileWrite::Replace(bytes) => file.clone_from(bytes),
            }
            all[0].mark_saved(&write);
            if random.below(3) == 0 {
                most_records = most_records.max(compare::<T>(&file));
            }
        }
    }
    assert!(most_records > WRITERS, "{most_records}");
}

#[test]
fn files_of_counters_load_like_their_single_records() {
    compare_random_files::<Counters>(|all, kind, outer, inner| match kind {
        0 => _ = all.remove(&outer),
        1..5 => _ = all.entry(&outer).entry(&inner).reset(),
        _ => all.entry(&outer).entry(&inner).add(1),
    });
}

#[test]
fn files_of_registers_load_like_their_single_records() {
    compare_random_files::<Registers>(|all, kind, outer, inner| match kind {
        0 => _ = all.remove(&outer),
        1..5 => _ = all.entry(&outer).remove(&inner),
        _ => all.entry(&outer).entry(&inner).set(&(kind as u64)),
    });
}

#[test]
fn files_of_sets_load_like_their_single_records() {
    compare_random_files::<Sets>(|all, kind, outer, inner| match kind {
        0 => _ = all.remove(&outer),
        1..8 => _ = all.entry(&outer).remove(&inner),
        _ => _ = all.entry(&outer).insert(&inner),
    });
}

#[test]
fn files_that_mix_runs_and_values_load_like_their_single_records() {
    compare_random_files::<OrMap<u8, CountedRegister<u8>>>(|all, kind, key, value| match kind {
        0 => _ = all.remove(&key),
        1..8 => all.entry(&key).set(&value),
        _ => all.entry(&key).add(1),
    });
}

#[test]
fn files_of_0_1_6_load_like_their_single_records() {
    let records = [
        compare::<Counters>(include_bytes!("counters_0_1_6.bin")),
        compare::<Registers>(include_bytes!("registers_0_1_6.bin")),
        compare::<Sets>(include_bytes!("sets_0_1_6.bin")),
    ];
    assert!(records.iter().all(|count| *count > 8), "{records:?}");
}
