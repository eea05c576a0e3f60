//! An ordered delta leaves out the earlier writers of a field, so a tombstone has two forms.

use crdt_core::kernel::{EditState, OrderedDelta, UntypedValue, ValueChange};
use crdt_core::{Causal, MvRegister};

use super::sync::sync;
use crate::support::{replica, store_of, update};

/// This type shows every write that a tombstone fails to cover.
type Field = MvRegister<u64>;

const WRITERS: u64 = 40;

/// Returns a copy of `value` with the id `id`.
fn typed(value: &UntypedValue, id: u64) -> Causal<Field> {
    let fork = |it: &mut Causal<Field>| it.fork(replica(id)).expect("the id is new");
    (value.clone()).edit(replica(1000), &mut EditState::default(), fork)
}

/// Lets the id `writer` overwrite the field, and returns the encoded delta.
fn overwrite(value: &mut UntypedValue, writer: u64) -> Vec<u8> {
    let before = value.clone();
    let set = |it: &mut Causal<Field>| _ = update(it, |field| field.set(&writer));
    value.edit(replica(writer), &mut EditState::default(), set);
    match before.change_to(value) {
        ValueChange::Delta(bytes) => bytes,
        other => panic!("{other:?}"),
    }
}

fn apply(value: &mut UntypedValue, delta: &[u8]) {
    value.apply(&OrderedDelta::decode(delta).expect("the delta is valid"));
}

/// Returns a value with one write. The change from an empty one would be the whole value.
fn first_value() -> UntypedValue {
    let mut value = UntypedValue::default();
    let set = |it: &mut Causal<Field>| _ = update(it, |field| field.set(&1));
    value.edit(replica(1), &mut EditState::default(), set);
    value
}

/// Returns the value after each of the writers.
fn history() -> Vec<UntypedValue> {
    let mut value = first_value();
    let step = |writer| {
        overwrite(&mut value, writer);
        value.clone()
    };
    (2..=WRITERS).map(step).collect()
}

fn longest_tombstone(value: &Causal<Field>) -> usize {
    let all = Vec::from_iter(store_of(value).tombstones());
    all.iter()
        .map(|(_, it)| it.seen.origins())
        .max()
        .unwrap_or(0)
}

fn shown(value: &Causal<Field>) -> Vec<u64> {
    let mut values = value.view().values().expect("the payloads are valid");
    values.sort_unstable();
    values
}

#[test]
fn the_reader_restores_the_writers_that_a_delta_leaves_out() {
    let (mut writer, mut reader) = (first_value(), first_value());
    for id in 2..=WRITERS {
        let delta = overwrite(&mut writer, id);
        assert!(id < 20 || delta.len() < 100, "{} at {id}", delta.len());
        apply(&mut reader, &delta);
        assert_eq!(typed(&reader, 500).encode(), typed(&writer, 500).encode());
    }
}

#[test]
fn the_short_and_the_long_form_of_a_tombstone_merge_in_both_directions() {
    let history = history();
    let base = history.last().expect("there are writers");
    let (mut long, mut short) = (base.clone(), base.clone());
    let delta = overwrite(&mut long, 100);
    // Without the old tombstone, the reader has nothing to copy.
    short.collect_all();
    apply(&mut short, &delta);
    let forms = [&long, &short].map(|it| longest_tombstone(&typed(it, 500)));
    assert_eq!(forms, [WRITERS as usize, 1]);

    for (into, from) in [(&long, &short), (&short, &long)] {
        let mut joined = into.clone();
        joined.join(from);
        let loaded = UntypedValue::decode(&joined.encode()).expect("the result loads");
        assert_eq!(shown(&typed(&loaded, 500)), [100]);

        // A concurrent write makes the merge do its work.
        let (mut merged, mut other) = (typed(into, 501), typed(from, 502));
        let mut concurrent = typed(base, 503);
        update(&mut concurrent, |field| field.set(&503));
        other.merge(&concurrent).expect("no id was used twice");
        merged.merge(&other).expect("no id was used twice");
        assert_eq!(shown(&merged), [100, 503]);

        // No earlier value returns, from a replica of any age.
        for earlier in history.iter().step_by(7) {
            let mut device = typed(earlier, 504);
            let mut server = Causal::load(&merged.save(), replica(505)).expect("the result loads");
            sync(&mut device, &mut server);
            assert_eq!(shown(&device), [100, 503]);
        }
    }
}
