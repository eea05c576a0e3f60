//! Reading a data file in slices gives the same state as reading it whole.

use std::io;

use crdt_core::kernel::DotStore;
use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{Baseline, DiskFile, DiskLog, ReadError, Replica, Salvage, SlicedFile, Time};
use dd_testkit::FaultyDisk;

use crate::support::{config, write};

const KEYS: usize = 600;

fn key(n: usize) -> String {
    format!("key {n:03}")
}

fn open(disk: &FaultyDisk, replica: &Replica) -> DiskLog<FaultyDisk> {
    let opened = DiskLog::open(disk.clone(), replica.cluster(), replica.node(), 1);
    opened.expect("the disk works").log
}

fn content(disk: &FaultyDisk) -> Vec<u8> {
    disk.files().pop_first().expect("there is a data file").1
}

fn reader(file: &[u8]) -> impl FnMut(u64, &mut [u8]) -> io::Result<usize> {
    move |at, into| io::Read::read(&mut &file[at as usize..], into)
}

/// Returns a replica and its file, which has a snapshot of several parts and then two commits.
fn written() -> (Replica, Vec<u8>) {
    let now = Time::ZERO;
    let (mut a, disk) = (
        Replica::new(config("a", &["a", "b"]), now),
        FaultyDisk::new(),
    );
    let mut log = open(&disk, &a);
    for round in 1..=3 {
        for n in (0..KEYS).step_by(round) {
            if n % 7 == round || n == KEYS - 1 {
                write::<PnCounter>(&mut a, now, &key(n), |counter| counter.add(1));
                assert_eq!(a.delete(now, key(n).as_bytes()), Ok(true));
            }
            match (n + round) % 3 {
                _ if n == KEYS - 1 => {}
                0 => write::<PnCounter>(&mut a, now, &key(n), |counter| counter.add(2)),
                1 => write::<OrSet<u64>>(&mut a, now, &key(n), |set| _ = set.insert(&7)),
                _ => write::<LwwRegister<String>>(&mut a, now, &key(n), |register| {
                    register.set(&"v".repeat(12_000));
                }),
            }
        }
        assert!(log.commit(&a.disk_snapshot()).is_ok());
    }
    (a, content(&disk))
}

#[test]
fn each_key_is_in_one_slice_with_its_values_and_tombstones() {
    let (a, file) = written();
    let (whole, length) = (a.state(), file.len() as u64);
    let baseline = Baseline::new(&DotStore::new(), a.node());
    let restored = DiskFile::read(reader(&file), length).unwrap().restored;
    assert_eq!(restored.state(), whole);
    let expected = Salvage::new(restored, a.node(), baseline.clone()).keys(&DotStore::new());
    for (slice_bytes, counts) in [(400_000, 6..20), (usize::MAX, 1..2)] {
        let slices = SlicedFile::open(reader(&file), length, slice_bytes).unwrap();
        assert!(counts.contains(&slices.ranges().len()));
        let (mut found, mut salvaged) = (Vec::new(), Vec::new());
        for range in slices.ranges() {
            let slice = slices.load(reader(&file), range).unwrap();
            let state = slice.state();
            for n in (0..KEYS).filter(|n| range.contains(key(*n).as_bytes())) {
                let path = [key(n).as_str().into()];
                assert_eq!(state.root().get(&path), whole.root().get(&path));
                assert_eq!(state.tombstones_at(&path), whole.tombstones_at(&path));
                assert!(range.overlaps_prefix(&key(n).as_bytes()[..6]));
                found.push(n);
            }
            assert!(!range.overlaps_prefix(b"z") || range.contains(b"z"));
            let salvage = Salvage::new(slice, a.node(), baseline.clone());
            salvaged.extend(salvage.keys_in(&DotStore::new(), range).changed);
        }
        assert!(found.into_iter().eq(0..KEYS));
        assert_eq!(salvaged, expected.changed);
    }
}

#[test]
fn a_wrong_fingerprint_is_found_before_any_slice_is_used() {
    let (a, file) = written();
    let restored = DiskFile::read(reader(&file), file.len() as u64)
        .unwrap()
        .restored;
    // Fingerprints depend on the cluster name, so a state from another cluster gives the file a
    // fingerprint that does not match its header.
    let foreign = restored.for_cluster(&"other".parse().unwrap());
    let disk = FaultyDisk::new();
    open(&disk, &a).commit(&foreign.snapshot()).unwrap();
    let file = content(&disk);
    let opened = SlicedFile::open(reader(&file), file.len() as u64, 400_000);
    assert!(matches!(opened, Err(ReadError::Damaged(why)) if why.contains("fingerprint")));
}
