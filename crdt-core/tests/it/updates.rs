//! Clearing registers, changing many elements at once, and fallible updates.

use crdt_core::{
    CountedRegister, DwFlag, EwFlag, GSet, LwwRegister, MvRegister, OrMap, OrSet, Payload,
    RemoveWinsSet, Timestamp, TryEditError,
};
use serde::{Deserialize, Serialize};

use crate::support::{DeltaParts, empty, merged, replica, update};

#[test]
fn an_earlier_concurrent_write_survives_a_clear() {
    let mut a = empty::<LwwRegister<u8>>(1);
    update(&mut a, |r| r.set(&1));
    let mut b = a.fork(replica(2)).unwrap();
    a.update_at(Timestamp::from_millis(20), |r| r.clear())
        .unwrap();
    assert_eq!(merged(&a, &b).view().get(), Ok(None));
    b.update_at(Timestamp::from_millis(10), |r| r.set(&2))
        .unwrap();
    assert_eq!(merged(&a, &b).view().get(), Ok(Some(2)));
}

/// Versions without `clear` must be able to apply it.
#[test]
fn a_clear_is_sent_as_an_ordinary_removal() {
    macro_rules! check {
        ($($register:ident),*) => {$(
            let [cleared, removed] = [true, false].map(|clears| {
                let mut map = empty::<OrMap<u8, $register<u8>>>(1);
                update(&mut map, |map| map.entry(&0).set(&1));
                let updated = update(&mut map, |map| match clears {
                    true => map.entry(&0).clear(),
                    false => map.remove(&0),
                });
                DeltaParts::load(&updated.delta.encode())
            });
            assert_eq!(cleared, removed);
        )*};
    }
    check!(LwwRegister, MvRegister, CountedRegister);
}

#[test]
fn sets_are_extended_with_owned_and_borrowed_elements() {
    let mut words = empty::<GSet<String>>(1);
    update(&mut words, |set| {
        set.extend(["a", "b"]);
        set.extend(["c".to_owned()]);
        set.extend(&["d".to_owned()]);
    });
    assert!(words.view().iter().eq(["a", "b", "c", "d"]));
    let mut blobs = empty::<OrSet<Vec<u8>>>(1);
    update(&mut blobs, |set| set.extend(b"abc".chunks(2)));
    assert!(blobs.view().iter().eq([&b"ab"[..], b"c"]));
}

#[test]
fn extend_and_retain_merge_like_insert_and_remove() {
    macro_rules! race {
        ($set:ident) => {{
            let mut a = empty::<$set<u8>>(1);
            update(&mut a, |set| set.extend(1..=4));
            let mut b = a.fork(replica(2)).unwrap();
            update(&mut a, |set| set.retain(|n| n % 2 == 0));
            update(&mut b, |set| (set.extend([3, 5]), set.remove(&4)));
            Vec::from_iter(merged(&a, &b).view())
        }};
    }
    assert_eq!(race!(OrSet), [2, 3, 5]);
    assert_eq!(race!(RemoveWinsSet), [2, 5]);
}

#[test]
fn setting_a_flag_to_its_current_state_still_wins_a_conflict() {
    macro_rules! check {
        ($flag:ident, $winner:literal) => {
            let mut a = empty::<$flag>(1);
            update(&mut a, |flag| flag.set($winner));
            let mut b = a.fork(replica(2)).unwrap();
            update(&mut a, |flag| flag.set($winner));
            update(&mut b, |flag| flag.set(!$winner));
            assert_ne!(b.view().is_on(), $winner);
            assert_eq!(merged(&a, &b).view().is_on(), $winner);
        };
    }
    check!(EwFlag, true);
    check!(DwFlag, false);
}

#[test]
fn a_failed_try_update_changes_nothing() {
    let mut set = empty::<OrSet<String>>(1);
    update(&mut set, |set| set.insert("kept"));
    let before = set.encode();
    let aborted = set.try_update(|set| {
        set.clear();
        set.insert("new");
        Err::<(), _>("no")
    });
    assert_eq!(aborted.unwrap_err(), TryEditError::Closure("no"));
    let too_long =
        set.try_update(|set| Ok::<_, ()>((set.clear(), set.insert(&"x".repeat(1 << 20)))));
    assert!(matches!(too_long, Err(TryEditError::Edit(_))));
    assert_eq!(set.encode(), before);
}

#[test]
fn a_successful_try_update_returns_its_value_and_delta() {
    /// Lacks `Debug`, which printing the result must not need.
    #[derive(Serialize, Deserialize)]
    struct Secret(u8);

    impl Payload for Secret {}

    let [mut a, mut b] = [1, 2].map(empty::<LwwRegister<Secret>>);
    let time = Timestamp::from_millis(10);
    let result = a.try_update_at(time, |register| {
        register.set(&Secret(1));
        Ok::<_, ()>(7)
    });
    assert!(format!("{result:?}").starts_with("Ok(Updated { value: 7,"));
    b.apply(&result.unwrap().delta).unwrap();
    assert_eq!(b.view().timestamp(), Some(time));
}
