//! Deprecated names still work.
#![expect(deprecated, reason = "these tests cover the deprecated names")]

use dd_gossip::{
    MemoryPolicy, RecordsAwaited, Replica, StaleViews, Standby, Time, TombstonesAwaited,
};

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
    same::<TombstonesAwaited>(|_: TombstonesAwaited| {}, |_: RecordsAwaited| {});
    replica.flush_now(Time::ZERO);
    assert_eq!(replica.records_awaited(Time::ZERO).of_counters, 0);
    assert_eq!(dd_gossip::MAX_RECORDS, dd_gossip::MAX_TOMBSTONES);
    assert_eq!(dd_gossip::MAX_FLUSH_EVENTS, dd_gossip::MAX_PUSH_EVENTS);
    assert_eq!(crdt_core::MAX_RECORDS, crdt_core::MAX_TOMBSTONES);
}

#[test]
fn each_deprecated_memory_setter_changes_only_its_part_of_the_policy() {
    let mut replica = Replica::new(config("a", &["b"]), Time::ZERO);
    replica.set_memory_pressure(Time::ZERO, true);
    replica.pause_intake(Time::ZERO, true);
    replica.set_tombstone_budget(7);
    replica.cap_never_records(1000);
    replica.set_eviction_target(45);
    replica.set_memory_ceiling(Some(400));
    let mut expected = MemoryPolicy::default();
    expected.is_under_pressure = true;
    expected.pauses_intake = true;
    expected.tombstone_budget = Some(7);
    expected.max_never_bytes = Some(50);
    expected.eviction_percent = 45;
    expected.snapshot_room = Some(300);
    assert_eq!(replica.memory_policy(), expected);

    replica.set_idle(true);
    expected.is_idle = true;
    assert_eq!(replica.memory_policy(), expected);
    replica.set_strict_ceiling(true);
    expected.is_snapshot_room_strict = true;
    assert_eq!(replica.memory_policy(), expected);
    replica.pause_removals(true);
    expected.pauses_removals = true;
    assert_eq!(replica.memory_policy(), expected);

    replica.set_eviction(Time::ZERO, Vec::new(), 1000);
    expected.eviction_percent = 90;
    assert_eq!(replica.memory_policy(), expected);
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

/// Compares the separate memory getters with the readings. Call this during a transfer.
pub(crate) fn assert_deprecated_readings_agree(replica: &Replica) {
    let readings = replica.memory_readings();
    assert_eq!(replica.is_sending(), readings.is_sending);
    assert_eq!(
        replica.lacks_room_to_catch_up(),
        readings.lacks_room_to_catch_up
    );
    let Some(staged) = readings.staged else {
        return assert_eq!(replica.staged_bytes(), None);
    };
    assert_eq!(replica.staged_bytes(), Some((&staged.sender, staged.bytes)));
    assert_eq!(replica.staged_values(), staged.values);
    assert_eq!(replica.staged_events(), staged.events);
    assert_eq!(
        replica.is_contained_in(&staged.sender),
        staged.sender_has_all
    );
}
