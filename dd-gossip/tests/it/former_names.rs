//! Deprecated names still work.
#![expect(deprecated, reason = "these tests cover the deprecated names")]

use std::ops::Bound;

use crdt_core::Context;
use crdt_core::kernel::{AtomicGroup, DotStore, Link, Record, Tombstone};
use dd_gossip::{RecordsAwaited, Replica, StaleViews, Standby, Time, TombstonesAwaited};

use crate::support::{config, incarnation};

#[test]
fn deprecated_replica_names_are_aliases() {
    let mut replica = Replica::new(config("a", &["b"]), Time::ZERO);
    let views: &Standby = replica.standby();
    assert!(views.view().is_none());
    let reset = replica.reborn(incarnation("a", 2), 7, Time::ZERO);
    assert_eq!(reset.replica_id(), incarnation("a", 2));
    fn same<T>(_: fn(T), _: fn(T)) {}
    same::<StaleViews>(|_: StaleViews| {}, |_: Standby| {});
    same::<Tombstone>(|_: Tombstone| {}, |_: Record| {});
    same::<AtomicGroup>(|_: AtomicGroup| {}, |_: Link| {});
    same::<TombstonesAwaited>(|_: TombstonesAwaited| {}, |_: RecordsAwaited| {});
    replica.flush_now(Time::ZERO);
    assert_eq!(replica.records_awaited(Time::ZERO).of_counters, 0);
    assert_eq!(dd_gossip::MAX_RECORDS, dd_gossip::MAX_TOMBSTONES);
    assert_eq!(dd_gossip::MAX_FLUSH_EVENTS, dd_gossip::MAX_PUSH_EVENTS);
    assert_eq!(crdt_core::MAX_RECORDS, crdt_core::MAX_TOMBSTONES);
}

#[test]
fn deprecated_lease_and_storage_names_are_aliases() {
    fn is_storage<T: dd_gossip::Storage>() {}
    is_storage::<Box<dyn dd_gossip::Files>>();
    let _: fn(dd_gossip::Budget) -> dd_gossip::Lease = dd_gossip::Hand::new;
    let _: dd_gossip::PersistedState = dd_gossip::Kept::default();
    let _: dd_gossip::ReadError = dd_gossip::Unread::Format { found: 2 };
    let hook: dd_gossip::Between<'_> = &mut |_| {};
    let _: dd_gossip::CompactionHook<'_> = hook;
    assert_eq!(dd_gossip::Ended::Took, dd_gossip::ClaimOutcome::Took);
}

#[test]
fn deprecated_dot_store_names_are_aliases() {
    let mut store = DotStore::new();
    assert_eq!((store.record_count(), store.link_count()), (0, 0));
    assert!(store.next_record(Bound::Unbounded).is_none());
    assert_eq!(store.links().count(), 0);
    assert_eq!(store.links_lacked_by(&Context::new()).count(), 0);
    assert_eq!(store.forget_links(|_| true), 0);
    assert_eq!(store.forget_some_links(None, 1, |_| true), (0, None));
}
