//! Updating, merging, encoding and decoding each data type.

use std::hint::black_box;
use std::ops::Range;

use benches::spread;
use crdt_core::{
    Causal, CountedRegister, Crdt, DwFlag, EwFlag, GCounter, GSet, Joined, Lattice, List, LwwMap,
    LwwRegister, MaxRegister, MinRegister, MovableList, MvRegister, OrMultiMap, OrSet, Payload,
    PnCounter, PnCounterMap, RemoveWinsSet, ReplicaId, Timestamp,
};
use criterion::{BatchSize, Criterion};
use serde::{Deserialize, Serialize};

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// Number of updates that build a value. Collections end up with this many elements.
const UPDATES: u64 = 1_000;

/// A minimal lattice: bits that are joined with OR.
#[derive(Default, Serialize, Deserialize)]
struct Bits(u64);

impl Payload for Bits {}

impl Lattice for Bits {
    const NAME: &'static str = "bits";

    fn join(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

pub(crate) fn bench(c: &mut Criterion) {
    bench_type::<GCounter>(c, "GCounter", |counter, _| counter.add(1));
    bench_type::<PnCounter>(c, "PnCounter", |counter, _| counter.add(1));
    bench_type::<EwFlag>(c, "EwFlag", |flag, _| flag.enable());
    bench_type::<DwFlag>(c, "DwFlag", |flag, _| flag.disable());
    bench_type::<LwwRegister<u64>>(c, "LwwRegister", |register, n| register.set(&n));
    bench_type::<MvRegister<u64>>(c, "MvRegister", |register, n| register.set(&n));
    bench_type::<CountedRegister<u64>>(c, "CountedRegister", |register, n| register.set(&n));
    bench_type::<MaxRegister<u64>>(c, "MaxRegister", |register, n| register.raise(&n));
    bench_type::<MinRegister<u64>>(c, "MinRegister", |register, n| register.lower(&!n));
    bench_type::<MovableList<LwwRegister<u64>>>(c, "MovableList", |list, n| {
        list.insert(n as usize / 2).1.set(&n);
    });
    bench_type::<GSet<u64>>(c, "GSet", |set, n| {
        set.insert(&spread(n));
    });
    bench_type::<OrSet<u64>>(c, "OrSet", |set, n| {
        set.insert(&spread(n));
    });
    bench_type::<RemoveWinsSet<u64>>(c, "RemoveWinsSet", |set, n| {
        set.insert(&spread(n));
    });
    bench_type::<LwwMap<u64, u64>>(c, "LwwMap", |map, n| map.insert(&spread(n), &n));
    bench_type::<PnCounterMap<u64>>(c, "PnCounterMap", |map, n| map.entry(&spread(n)).add(1));
    bench_type::<OrMultiMap<u64, u64>>(c, "OrMultiMap", |map, n| {
        map.entry(&(n % 100)).insert(&n);
    });
    bench_type::<List<u64>>(c, "List", |list, n| list.push_back(&n));
    bench_type::<Joined<Bits>>(c, "Joined", |value, n| {
        value.update(|bits| bits.0 |= 1 << (n % 64));
    });
}

/// Benchmarks the type `T`, where `edit` makes the `n`-th update.
fn bench_type<T: Crdt>(c: &mut Criterion, name: &str, edit: fn(&mut T::Edit<'_>, u64)) {
    let update = |value: &mut Causal<T>, n| {
        let updated = value.update_at(NOW, |value| edit(value, n));
        black_box(updated.expect("the update is within the limits"));
    };
    let build = |replica, updates: Range<u64>| {
        let mut value = Causal::<T>::new(ReplicaId::new(replica, 1));
        updates.for_each(|n| update(&mut value, n));
        value
    };
    // Half of the updates overlap.
    let ours = build(1, 0..UPDATES);
    let theirs = build(2, UPDATES / 2..UPDATES * 3 / 2);
    let bytes = ours.encode();
    let load = || Causal::<T>::load(&bytes, ReplicaId::new(3, 1)).expect("the bytes are valid");

    let mut group = c.benchmark_group(format!("types/{name}"));
    group.bench_function("update", |b| {
        b.iter_batched_ref(
            load,
            |value| update(value, UPDATES),
            BatchSize::NumIterations(64),
        );
    });
    group.bench_function("merge", |b| {
        let merge = |value: &mut Causal<T>| value.merge(&theirs).expect("the ids differ");
        b.iter_batched_ref(load, merge, BatchSize::NumIterations(64));
    });
    group.bench_function("encode", |b| b.iter(|| ours.encode()));
    group.bench_function("decode", |b| b.iter_with_large_drop(load));
    group.finish();
}
