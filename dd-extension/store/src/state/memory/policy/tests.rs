use super::*;

const MB: u64 = 1_000_000;

fn at(millis: u64) -> Time {
    Time::from_start(Duration::from_millis(millis))
}

/// Returns the readings of a busy member with a limit of 100 MB and a ceiling of 200 MB. `data` and
/// `process` are percentages of those.
fn store(data: u64, process: u64) -> Readings {
    Readings {
        limit: 100 * MB,
        in_use: data * MB,
        ceiling: Some(200 * MB),
        resident: process * 2 * MB,
        is_ceiling_explicit: true,
        is_caught_up: true,
        has_writers: true,
        has_peers: true,
        ..Readings::default()
    }
}

fn cache(data: u64, process: u64) -> Readings {
    Readings {
        can_evict: true,
        evictable: u64::MAX,
        ..store(data, process)
    }
}

/// A full cache that shares its store with `other` MB of other data.
fn mixed(other: u64) -> Readings {
    Readings {
        evictable: (90 - other) * MB,
        ..cache(90, 0)
    }
}

impl Readings {
    fn compacting(mut self) -> Self {
        self.snapshots.is_compacting = true;
        self
    }

    fn staging(mut self, megabytes: u64) -> Self {
        self.staged = Some(Staged {
            bytes: megabytes * MB,
            values: 1000,
            events: megabytes * 20_000,
            sender_has_all: true,
        });
        self
    }

    /// Adds a transfer, during which overwrites explain all growth of the process.
    fn sending(mut self) -> Self {
        self.snapshots.is_sending = true;
        self.snapshots.bytes_changed = self.resident;
        self
    }

    fn starting(mut self) -> Self {
        self.is_caught_up = false;
        self
    }
}

/// Names the restrictions for `readings`, after an empty process has been sending for 10 s.
fn effects(readings: Readings) -> String {
    let before = Policy::default().next(at(0), &store(0, 0).sending());
    let policy = before.next(at(10_000), &readings);
    let all = [
        (policy.is_under_pressure, "pressure"),
        (policy.level == Level::Low, "low"),
        (policy.level == Level::Out, "full"),
        (policy.eviction_percent < EVICTION_PERCENT, "shrinks"),
        (policy.pauses_intake, "waits"),
        (policy.abandons_transfers, "abandons"),
        (policy.slows_writers, "slows"),
        (policy.refuses_writes, "refuses"),
        (
            policy.reconciliation != Reconciliation::Continue,
            "gives-up",
        ),
    ];
    let names = all
        .iter()
        .filter(|(is_on, _)| *is_on)
        .map(|(_, name)| *name);
    names.collect::<Vec<_>>().join(" ")
}

/// Has the rows of the table in the manual, each with a reading on both sides of its threshold.
#[test]
fn thresholds_match_the_manual() {
    let manual = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/design/memory-policy.md"
    );
    let manual = std::fs::read_to_string(manual).unwrap();
    let (_, table) = manual
        .split_once("| Condition | What the node does |")
        .unwrap();
    let rows = table.lines().skip(2).take_while(|row| row.starts_with('|'));
    let mut conditions = rows.map(|row| row.split('|').nth(1).unwrap().trim());

    let tombstones = "Tombstones take more than 10 % of the limit, or more than the free space";
    assert_eq!(conditions.next(), Some(tombstones));
    let stores = [store(0, 0), cache(96, 0), store(96, 0), store(101, 0)];
    let budget = |readings| Policy::default().next(at(0), &readings).tombstone_budget;
    let megabytes = stores.map(|readings| budget(readings) * TOMBSTONE_BYTES / MB);
    assert_eq!(megabytes, [10, 10, 4, 0]);

    #[rustfmt::skip]
    let expected = [
        ("Data exceeds 75 % of the limit", (store(75, 0), ""), (store(76, 0), "pressure")),
        ("Data exceeds 40 % of the limit", (store(40, 50), ""), (store(41, 50), "pressure")),
        ("Data that can't be evicted exceeds 80 %", (mixed(80), "pressure"), (mixed(81), "pressure low")),
        ("Data exceeds the eviction target, normally 90 %", (cache(90, 0), "pressure"), (cache(101, 0), "pressure")),
        ("Data that can't be evicted exceeds the limit", (store(100, 0), "pressure low"), (store(101, 0), "pressure full")),
        ("The process reaches 70 %", (cache(30, 69), ""), (cache(30, 70), "shrinks")),
        ("The process reaches 80 %", (cache(30, 79).compacting(), "shrinks"), (cache(30, 80).compacting(), "waits slows")),
        ("The process reaches 85 %", (store(30, 84).sending(), "slows"), (store(30, 85).sending(), "abandons slows")),
        ("The process reaches 90 %", (store(30, 89).staging(25), "shrinks"), (store(30, 90).staging(25), "shrinks refuses gives-up")),
        ("The process reaches 95 %", (cache(30, 94), "shrinks slows"), (cache(30, 95), "shrinks slows refuses")),
    ];
    for (condition, (below, effects_below), (above, effects_above)) in expected {
        assert!(
            conditions.next().unwrap().starts_with(condition),
            "{condition}"
        );
        assert_eq!(effects(below), effects_below, "{condition}");
        assert_eq!(effects(above), effects_above, "{condition}");
    }
    assert_eq!(conditions.next(), None);
    let policy = Policy::default().next(at(0), &store(0, 0));
    assert_eq!(policy.eviction_percent, 90);
    let revokes = [69, 70].map(|process| policy.next(at(0), &store(30, process)).revokes_views);
    assert_eq!(revokes, [false, true]);
    assert_eq!([false, true].map(reservable_percent), [80, 95]);
}

/// A policy that advances by 100 ms with each reading.
#[derive(Default)]
struct Run {
    millis: u64,
    policy: Policy,
}

impl Run {
    fn step(&mut self, readings: Readings) -> Policy {
        self.millis += 100;
        self.policy = self.policy.next(at(self.millis), &readings);
        self.policy
    }

    fn hold(&mut self, readings: Readings, millis: u64) -> Policy {
        for _ in 0..millis / 100 {
            self.step(readings);
        }
        self.policy
    }
}

#[test]
fn pressure_and_a_full_store_end_below_their_thresholds() {
    let mut run = Run::default();
    let pressure = [76, 71, 70].map(|data| run.step(store(data, 0)).is_under_pressure);
    assert_eq!(pressure, [true, true, false]);
    let levels = [101, 100, 99].map(|data| run.step(store(data, 0)).level);
    assert_eq!(levels, [Level::Out, Level::Out, Level::Low]);
}

#[test]
fn a_cache_shrinks_and_regrows_quickly_except_during_transfers() {
    let mut run = Run::default();
    assert_eq!(run.hold(cache(90, 80), 1000).eviction_percent, 80);
    assert_eq!(run.hold(cache(90, 80), 60_000).eviction_percent, 50);
    assert_eq!(run.hold(cache(50, 85).sending(), 3000).eviction_percent, 90);
    assert_eq!(run.step(cache(50, 80).compacting()).eviction_percent, 90);
    assert_eq!(run.hold(cache(50, 60), 1900).eviction_percent, 51);
    assert_eq!(run.hold(cache(50, 60), 1000).eviction_percent, 61);
    let sending = cache(50, 60).sending();
    assert_eq!(run.hold(sending, 50_000).eviction_percent, 71);
    assert_eq!(run.hold(cache(50, 60), 300_000).eviction_percent, 90);
}

#[test]
fn the_dips_of_a_growing_process_do_not_undo_the_shrinking() {
    let mut run = Run::default();
    let percents =
        [70, 68, 71, 69, 72].map(|process| run.step(cache(90, process)).eviction_percent);
    assert_eq!(percents, [89, 89, 88, 88, 87]);
}

#[test]
fn a_halved_cache_stays_small_between_two_attempts_of_a_transfer() {
    let mut run = Run::default();
    assert_eq!(run.step(cache(90, 95).staging(40)).target_percent(), 45);
    assert_eq!(run.hold(cache(45, 50), 9000).target_percent(), 46);
    assert_eq!(run.hold(cache(45, 50), 6000).target_percent(), 90);
}

#[test]
fn a_reconciliation_that_fits_does_not_shrink_a_cache() {
    let target = |readings| Run::default().hold(readings, 1000).eviction_percent;
    assert_eq!(target(cache(90, 85).staging(40)), 90);
    assert_eq!(target(cache(90, 85).staging(10)), 80);
}

#[test]
fn a_cache_only_shrinks_while_its_peers_keep_up() {
    let mut run = Run::default();
    run.hold(cache(90, 80), 1000);
    let mut behind = cache(90, 60);
    behind.snapshots.is_window_full = true;
    // Transfers to a slow member may never end, so they must not hold it up.
    let readings = [behind, cache(90, 60).sending(), cache(90, 60)];
    assert_eq!(
        readings.map(|it| run.step(it).eviction_percent),
        [90, 80, 80]
    );
}

#[test]
fn a_cache_regrows_into_a_heap_that_has_stopped_growing() {
    let mut run = Run::default();
    let percents = [70, 71, 72, 72].map(|process| run.step(cache(90, process)).eviction_percent);
    assert_eq!(percents, [89, 88, 87, 87]);
    assert_eq!(run.hold(cache(87, 72), 20_000).eviction_percent, 90);
}

#[test]
fn a_node_is_idle_unless_it_has_writers_or_stops_those_of_its_peers() {
    let idle = |data, has_peers| Readings {
        has_writers: false,
        has_peers,
        ..store(data, 0)
    };
    let mut run = Run::default();
    assert!(run.step(idle(80, true)).is_idle);
    assert!(!run.step(store(80, 0)).is_idle);
    assert!(!run.hold(idle(80, true), 4900).is_idle);
    assert!(run.step(idle(80, true)).is_idle);
    assert!(run.step(idle(101, false)).is_idle);
    assert!(!run.step(idle(101, true)).is_idle);
}

#[test]
fn each_reconciliation_that_does_not_fit_halves_a_cache() {
    let mut run = Run::default();
    for percent in [45, 23, 12] {
        let policy = run.step(cache(90, 90).staging(80));
        assert_eq!(
            policy.reconciliation,
            Reconciliation::RetryAfter(CACHE_RETRY_DELAY)
        );
        assert_eq!(policy.eviction_percent, percent);
    }
    // Small values grow when they are committed.
    let mut small = cache(50, 70).staging(40);
    assert_eq!(run.step(small).reconciliation, Reconciliation::Continue);
    small.staged.as_mut().unwrap().values = 500_000;
    assert_ne!(run.step(small).reconciliation, Reconciliation::Continue);
}

#[test]
fn only_a_starting_node_drops_its_data_and_only_once_the_sender_has_it() {
    let (mut run, full) = (Run::default(), store(95, 90).staging(70));
    let retry = Reconciliation::RetryAfter(RETRY_DELAY);
    assert_eq!(run.step(full).reconciliation, retry);
    assert_eq!(
        run.step(full.starting()).reconciliation,
        Reconciliation::DropOldData
    );

    let mut unshared = full.starting();
    unshared.staged.as_mut().unwrap().sender_has_all = false;
    run.step(unshared);
    // Freeing a little memory does not start the wait again.
    unshared.resident = 170 * MB;
    let waiting = run.hold(unshared, 9900);
    assert!(waiting.pauses_intake && waiting.reconciliation == Reconciliation::Continue);
    assert_eq!(run.step(unshared).reconciliation, retry);
}

#[test]
fn a_read_replica_without_room_loads_its_data_again() {
    let reader = Readings {
        is_reader: true,
        ..store(90, 90).staging(80)
    };
    let policy = Policy::default().next(at(0), &reader);
    assert_eq!(policy.reconciliation, Reconciliation::DropOldData);
}

#[test]
fn a_full_node_that_waits_for_a_hung_disk_stops_only_its_own_clients() {
    for is_disk_sick in [false, true] {
        let readings = Readings {
            is_disk_sick,
            ..store(101, 85).compacting()
        };
        let policy = Policy::default().next(at(0), &readings);
        assert_eq!(policy.level, Level::Out);
        assert_eq!(policy.stops_members, !is_disk_sick);
    }
}

#[test]
fn a_full_node_that_has_not_caught_up_stops_only_its_own_clients() {
    for cannot_catch_up in [false, true] {
        let readings = Readings {
            cannot_catch_up,
            is_caught_up: cannot_catch_up,
            ..store(101, 60)
        };
        let policy = Policy::default().next(at(0), &readings);
        assert!(policy.level == Level::Out && !policy.stops_members);
    }
}

#[test]
fn the_default_ceiling_never_stops_replication() {
    for readings in [store(90, 100), store(90, 100).starting()] {
        let readings = Readings {
            is_ceiling_explicit: false,
            ..readings.compacting().staging(90)
        };
        let policy = Policy::default().next(at(0), &readings);
        assert!(!policy.pauses_intake);
        assert_eq!(policy.reconciliation, Reconciliation::Continue);
    }
}

#[test]
fn appends_leave_gaps_for_changes_and_never_interrupt_a_reconciliation() {
    let waits = |millis, readings| {
        let policy = Policy::default().next(at(millis), &readings);
        (policy.pauses_removals, policy.pauses_intake)
    };
    let mut appending = store(50, 80);
    appending.snapshots.is_appending = true;
    appending.snapshots.committed_at = at(1000);
    assert_eq!(waits(1010, appending), (false, false));
    assert_eq!(waits(1100, appending), (true, false));
    appending.is_disk_sick = true;
    assert_eq!(waits(1100, appending), (true, true));
    (appending.is_disk_sick, appending.resident) = (false, 180 * MB);
    assert_eq!(waits(1100, appending), (true, true));
    assert_eq!(waits(1100, appending.staging(1)), (true, false));
    assert_eq!(waits(1100, appending.staging(1).compacting()), (true, true));
    // The commit of a second copy would not fit next to the snapshot.
    assert_eq!(
        waits(0, store(50, 50).staging(25).compacting()),
        (false, false)
    );
    assert_eq!(
        waits(0, store(50, 50).staging(30).compacting()),
        (true, true)
    );
}

#[test]
fn wait_for_a_transfer_is_bounded_until_memory_is_critical() {
    let sending = |process| store(50, process).sending();
    let mut run = Run::default();
    assert!(run.hold(sending(80), 1000).slows_writers);
    assert!(!run.step(sending(80)).slows_writers);
    let critical = run.step(sending(90));
    assert!(critical.slows_writers && !critical.pauses_intake);
    run.step(store(50, 80));
    assert!(run.step(sending(80)).slows_writers);
}

#[test]
fn a_transfer_that_takes_memory_is_abandoned_before_writes_are_refused() {
    let sending = |process| store(50, process).sending();
    let mut run = Run::default();
    run.step(sending(60));
    assert!(!run.step(sending(84)).abandons_transfers);
    let policy = run.step(sending(85));
    assert!(policy.abandons_transfers && !policy.refuses_writes);
    // The next transfer may finish, unless it makes the process grow too.
    assert!(!run.hold(sending(86), 60_000).abandons_transfers);
    assert!(run.step(sending(91)).abandons_transfers);
}

#[test]
fn a_cache_that_abandons_a_transfer_makes_room_for_the_next() {
    let mut run = Run::default();
    assert_eq!(run.hold(cache(50, 80), 5000).eviction_percent, 50);
    run.step(cache(50, 80).sending());
    assert!(run.step(cache(50, 85).sending()).abandons_transfers);
    assert_eq!(run.step(cache(50, 85)).eviction_percent, 25);
    // The target is only halved again once the cache has shrunk.
    for (data, target) in [(45, 25), (30, 13)] {
        run.step(cache(data, 80).sending());
        assert!(run.step(cache(data, 85).sending()).abandons_transfers);
        assert_eq!(run.step(cache(data, 85)).eviction_percent, target);
    }
}

/// Returns `readings` with a transfer, after `events` events in all.
fn sending_after(mut readings: Readings, events: u64) -> Readings {
    readings.snapshots.is_sending = true;
    readings.snapshots.events = events;
    readings
}

/// Returns a run in which a full cache has just abandoned a transfer, after 2000 events.
fn abandoned() -> Run {
    let mut run = Run::default();
    run.step(sending_after(cache(90, 80), 0));
    let policy = run.step(sending_after(cache(90, 90), 2000));
    assert!(policy.abandons_transfers && policy.target_percent() <= 45);
    run
}

#[test]
fn a_halved_cache_shrinks_although_the_peer_asks_again() {
    let mut run = abandoned();
    let policy = run.step(sending_after(cache(90, 90), 2000));
    assert!(policy.eviction_percent <= 45 && !policy.pauses_removals);
    // It still waits for the disk.
    let policy = run.step(sending_after(cache(90, 90), 2000).compacting());
    assert!(policy.eviction_percent == 90 && policy.pauses_removals);

    // The new snapshot is dropped before the process has grown again.
    let mut abandons = |events| {
        run.step(sending_after(cache(90, 90), events))
            .abandons_transfers
    };
    assert_eq!([3000, 3300, 3300].map(&mut abandons), [false, true, false]);
}

#[test]
fn transfers_come_first_again_once_a_cache_has_shrunk_or_has_no_more_to_evict() {
    for readings in [cache(50, 90), store(70, 90)] {
        let mut run = abandoned();
        run.step(sending_after(readings, 2000));
        // That lasts even if the cache refills meanwhile.
        let policy = run.step(sending_after(cache(90, 90), 1_000_000));
        assert!(!policy.abandons_transfers && policy.pauses_removals);
    }
}

#[test]
fn a_cache_that_cannot_shrink_lets_a_transfer_run_in_the_end() {
    let mut run = abandoned();
    let seconds = 1..=60;
    let with_abandoned_transfer = seconds.filter(|second| {
        run.hold(sending_after(cache(90, 90), second * 2000), 900);
        run.step(sending_after(cache(90, 90), (second + 1) * 2000))
            .abandons_transfers
    });
    assert_eq!(with_abandoned_transfer.count(), 29);
}

#[test]
fn a_transfer_is_not_abandoned_for_its_own_buffers() {
    let sending = |process, events: u64| {
        let mut readings = cache(50, process);
        readings.snapshots.is_sending = true;
        readings.snapshots.events = 1_000_000 + events;
        readings
    };
    let mut run = Run::default();
    run.step(sending(80, 0));
    for _ in 0..600 {
        assert!(!run.step(sending(92, 1000)).abandons_transfers);
    }
    assert!(run.step(sending(92, 1300)).abandons_transfers);
}

#[test]
fn a_small_reconciliation_and_a_compaction_take_turns_in_a_large_store() {
    let policy = |readings| Policy::default().next(at(0), &readings);
    for (readings, takes_turns) in [(cache(40, 55), false), (cache(80, 55), true)] {
        assert!(!policy(readings.staging(0)).postpones_compaction);
        assert_eq!(
            policy(readings.staging(1)).postpones_compaction,
            takes_turns
        );
        assert_eq!(
            policy(readings.staging(1).compacting()).pauses_intake,
            takes_turns
        );
    }
}

#[test]
fn transfers_are_hurried_before_changes_wait_for_them() {
    let policy = |readings| Policy::default().next(at(0), &readings);
    assert!(!policy(store(50, 69).sending()).hurries_transfers);
    assert!(!policy(store(50, 70)).hurries_transfers);
    let sending = policy(store(50, 70).sending());
    assert!(sending.hurries_transfers && !sending.slows_writers);
}
