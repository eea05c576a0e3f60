//! `CausalState`: editing one, and its laws after a careless `forget`.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use crdt_core::{Causal, CausalState, DuplicateReplicaId, OrSet, PnCounter, PnCounterMap};
use proptest::prelude::*;

use crate::support::{copy, empty, property, replica, update};

fn join<T: crdt_core::Crdt>(one: &CausalState<T>, other: &CausalState<T>) -> CausalState<T> {
    let mut joined = one.clone();
    joined.merge(other).unwrap();
    joined
}

#[test]
fn a_state_continues_under_a_new_id_only() {
    let mut tags = Causal::<OrSet<u8>>::from_state(&CausalState::default(), replica(1)).unwrap();
    update(&mut tags, |tags| tags.insert(&1));
    let state = tags.state();
    let reused = Causal::from_state(&state, replica(1));
    assert_eq!(reused.err(), Some(DuplicateReplicaId(replica(1))));

    let mut next = Causal::from_state(&state, replica(2)).unwrap();
    update(&mut next, |tags| tags.insert(&2));
    assert!(next.view().iter().eq([1, 2]) && state.view().iter().eq([1]));
}

#[test]
fn states_with_the_same_events_and_other_values_differ_until_they_merge() {
    let (mut client, mut server) = (empty::<PnCounter>(1), empty::<PnCounter>(2));
    update(&mut server, |counter| counter.add(5));
    client.merge(&server).unwrap();
    update(&mut client, |counter| counter.reset());
    let mut careless = copy(&client);
    careless.forget([]);
    let increment = update(&mut server, |counter| counter.add(1)).delta;
    client.apply(&increment).unwrap();
    server.merge(&careless).unwrap();

    let (x, y) = (client.state(), server.state());
    assert_eq!((x.view().value(), y.view().value()), (1, 6));
    assert!(x.context() == y.context() && x != y);
    for joined in [join(&x, &y), join(&y, &x)] {
        assert_eq!(joined, x);
    }
    server.merge(&client).unwrap();
    assert_eq!(server.view().value(), 1);
}

#[test]
fn merging_states_is_a_join_after_any_forget() {
    let steps = prop::collection::vec((0..3_usize, 0..8_u8, 0..3_usize), 1..30);
    property(512, steps, |steps| {
        let mut all = [1, 2, 3].map(empty::<PnCounterMap<u8>>);
        for (who, what, other) in steps {
            let key = other as u8 % 2;
            match what {
                0..3 => _ = update(&mut all[who], |map| map.entry(&key).add(1)),
                3 => _ = update(&mut all[who], |map| map.remove(&key)),
                4 => _ = all[who].forget([]),
                _ => {
                    let other = all[other].state();
                    all[who].merge_state(&other)?;
                }
            }
        }
        let [a, b, c] = all.each_ref().map(Causal::state);
        let ab = join(&a, &b);
        prop_assert_eq!(&ab, &join(&b, &a));
        prop_assert_eq!(&join(&ab, &c), &join(&a, &join(&b, &c)));
        prop_assert_eq!(&join(&a, &a), &a);
        prop_assert_eq!(&join(&ab, &b), &ab);
        prop_assert!(a != b || a.view() == b.view());
        Ok(())
    });
}
