//! Values and deltas that an application saved with `encode`. The header selects the type.

use crdt_core::{Causal, Delta, ReplicaId, Timestamp};
use dd_testkit::vectors::{Op, VectorType};
use serde_json::{Value, json};

/// Calls a generic function for one type of each layout.
macro_rules! for_each_type {
    ($function:ident($argument:expr)) => {
        use crdt_core::{
            CountedRegister, DwFlag, List, LwwMap, MaxRegister, MvRegister, OrMap, OrSet,
            PnCounter, RemoveWinsSet,
        };
        $function::<PnCounter>($argument);
        $function::<RemoveWinsSet<String>>($argument);
        $function::<CountedRegister<String>>($argument);
        $function::<MaxRegister<i64>>($argument);
        $function::<DwFlag>($argument);
        $function::<MvRegister<String>>($argument);
        $function::<LwwMap<String, String>>($argument);
        $function::<List<String>>($argument);
        $function::<OrMap<String, OrSet<String>>>($argument);
        $function::<OrMap<String, PnCounter>>($argument);
    };
}
pub(crate) use for_each_type;

/// Applies each of a list of operations that `T` has, and returns the deltas.
pub(crate) fn edit<T: VectorType>(value: &mut Causal<T>) -> Vec<Delta<T>> {
    let operations = json!([
        ["set", "x"],
        ["set", 7],
        ["add", 3],
        ["reset"],
        ["add", -1],
        ["enable"],
        ["disable"],
        ["insert", "x"],
        ["insert", "y"],
        ["put", "x", "v"],
        ["put", "y", "v"],
        ["insert", "x", "m"],
        ["insert", "y", "m"],
        ["add", "x", 3],
        ["add", "y", 3],
        ["push_back", "a"],
        ["push_front", "b"],
        ["insert", 1, "c"],
        ["pop_back"],
        ["remove", "x"],
    ]);
    let mut deltas = Vec::new();
    for operation in operations.as_array().into_iter().flatten() {
        let Some([Value::String(name), args @ ..]) = operation.as_array().map(Vec::as_slice) else {
            unreachable!("an operation is a name and its arguments");
        };
        let clock = Timestamp::default();
        let op = Op { name, args, clock };
        if let Ok(done) = value.try_update_at(clock, |edit| T::apply(edit, &op)) {
            deltas.push(done.delta);
        }
    }
    deltas
}

pub(crate) fn edited<T: VectorType>(replica: u64) -> (Causal<T>, Vec<Delta<T>>) {
    let mut value = Causal::new(ReplicaId::new(replica, 1));
    let deltas = edit(&mut value);
    assert!(!deltas.is_empty(), "the type has none of the operations");
    (value, deltas)
}

fn add_seeds<T: VectorType>(seeds: &mut Vec<Vec<u8>>) {
    let (mut value, deltas) = edited::<T>(2);
    seeds.extend(deltas.iter().map(Delta::encode));
    seeds.push(value.encode());
    let (other, _) = edited::<T>(1);
    value.merge(&other).expect("the replica ids differ");
    edit(&mut value);
    seeds.push(value.encode());
    let missing = value.delta_since(other.context());
    seeds.push(missing.expect("nothing was forgotten").encode());
    value.forget([other.context()]);
    seeds.push(value.encode());
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for_each_type!(add_seeds(&mut seeds));
    seeds
}

/// Checks that an accepted value can be read, changed, saved and loaded.
pub(crate) fn check<T: VectorType>(mut value: Causal<T>) {
    // A payload that does not decode is an error for the reader, and not a finding.
    drop(T::read(&value.view()));
    assert_loads(&value, &value.save());
    edit(&mut value);
    assert_loads(&value, &value.encode());
}

fn assert_loads<T: VectorType>(value: &Causal<T>, saved: &[u8]) {
    let loaded = Causal::<T>::resume(saved, value.replica());
    assert_eq!(
        loaded.expect("a saved value loads").encode(),
        value.encode()
    );
}

fn load<T: VectorType>(input: &[u8]) {
    if let Ok(loaded) = Causal::<T>::load(input, ReplicaId::new(3, 1)) {
        let (mut value, _) = edited::<T>(1);
        if value.merge(&loaded).is_ok() {
            check(value);
        }
        check(loaded);
    }
    if let Ok(delta) = Delta::<T>::load(input) {
        Delta::<T>::load(&delta.encode()).expect("a saved delta loads");
        delta.decompose();
        let (mut value, _) = edited::<T>(1);
        let before = value.encode();
        match value.apply(&delta) {
            Ok(()) => check(value),
            Err(_) => assert_eq!(value.encode(), before, "a rejected delta had effect"),
        }
    }
}

pub(crate) fn run(input: &[u8]) {
    for_each_type!(load(input));
}
