//! Implements the benchmark traits for `crdt-core`.

use std::hint::black_box;

use crdt_core::{
    Causal, Crdt, LwwRegister, MvRegister, OrMap, OrSet, PnCounter, ReplicaId, Timestamp,
};

use crate::subject::{Counter, Element, Map, Register, Set};

/// The time of all edits, none of which conflict.
const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

/// A `crdt-core` value under benchmark.
pub struct Ours<T: Crdt>(pub Causal<T>);

fn new<T: Crdt>(replica: u64) -> Ours<T> {
    Ours(Causal::new(ReplicaId::new(replica, 1)))
}

fn fork<T: Crdt>(value: &Ours<T>, replica: u64) -> Ours<T> {
    Ours(
        value
            .0
            .fork(ReplicaId::new(replica, 1))
            .expect("the replica ids differ"),
    )
}

impl<E: Element> Set<E> for Ours<OrSet<E>> {
    fn new(replica: u64) -> Self {
        new(replica)
    }

    fn insert_all(&mut self, elements: impl Iterator<Item = E>) {
        let insert = |set: &mut crdt_core::OrSetEdit<'_, E>| {
            for element in elements {
                set.insert(&element);
            }
        };
        self.0
            .update(insert)
            .expect("the elements are within the limits");
    }

    fn remove(&mut self, element: &E) {
        let removed = self.0.update(|set| set.remove(element));
        black_box(removed.expect("the elements are within the limits"));
    }

    fn contains(&self, element: &E) -> bool {
        self.0.view().contains(element)
    }

    fn merge(&mut self, other: Self) {
        self.0.merge(&other.0).expect("the replica ids differ");
    }

    fn encode(&self) -> Vec<u8> {
        self.0.encode()
    }

    fn decode(bytes: &[u8]) -> Self {
        Self(Causal::load(bytes, ReplicaId::new(9, 1)).expect("the bytes are valid"))
    }
}

impl Counter for Ours<PnCounter> {
    fn new(replica: u64) -> Self {
        new(replica)
    }

    fn fork(&self, replica: u64) -> Self {
        fork(self, replica)
    }

    fn increment(&mut self, times: u64) {
        let add = |counter: &mut crdt_core::PnCounterEdit<'_>| {
            (0..times).for_each(|_| counter.add(black_box(1)));
        };
        self.0.update(add).expect("a counter has no limits");
    }

    fn merge(&mut self, other: Self) {
        self.0.merge(&other.0).expect("the replica ids differ");
    }
}

impl Register for Ours<LwwRegister<u64>> {
    fn new(replica: u64) -> Self {
        new(replica)
    }

    fn set(&mut self, value: u64) {
        let set = self.0.update_at(NOW, |register| register.set(&value));
        black_box(set.expect("the value is within the limits"));
    }
}

impl Register for Ours<MvRegister<u64>> {
    fn new(replica: u64) -> Self {
        new(replica)
    }

    fn set(&mut self, value: u64) {
        let set = self.0.update(|register| register.set(&value));
        black_box(set.expect("the value is within the limits"));
    }
}

impl Map for Ours<OrMap<String, MvRegister<u64>>> {
    fn new(replica: u64) -> Self {
        new(replica)
    }

    fn set_all(&mut self, entries: &[(String, u64)]) {
        let set = |map: &mut crdt_core::OrMapEdit<'_, String, MvRegister<u64>>| {
            for (key, value) in entries {
                map.entry(key).set(value);
            }
        };
        self.0
            .update_at(NOW, set)
            .expect("the entries are within the limits");
    }
}
