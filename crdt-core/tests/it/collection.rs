//! Tombstone collection must not force replicas that keep up to transfer the whole value.

use crdt_core::limits::MAX_TOMBSTONES;
use crdt_core::{Causal, Crdt, LwwMap, OrSet, PnCounterMap};

use crate::support::{empty, replica, store_of, update};

const LIMIT: u32 = MAX_TOMBSTONES as u32;

/// Returns the replica that ran `fill`, and another one with the same value.
fn pair<T: Crdt>(fill: impl FnOnce(&mut T::Edit<'_>)) -> (Causal<T>, Causal<T>) {
    let mut a = empty(1);
    update(&mut a, fill);
    let b = a.fork(replica(2)).expect("the id is new");
    (a, b)
}

#[track_caller]
fn catch_up<T: Crdt>(behind: &mut Causal<T>, ahead: &Causal<T>) {
    let delta = ahead.delta_since(behind.context());
    let delta = delta.expect("the tombstones are still there");
    behind.apply(&delta).expect("the delta fits");
}

#[test]
fn exempt_tombstones_do_not_count_towards_the_limit() {
    let exempt = 0..LIMIT + 100;
    let (mut a, mut b) =
        pair::<PnCounterMap<u32>>(|map| exempt.clone().for_each(|key| map.entry(&key).add(1)));
    for key in exempt.clone() {
        update(&mut b, |map| map.remove(&key));
    }
    for key in exempt.end..exempt.end + LIMIT {
        update(&mut b, |map| map.entry(&key).add(1));
        update(&mut b, |map| map.remove(&key));
    }
    catch_up(&mut a, &b);
    assert!(a.view().is_empty());
}

#[test]
fn collection_spares_the_newest_tombstones() {
    let keys = 0..4 * LIMIT;
    let (mut a, mut b) =
        pair::<LwwMap<u32, u8>>(|map| keys.clone().for_each(|key| map.insert(&key, &0)));
    for key in keys {
        update(&mut b, |map| map.insert(&key, &1));
        if key % 500 == 0 {
            catch_up(&mut a, &b);
            assert!(store_of(&b).tombstone_count() <= MAX_TOMBSTONES);
        }
    }
}

#[test]
fn one_update_cannot_exceed_the_limit() {
    let (mut set, _) = pair::<OrSet<u32>>(|set| (0..=LIMIT).for_each(|n| _ = set.insert(&n)));
    update(&mut set, |set| (0..=LIMIT).for_each(|n| _ = set.remove(&n)));
    assert!(store_of(&set).tombstone_count() <= MAX_TOMBSTONES);
}

#[test]
fn forget_stops_at_an_event_that_a_peer_is_missing() {
    let (mut a, mut b) = pair::<OrSet<u32>>(|set| set.extend(&[1, 2]));
    let mut c = a.fork(replica(3)).expect("the id is new");
    let before_gap = update(&mut a, |set| set.remove(&1)).delta;
    update(&mut a, |set| set.insert(&3));
    let after_gap = update(&mut a, |set| set.remove(&2)).delta;
    for delta in [before_gap, after_gap] {
        b.apply(&delta).expect("nothing was collected");
        c.apply(&delta).expect("nothing was collected");
    }
    assert_eq!(a.forget([b.context(), c.context()]), 1);
    // `c` has the same gap as `b`, and only `a`'s context reveals the missing event.
    assert_eq!(c.forget([a.context(), b.context()]), 1);
    catch_up(&mut c, &a);
    catch_up(&mut b, &c);
    assert_eq!(a.forget([b.context(), c.context()]), 1);
}
