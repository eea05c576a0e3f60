//! Checks that catching up and loading a data file need no second copy of the data.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crdt_core::{List, LwwMap, LwwRegister};
use dd_gossip::{Config, DiskError, DiskFile, DiskLog, Replica, SlicedFile, Time, UpdateError};
use dd_testkit::FaultyDisk;

use crate::{WALL, config, exclusive, live, node};

const KEYS: usize = 30_000;

/// Runs `work`, and returns its result and its peak heap usage in bytes. The heap is sampled, so a
/// short peak can be missed.
fn peak_during<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let (before, is_done) = (live(), AtomicBool::new(false));
    /// Stops the sampler even if `work` panics.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    thread::scope(|scope| {
        let sampler = scope.spawn(|| {
            let mut peak = before;
            while !is_done.load(Ordering::Relaxed) {
                peak = peak.max(live());
                thread::sleep(Duration::from_micros(200));
            }
            peak
        });
        let stop = Stop(&is_done);
        let result = work();
        drop(stop);
        let peak = sampler.join().expect("the sampler does not panic");
        (result, (peak - before) as u64)
    })
}

#[track_caller]
fn assert_below(peak: u64, percent: u64, replica: &Replica) {
    let found = peak * 100 / replica.data_bytes();
    println!("{found} % of the data, {percent} % allowed");
    assert!(found < percent, "the peak is {found} % of the data");
}

/// Returns a replica without peers, which collects its tombstones at once.
fn alone() -> Replica {
    let config = Config {
        peers: Vec::new(),
        ..config("a")
    };
    Replica::new(config, Time::ZERO)
}

/// Writes every `step`th key.
fn fill(replica: &mut Replica, step: usize) {
    write_keys(replica, "key", (0..KEYS).step_by(step), 200);
}

/// Writes a value of `len` bytes to each of the keys with these `numbers`.
fn write_keys(
    replica: &mut Replica,
    prefix: &str,
    numbers: impl Iterator<Item = usize>,
    len: usize,
) {
    let value = "v".repeat(len);
    for n in numbers {
        let key = format!("{prefix}:{n:08}");
        let written = replica.update::<LwwRegister<String>, _, UpdateError>(
            Time::ZERO,
            WALL,
            key.as_bytes(),
            |register| {
                register.set(&value);
                Ok(())
            },
        );
        assert_eq!(written, Ok(()));
    }
    replica.forget_changes();
}

/// Returns a replica with the data of `a`, and no room for a snapshot of it.
fn copy_without_room(a: &Replica) -> Replica {
    let mut b = Replica::restore(config("b"), a.state(), Time::ZERO);
    let mut policy = b.memory_policy();
    policy.snapshot_room = Some(b.data_bytes() * 3 / 2);
    b.set_memory_policy(Time::ZERO, policy);
    b
}

/// Deletes a key on `a`, collects the tombstone and connects `b`. Returns the time.
fn connect_after_delete(a: &mut Replica, b: &mut Replica) -> Time {
    let mut now = Time::ZERO;
    assert_eq!(a.delete(now, b"key:00000000"), Ok(true));
    while a.status().records > 0 {
        now = now.max(a.poll_timeout());
        a.handle_timeout(now);
    }
    a.handle_connected(now, &node("b"));
    b.handle_connected(now, &node("a"));
    now
}

/// Delivers one frame, and returns whether there was any.
fn carry(now: Time, from: &mut Replica, to: &mut Replica) -> bool {
    let frame = from.poll_transmit(now, to.node());
    let handled = frame.map(|frame| to.handle_frame(now, from.node(), &frame));
    handled
        .inspect(|handled| assert_eq!(*handled, Ok(())))
        .is_some()
}

/// Lets `b` catch up with `a` by reconciliation. Returns the peak heap usage during the catch-up.
fn reconcile(a: &mut Replica, b: &mut Replica) -> u64 {
    let now = connect_after_delete(a, b);
    let ((), peak) = peak_during(|| while carry(now, a, b) | carry(now, b, a) {});
    assert_eq!(b.counts().comparisons_received, 1);
    assert_eq!(a.status().fingerprint, b.status().fingerprint);
    peak
}

#[test]
fn an_empty_replica_catches_up_without_a_second_copy() {
    let _turn = exclusive();
    let (mut a, mut b) = (alone(), Replica::new(config("b"), Time::ZERO));
    fill(&mut a, 1);
    assert_below(reconcile(&mut a, &mut b), 150, &b);
}

#[test]
fn scattered_changes_do_not_copy_a_store_that_fills_half_of_the_ceiling() {
    let _turn = exclusive();
    let mut a = alone();
    fill(&mut a, 1);
    let mut b = copy_without_room(&a);
    fill(&mut a, 7);
    assert_below(reconcile(&mut a, &mut b), 50, &b);
}

#[test]
fn values_that_have_shrunk_make_room_for_new_keys_that_sort_first() {
    let _turn = exclusive();
    let mut a = alone();
    write_keys(&mut a, "key", 0..1000, 5000);
    let mut b = copy_without_room(&a);
    write_keys(&mut a, "key", 0..1000, 1);
    write_keys(&mut a, "item", 0..KEYS, 1);
    let now = connect_after_delete(&mut a, &mut b);
    while b.memory_readings().staged.map_or(0, |it| it.values) < KEYS as u64 {
        assert!(carry(now, &mut a, &mut b) | carry(now, &mut b, &mut a));
    }
    let ((), peak) =
        peak_during(|| while carry(now, &mut a, &mut b) | carry(now, &mut b, &mut a) {});
    assert_eq!(a.status().fingerprint, b.status().fingerprint);
    assert_below(peak, 25, &b);
}

#[test]
fn writes_during_an_incoming_reconciliation_do_not_copy_the_store() {
    let _turn = exclusive();
    let mut a = alone();
    fill(&mut a, 1);
    // Scattered live events make the sender compare ranges instead of listing them.
    fill(&mut a, 3);
    let mut b = Replica::restore(config("b"), a.state(), Time::ZERO);
    let now = connect_after_delete(&mut a, &mut b);
    while b.counts().ranges_compared == 0 {
        assert!(carry(now, &mut a, &mut b) | carry(now, &mut b, &mut a));
    }
    assert!(b.memory_readings().staged.is_some() && !b.memory_readings().is_sending);
    // The state that `b` was restored from shares its blocks with `a`.
    drop(a);
    let ((), peak) = peak_during(|| fill(&mut b, 11));
    assert_below(peak, 50, &b);
}

#[test]
fn a_sender_keeps_neither_a_list_of_paths_nor_the_keys_that_it_has_sent() {
    let _turn = exclusive();
    let (mut a, mut b) = (alone(), Replica::new(config("b"), Time::ZERO));
    fill(&mut a, 1);
    let now = connect_after_delete(&mut a, &mut b);
    let mut send_until = |a: &mut Replica, values: usize| {
        while b.memory_readings().staged.map_or(0, |it| it.values) < values as u64 {
            assert!(carry(now, a, &mut b) | carry(now, &mut b, a));
        }
    };
    let ((), peak) = peak_during(|| send_until(&mut a, 1));
    assert_below(peak, 15, &a);
    send_until(&mut a, KEYS / 10 * 9);
    assert!(a.memory_readings().is_sending);
    let ((), peak) = peak_during(|| fill(&mut a, 11));
    assert_below(peak, 50, &a);
}

/// Returns a replica whose keys all have a tombstone, and its data file. If `is_in_log` is set, the
/// keys are in a single commit instead of the snapshot.
fn data_file(is_in_log: bool) -> (Replica, Vec<u8>) {
    let (mut replica, disk) = (Replica::new(config("a"), Time::ZERO), FaultyDisk::new());
    let opened = DiskLog::open(disk.clone(), replica.cluster(), replica.node(), 1);
    let mut log = opened.expect("the disk works").log;
    if is_in_log {
        assert!(log.commit(&replica.disk_snapshot()).is_ok());
    }
    fill(&mut replica, 1);
    fill(&mut replica, 1);
    assert!(replica.state().tombstones().count() >= KEYS);
    assert!(log.commit(&replica.disk_snapshot()).is_ok());
    let (_, file) = disk.files().pop_first().expect("there is a data file");
    (replica, file)
}

fn reader(file: &[u8]) -> impl FnMut(u64, &mut [u8]) -> io::Result<usize> {
    move |at, into| io::Read::read(&mut &file[at as usize..], into)
}

#[test]
fn a_data_file_loads_without_a_second_copy() {
    let _turn = exclusive();
    for is_in_log in [false, true] {
        let (replica, file) = data_file(is_in_log);
        let (loaded, peak) = peak_during(|| DiskFile::read(reader(&file), file.len() as u64));
        assert_eq!(loaded.unwrap().restored.key_count(), KEYS);
        assert_below(peak, 160, &replica);
    }
}

#[test]
fn slices_of_a_data_file_take_a_fraction_of_its_memory() {
    let _turn = exclusive();
    for is_in_log in [false, true] {
        let (replica, file) = data_file(is_in_log);
        let ((), peak) = peak_during(|| {
            let slices = SlicedFile::open(reader(&file), file.len() as u64, 1 << 20).unwrap();
            for range in slices.ranges() {
                assert!(slices.load(reader(&file), range).unwrap().key_count() > 0);
            }
        });
        assert_below(peak, 70, &replica);
    }
}

#[test]
fn one_large_key_is_written_without_a_second_copy() {
    let _turn = exclusive();
    let (mut replica, disk, job) = (alone(), FaultyDisk::new(), "j".repeat(1000));
    for _ in 0..KEYS / 2 {
        let pushed =
            replica.update::<List<String>, _, UpdateError>(Time::ZERO, WALL, b"jobs", |jobs| {
                jobs.push_back(&job);
                Ok(())
            });
        assert_eq!(pushed, Ok(()));
    }
    let mut log = DiskLog::open(disk.clone(), replica.cluster(), replica.node(), 1)
        .unwrap()
        .log;
    // The simulated disk is on the heap too, so measure an attempt that fills it early.
    disk.set_room(Some(100_000));
    let (result, peak) = peak_during(|| log.commit(&replica.disk_snapshot()));
    assert!(matches!(result, Err(DiskError::Full)));
    assert_below(peak, 40, &replica);

    disk.set_room(None);
    log.commit(&replica.disk_snapshot()).unwrap();
    let (_, file) = disk.files().pop_first().unwrap();
    // Reading verifies the checksums and the fingerprint.
    let loaded = DiskFile::read(reader(&file), file.len() as u64).unwrap();
    assert_eq!(loaded.restored.key_count(), 1);
}

/// Sets or removes all fields of one large map. Their names make up most of its size.
fn write_fields(replica: &mut Replica, value: Option<u64>) {
    for n in 0..2 * KEYS {
        let field = format!("{n:x<200}");
        let written = replica.update::<LwwMap<String, u64>, _, UpdateError>(
            Time::ZERO,
            WALL,
            b"map",
            |map| {
                match value {
                    Some(value) => map.insert(&field, &value),
                    None => _ = map.remove(&field),
                }
                Ok(())
            },
        );
        assert_eq!(written, Ok(()));
    }
    replica.forget_changes();
}

mod slow {
    use super::*;

    #[test]
    fn the_tombstones_of_one_large_key_are_not_decoded_at_once() {
        let _turn = exclusive();
        let mut first = Replica::new(config("a"), Time::ZERO);
        write_fields(&mut first, Some(1));
        let other = || Replica::restore(config("b"), first.state(), Time::ZERO);
        // Each of these has its own kind of tombstone.
        for (mut replica, value) in [(other(), None), (other(), Some(2)), (first, Some(2))] {
            write_fields(&mut replica, value);
            assert_eq!(replica.state().tombstones().count(), 2 * KEYS);
            let disk = FaultyDisk::new();
            let opened = DiskLog::open(disk.clone(), replica.cluster(), replica.node(), 1);
            let mut log = opened.unwrap().log;
            disk.set_room(Some(100_000));
            let (result, peak) = peak_during(|| log.commit(&replica.disk_snapshot()));
            assert!(matches!(result, Err(DiskError::Full)));
            assert_below(peak, 40, &replica);

            disk.set_room(None);
            log.commit(&replica.disk_snapshot()).unwrap();
            let (_, file) = disk.files().pop_first().unwrap();
            let (loaded, peak) = peak_during(|| DiskFile::read(reader(&file), file.len() as u64));
            assert!(loaded.unwrap().restored.state() == replica.state());
            // The key is a single record, which is read whole.
            assert_below(peak, 230, &replica);
        }
    }
}
