//! Removed keys and elements don't reach a replica that has never had them.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

use crdt_core::{Causal, CausalState, Context, LwwMap, MissingEvents, OrSet};

use crate::support::{empty, replica, update};
use crate::sync::sync;

type Words = OrSet<String>;

const SECRET: &str = "SECRET";

fn has_secret(bytes: &[u8]) -> bool {
    bytes
        .windows(SECRET.len())
        .any(|it| it == SECRET.as_bytes())
}

/// Returns a replica that has removed the secret, and one that still has it.
fn with_removal() -> (Causal<Words>, Causal<Words>) {
    let mut member = empty::<Words>(1);
    update(&mut member, |set| set.extend([SECRET, "kept"]));
    let lagging = member.fork(replica(2)).unwrap();
    update(&mut member, |set| set.remove(SECRET));
    assert!(has_secret(&member.save()));
    (member, lagging)
}

#[test]
fn a_serialized_state_has_no_removed_element_but_still_removes_it() {
    let (member, mut lagging) = with_removal();
    let bytes = postcard::to_allocvec(&member.state()).unwrap();
    assert!(!has_secret(&bytes));
    let state: CausalState<Words> = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(state, member.state());
    lagging.merge_state(&state).unwrap();
    assert!(lagging.view().iter().eq(["kept"]));
}

#[test]
fn a_new_peer_gets_no_removed_element_whoever_speaks_first() {
    for (has_own_edit, member_begins) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let ((mut member, mut lagging), mut newcomer) = (with_removal(), empty::<Words>(3));
        if has_own_edit {
            update(&mut newcomer, |set| set.insert("own"));
        }
        match member_begins {
            true => sync(&mut member, &mut newcomer),
            false => sync(&mut newcomer, &mut member),
        };
        assert!(!has_secret(&newcomer.save()));

        let mut relay = newcomer.fork(replica(4)).unwrap();
        sync(&mut lagging, &mut relay);
        assert!(!lagging.view().contains(SECRET));
    }
}

#[test]
fn a_peer_only_counts_as_new_once() {
    let ((mut member, _), mut newcomer) = (with_removal(), empty::<Words>(3));
    update(&mut member, |set| {
        set.extend((0..200).map(|n| format!("word {n}")))
    });
    assert!(sync(&mut newcomer, &mut member) > 500);
    update(&mut member, |set| set.remove("kept"));
    assert!(sync(&mut newcomer, &mut member) < 200);
}

#[test]
fn a_new_replica_gets_no_delta_with_removed_elements() {
    let (member, lagging) = with_removal();
    let refused = member.delta_since(&Context::new());
    assert_eq!(refused.err(), Some(MissingEvents));
    assert!(member.delta_since(lagging.context()).is_ok());
}

#[test]
fn the_tombstones_of_keys_that_exist_reveal_nothing() {
    let mut map = empty::<LwwMap<u8, u8>>(1);
    update(&mut map, |map| (map.insert(&1, &1), map.remove(&1)));
    update(&mut map, |map| (map.insert(&1, &2), map.insert(&1, &3)));
    assert!(map.delta_since(&Context::new()).is_ok());
}
