//! Counters and registers with many writers, whose events are applied and loaded in a single pass.

use crdt_core::kernel::codec::Writer;
use crdt_core::kernel::{ChangeObserver, DotStore, EntryRef, Unit, VersionVector};
use crdt_core::{Causal, Context, CountedRegister, LoadError, LwwRegister, Name, OrMap, PnCounter};

use crate::support::random::{Random, seeds};
use crate::support::{DeltaParts, copy, empty, kernel_state, merged, replica, store_of, update};

type Stock = OrMap<u8, CountedRegister<u8>>;

/// Applies `unit` one event at a time, which never takes the single pass.
fn apply_singly(
    store: &mut DotStore,
    unit: &Unit,
    brings: &Context,
    observer: &mut dyn ChangeObserver,
) {
    let known = store.context().clone();
    let mut apply = |part: Unit| {
        // A tombstone and its entry share a dot, so keep the context from growing.
        store.apply_events(&part, &[], observer);
    };
    for tombstone in &unit.tombstones {
        apply(Unit {
            tombstones: vec![tombstone.clone()],
            ..Unit::default()
        });
    }
    for (path, entries) in &unit.adds {
        for entry in entries.iter().filter(|it| !known.contains(it.dot)) {
            apply(Unit {
                adds: vec![(path.clone(), vec![entry.clone()])],
                ..Unit::default()
            });
        }
    }
    store.merge_context(brings, &VersionVector::new());
}

/// Sums a hash of each live entry, as the digest and the store's fingerprint do.
struct Sum;

impl ChangeObserver for Sum {
    fn follow(&mut self, _: &[Name], old: Option<EntryRef<'_>>, new: Option<EntryRef<'_>>) -> u128 {
        let hash = |entry: EntryRef<'_>| {
            let bytes = format!("{entry:?}").into_bytes().into_iter();
            bytes.fold(0, |sum: u128, byte| {
                sum.wrapping_mul(131) ^ u128::from(byte)
            })
        };
        new.map_or(0, hash).wrapping_sub(old.map_or(0, hash))
    }
}

/// Returns replicas that have edited two counters, and have only seen some of each other's edits.
fn replicas(random: &mut Random) -> Vec<Causal<Stock>> {
    let mut all: Vec<_> = (0..24).map(|_| Causal::<Stock>::new(random.id())).collect();
    let removals = 1 + random.below(40);
    for _ in 0..200 {
        let [at, from] = [(); 2].map(|()| random.index(all.len()));
        if random.percent(15) {
            let from = copy(&all[from]);
            all[at].merge(&from).expect("the ids are distinct");
        }
        let key = u8::from(random.percent(20));
        update(&mut all[at], |map| match random.percent(removals) {
            false => map.entry(&key).add(1),
            true if random.percent(30) => _ = map.clear(),
            true if random.percent(50) => _ = map.remove(&key),
            true => map.entry(&key).set(&7),
        });
    }
    all
}

/// Records each change that it is told of.
#[derive(Default)]
struct Changes(Vec<String>);

impl ChangeObserver for Changes {
    fn follow(
        &mut self,
        path: &[Name],
        old: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        self.0.push(format!("{path:?}: {old:?} to {new:?}"));
        Sum.follow(path, old, new)
    }
}

#[test]
fn many_values_at_one_path_are_added_as_they_are_one_at_a_time() {
    type Registers = OrMap<u8, LwwRegister<u64>>;
    for seed in seeds(60) {
        let random = &mut Random::new(seed);
        let mut writers = Vec::from_iter((0..20).map(|_| Causal::<Registers>::new(random.id())));
        for writer in &mut writers {
            // An overwrite has a tombstone, with which its value can take a faster path.
            for value in 0..=random.below(seed % 2 + 1) {
                update(writer, |map| map.entry(&0).set(&value));
            }
        }
        let sender = writers.iter().fold(empty(1), |sum, it| merged(&sum, it));
        // The receiver has some of the values, and the removals of some that it never saw.
        let mut receiver = empty::<Registers>(2);
        for writer in &mut writers[..seed as usize % 10] {
            let removal = match random.below(3) {
                0 => writer.update(|map| _ = map.remove(&0)),
                1 => writer.update(|map| _ = map.clear()),
                _ => {
                    receiver = merged(&receiver, writer);
                    continue;
                }
            };
            let removal = removal.expect("it is small").delta;
            assert_eq!(receiver.apply(&removal), Ok(()));
        }
        let delta = sender.delta_since(&Context::new());
        let DeltaParts { unit, brings, .. } =
            DeltaParts::load(&delta.expect("nothing was collected").encode());
        assert_eq!(unit.adds[0].1.len(), writers.len());

        let [mut singly, mut at_once] = [(); 2].map(|()| store_of(&receiver));
        let [mut expected, mut changes] = [(); 2].map(|()| Changes::default());
        apply_singly(&mut singly, &unit, &brings, &mut expected);
        at_once.apply(&unit, &mut changes);
        at_once.merge_context(&brings, &VersionVector::new());
        assert_eq!(
            (&at_once, at_once.sum()),
            (&singly, singly.sum()),
            "seed {seed}"
        );
        assert_eq!(at_once.dot_count(), singly.dot_count(), "seed {seed}");
        expected.0.sort();
        changes.0.sort();
        assert_eq!(changes.0, expected.0, "seed {seed}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_single_pass_has_the_same_result_as_one_event_at_a_time() {
        let mut crowds = [0; 2];
        for seed in seeds(40) {
            let all = replicas(&mut Random::new(seed));
            let [sender, receiver] = [&all[..20], &all[18..]]
                .map(|some| some.iter().fold(empty(1), |sum, it| merged(&sum, it)));
            let delta = sender.delta_since(receiver.context());
            let DeltaParts { unit, brings, .. } =
                DeltaParts::load(&delta.expect("nothing was collected").encode());
            let mut tombstones = unit.tombstones.chunk_by(|one, next| one.0 == next.0);
            crowds[0] += usize::from(tombstones.any(|at_path| at_path.len() > 8));
            crowds[1] += usize::from(unit.adds.iter().any(|(_, entries)| entries.len() > 8));

            let [mut singly, mut at_once] = [(); 2].map(|()| store_of(&receiver));
            apply_singly(&mut singly, &unit, &brings, &mut ());
            at_once.recompute_sum(&mut Sum);
            at_once.apply(&unit, &mut Sum);
            at_once.merge_context(&brings, &VersionVector::new());
            assert_eq!(at_once, singly, "seed {seed}");
            singly.recompute_sum(&mut Sum);
            assert_eq!(at_once.sum(), singly.sum(), "seed {seed}");
            assert_eq!(at_once.tombstone_count(), singly.tombstone_count());
            // This also loads the merged value.
            let whole = store_of(&merged(&receiver, &sender));
            assert!(at_once.root() == whole.root(), "seed {seed}");
            assert_eq!(whole.tombstone_count(), singly.tombstone_count());
        }
        assert!(crowds.iter().all(|count| *count >= 5), "{crowds:?}");
    }
}

fn counter_with_resets(count: u64) -> Causal<PnCounter> {
    let mut counter = empty::<PnCounter>(0);
    for start in 1..=count {
        counter = counter.fork(replica(start)).expect("the id is new");
        update(&mut counter, |counter| (counter.reset(), counter.add(1)));
    }
    counter
}

/// The summaries of the tree must list every new origin, or a later search would skip its events.
#[test]
fn a_replica_passes_on_the_many_writers_that_it_got_at_once() {
    let mut counter = empty::<OrMap<u8, PnCounter>>(0);
    let mut contexts = Vec::new();
    for start in 1..=100 {
        contexts.push(counter.context().clone());
        counter = counter.fork(replica(start)).expect("the id is new");
        update(&mut counter, |map| map.entry(&0).add(1));
    }
    let mut relay = empty(200);
    let all = counter.delta_since(relay.context());
    assert_eq!(relay.apply(&all.expect("nothing was collected")), Ok(()));
    assert_eq!(kernel_state(&relay), kernel_state(&counter));
    for context in &contexts {
        let [relayed, direct] = [&relay, &counter].map(|it| it.delta_since(context));
        assert_eq!(relayed.map(|it| it.encode()), direct.map(|it| it.encode()));
    }
}

#[test]
fn loading_many_resets_still_rejects_an_impossible_one() {
    let counter = counter_with_resets(20);
    let delta = counter.delta_since(&Context::new());
    let intact = DeltaParts::load(&delta.expect("nothing was collected").encode());
    let load = |change: fn(&mut Unit)| {
        let mut unit = intact.unit.clone();
        change(&mut unit);
        let mut w = Writer::new();
        w.byte(1);
        w.bytes(&intact.shape);
        counter.context().encode(&mut w);
        VersionVector::new().encode(&mut w);
        unit.encode(&mut w);
        Causal::<PnCounter>::load(&w.finish(), replica(99)).map(|it| it.view().value())
    };
    assert_eq!(load(|_| {}), Ok(1));
    let impossible: [fn(&mut Unit); 3] = [
        // One tombstone covers another.
        |unit| {
            let first = unit.tombstones[0].1.clone();
            let other = &mut unit.tombstones[5].1;
            (other.seen, other.cuts) = (first.seen, first.cuts);
        },
        // A tombstone cuts the live run.
        |unit| {
            let live = unit.adds[0].1[0].dot;
            let other = &mut unit.tombstones[5].1;
            let cuts = other.cuts.iter().map(|(run, cut)| {
                let (mut run, mut cut) = (run.clone(), *cut);
                (run.replica, run.start, cut.newest) = (live.replica, live.seq, live.seq);
                (run, cut)
            });
            other.cuts = cuts.collect();
        },
        // A tombstone's event is not in the context.
        |unit| unit.tombstones[5].1.dot.seq += 10,
    ];
    for change in impossible {
        assert!(matches!(load(change), Err(LoadError::Decode(_))));
    }
}
