//! Tests the serde forms of states, deltas, contexts and replica ids, and merging encoded values.
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

use std::collections::BTreeMap;
use std::fmt::Debug;

use crdt_core::kernel::Dot;
use crdt_core::{
    Causal, CausalState, Context, Delta, DuplicateReplicaId, LoadError, MissingEvents, OrSet,
    ReplicaId,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::support::{empty, replica};

type Numbers = OrSet<u32>;

fn numbers(id: u64, elements: &[u32]) -> Causal<Numbers> {
    let mut set = empty::<Numbers>(id);
    for element in elements {
        set.update(|set| set.insert(element)).unwrap();
    }
    set
}

/// Returns `value` after a round trip through JSON, and after one through postcard.
fn round_trips<T: Serialize + DeserializeOwned>(value: &T) -> [T; 2] {
    let json = serde_json::to_vec(value).unwrap();
    let binary = postcard::to_allocvec(value).unwrap();
    [
        // Unlike a slice, a reader cannot lend its strings to the visitor.
        serde_json::from_reader(&json[..]).unwrap(),
        postcard::from_bytes(&binary).unwrap(),
    ]
}

fn json_error<T: DeserializeOwned + Debug>(json: &str) -> String {
    serde_json::from_str::<T>(json).unwrap_err().to_string()
}

#[test]
fn a_deserialized_delta_has_the_same_effect() {
    let mut ann = numbers(1, &[1, 2, 3]);
    let before = ann.state();
    ann.update(|set| (set.remove(&2), set.insert(&4))).unwrap();
    let delta = ann.delta_since(before.context()).unwrap();
    for copy in round_trips(&delta) {
        assert_eq!(copy.encode(), delta.encode());
        let mut bob = empty::<Numbers>(2);
        bob.merge_state(&before).unwrap();
        bob.apply(&copy).unwrap();
        assert!(bob.view().iter().eq([1, 3, 4]));
        assert_eq!(bob.context(), ann.context());
    }
}

#[test]
fn a_context_keeps_its_gaps_and_seals() {
    let dots = [(1, 1), (1, 5), (2, 3)].map(|(id, seq)| Dot::new(replica(id), seq));
    let mut context = Context::from_iter(dots);
    context.seal(ReplicaId::new(77, 2), 0xfeed);
    assert_eq!(round_trips(&context), [context.clone(), context]);
}

#[test]
fn a_replica_id_can_be_the_key_of_a_map() {
    let names = BTreeMap::from([(ReplicaId::new(u64::MAX, 1), "ann".to_owned())]);
    assert_eq!(round_trips(&names), [names.clone(), names]);
}

#[test]
fn the_serialized_forms_are_stable() {
    let id = ReplicaId::new(1, 2);
    let json = serde_json::to_string(&(id, Context::new())).unwrap();
    assert_eq!(json, r#"["AAAAAAAAAAEAAAAAAAAAAg==","AA=="]"#);

    let delta = numbers(1, &[7]).delta_since(&Context::new()).unwrap();
    let binary = postcard::to_allocvec(&delta).unwrap();
    assert_eq!(binary, postcard::to_allocvec(&delta.encode()).unwrap());
}

#[test]
fn invalid_json_is_rejected_with_the_reason() {
    let delta = numbers(1, &[7]).delta_since(&Context::new()).unwrap();
    let delta = serde_json::to_string(&delta).unwrap();
    let errors = [
        (json_error::<Delta<OrSet<u64>>>(&delta), "different type"),
        (json_error::<Delta<Numbers>>("7"), "an encoded delta"),
        (json_error::<Context>(r#""!""#), "invalid base64"),
        (json_error::<Context>(r#""AAA=""#), "trailing bytes"),
        (json_error::<ReplicaId>(r#""AAAA""#), "end of input"),
    ];
    for (error, reason) in errors {
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_truncated_or_extended_delta_is_rejected() {
    let delta = numbers(1, &[7, 8]).delta_since(&Context::new()).unwrap();
    let bytes = delta.encode();
    let extended = [&bytes[..], &[0]].concat();
    for len in (0..=extended.len()).filter(|len| *len != bytes.len()) {
        let binary = postcard::to_allocvec(&extended[..len]).unwrap();
        let read = postcard::from_bytes::<Delta<Numbers>>(&binary);
        assert!(read.is_err(), "{len} of {} bytes", bytes.len());
    }
}

#[test]
fn merge_encoded_catches_up_where_a_delta_cannot() {
    let mut ann = numbers(1, &[1, 2]);
    let mut bob = ann.fork(replica(2)).unwrap();
    bob.update(|set| set.insert(&3)).unwrap();
    ann.update(|set| set.remove(&1)).unwrap();
    assert_eq!(ann.forget([]), 1);
    assert_eq!(ann.delta_since(bob.context()).unwrap_err(), MissingEvents);

    bob.merge_encoded(&ann.encode()).unwrap();
    // This state contains Ann's own events.
    ann.merge_encoded(&bob.encode()).unwrap();
    assert!(ann.view().iter().eq([2, 3]));
    assert!(bob.view().iter().eq([2, 3]));
    assert_eq!(ann.context(), bob.context());
}

#[test]
fn merge_encoded_ignores_an_earlier_state_of_the_same_replica() {
    let mut ann = numbers(1, &[1]);
    let earlier = ann.encode();
    ann.update(|set| set.remove(&1)).unwrap();
    ann.merge_encoded(&earlier).unwrap();
    assert!(ann.view().is_empty());
}

#[test]
fn a_failed_merge_encoded_changes_nothing() {
    let mut ann = numbers(1, &[1]);
    let before = ann.encode();
    let duplicate = Err(DuplicateReplicaId(replica(1)).into());
    for twin in [numbers(1, &[2]), numbers(1, &[1, 2])] {
        assert_eq!(ann.merge_encoded(&twin.encode()), duplicate);
    }
    let other_type = empty::<OrSet<u64>>(2).encode();
    assert_eq!(ann.merge_encoded(&other_type), Err(LoadError::Shape));
    let extended = [numbers(2, &[2]).encode(), vec![0]].concat();
    let merged = ann.merge_encoded(&extended);
    assert!(matches!(merged, Err(LoadError::Decode(_))), "{merged:?}");
    assert_eq!(ann.encode(), before);
}

#[test]
fn a_state_can_be_sent_after_tombstones_were_collected() {
    let (mut ann, mut bob) = (numbers(1, &[1, 2]), empty::<Numbers>(2));
    bob.merge_state(&ann.state()).unwrap();
    for element in 2..2000 {
        ann.update(|set| (set.insert(&element), set.remove(&element)))
            .unwrap();
    }
    assert_eq!(ann.delta_since(bob.context()).err(), Some(MissingEvents));
    for copy in round_trips(&ann.state()) {
        assert_eq!(copy, ann.state());
        assert_ne!(copy, bob.state());
        let mut bob = bob.fork(replica(3)).unwrap();
        bob.merge_state(&copy).unwrap();
        assert!(bob.view().iter().eq([1]));
    }
}

#[test]
fn a_state_is_a_saved_value_without_peers() {
    let (mut ann, mut bob) = (numbers(1, &[1, 2]), empty::<Numbers>(2));
    ann.receive("a peer's name", &bob.sync_message("ann"))
        .unwrap();
    let mut encoded = postcard::to_allocvec(&ann.state()).unwrap();
    let bytes: Vec<u8> = postcard::from_bytes(&encoded).unwrap();
    let names_peer = |bytes: &[u8]| bytes.windows(6).any(|it| it == b"peer's");
    assert!(names_peer(&ann.save()) && !names_peer(&bytes));
    let loaded = Causal::<Numbers>::load(&bytes, replica(3)).unwrap();
    assert_eq!(loaded.view(), ann.view());

    for at in 0..encoded.len() {
        encoded[at] ^= 1;
        assert!(postcard::from_bytes::<CausalState<Numbers>>(&encoded).is_err());
        encoded[at] ^= 1;
    }
    let json = serde_json::to_string(&CausalState::<Numbers>::default()).unwrap();
    let error = json_error::<CausalState<OrSet<u64>>>(&json);
    assert!(error.contains("a different type"), "{error}");
}

#[test]
fn states_reveal_a_duplicate_id() {
    let (mut state, other) = (numbers(1, &[1]).state(), numbers(1, &[2, 3]).state());
    let error = Err(DuplicateReplicaId(replica(1)));
    assert_eq!(state.merge(&other), error);
    assert!(state.view().iter().eq([1]));
    assert_eq!(empty::<Numbers>(1).merge_state(&other), error);
}
