//! Disks that lose writes, run out of space or fail to persist a file name.

use crdt_core::{LwwMap, LwwRegister, PnCounter};
use dd_gossip::{DiskError, Storage};
use dd_testkit::{FaultyDisk, Rng};

use crate::disk::{assert_same, on_disk, open};
use crate::support::net::Net;

/// Checks that the state restored at startup survives a later power failure. Data that a killed
/// process wrote without an fsync is readable at startup, but is not durable yet.
#[test]
fn restored_state_survives_power_loss() {
    for seed in 0..10 {
        let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
        let mut log = open(&disk).log;
        log.commit(&net["a"].disk_snapshot()).unwrap();
        let before = log.size() as usize;
        net.write::<LwwRegister<String>>("a", "text", |text| text.set("x"));
        log.commit(&net["a"].disk_snapshot()).unwrap();
        let (name, bytes) = disk.files().pop_first().unwrap();
        let mut killed = FaultyDisk::new();
        killed.put(&name, bytes[..before].to_vec());
        killed.append(&name, &bytes[before..]).unwrap();
        let read = open(&killed).restored.unwrap().state();
        assert_same(&read, &net["a"].state());
        killed.crash(&mut Rng::new(seed));
        assert_same(&on_disk(&killed).unwrap(), &read);
    }
}

/// After a failed fsync, the OS still serves the data and reports success for the next fsync, but
/// loses the data on power failure. A process that starts in between must not treat it as durable.
#[test]
fn commit_is_truncated_after_a_failed_fsync() {
    // There is no way to recover if the truncation also fails and the OS keeps its cache, so that
    // case is left out.
    for (is_cut, keeps_cache) in [(true, false), (true, true), (false, false)] {
        for seed in 0..20 {
            let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
            if keeps_cache {
                disk.keep_cache();
            }
            let mut log = open(&disk).log;
            // Vary which parts of the commit reach the disk.
            for _ in 0..seed % 4 {
                net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
                log.commit(&net["a"].disk_snapshot()).unwrap();
            }
            log.commit(&net["a"].disk_snapshot()).unwrap();
            net.write::<LwwRegister<String>>("a", "text", |text| text.set("x"));
            // The commit makes one write, an fsync and, if that fails, a truncation. Fail
            // the fsync, and optionally the truncation.
            disk.fail_at(disk.calls() + 2);
            if !is_cut {
                disk.fail_at(disk.calls() + 3);
            }
            log.commit(&net["a"].disk_snapshot()).unwrap_err();
            let faults = disk.faults();
            assert_eq!(faults.failed_syncs, 1);
            assert_eq!(faults.failed_truncations, u64::from(!is_cut));
            let read = open(&disk).restored.unwrap().state();
            disk.crash(&mut Rng::new(seed));
            assert_same(&on_disk(&disk).unwrap(), &read);
        }
    }
}

#[test]
fn failing_directory_sync_does_not_accumulate_copies() {
    let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
    let mut log = open(&disk).log;
    disk.fail_after_renaming(true);
    for _ in 0..9 {
        net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
        log.commit(&net["a"].disk_snapshot()).unwrap_err();
        assert_eq!(disk.files().len(), 1);
        assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
    }
    disk.fail_after_renaming(false);
    log.commit(&net["a"].disk_snapshot()).unwrap();
    assert_eq!(disk.files().len(), 1);
}

#[test]
fn full_disk_keeps_its_data_and_resumes_when_space_is_freed() {
    for late in [false, true] {
        let mut net = Net::mesh(&["a", "b"]);
        let disk = FaultyDisk::new();
        disk.find_room_late(late);
        let mut log = open(&disk).log;
        let write = |net: &mut Net, text: &str| {
            net.write::<LwwRegister<String>>("a", text, |t| t.set(text))
        };
        write(&mut net, "first");
        log.commit(&net["a"].disk_snapshot()).unwrap();
        let first = net["a"].state();
        disk.set_room(Some(log.size() + 30));
        for text in ["second", "third"] {
            write(&mut net, text);
            let error = log.commit(&net["a"].disk_snapshot()).unwrap_err();
            assert!(matches!(error, DiskError::Full), "{error}");
            assert_same(&on_disk(&disk).unwrap(), &first);
        }
        disk.set_room(None);
        log.commit(&net["a"].disk_snapshot()).unwrap();
        assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
        let names: Vec<_> = disk.files().into_keys().collect();
        assert_eq!(names, ["00000001.dd"], "commits continue in the same file");
    }
}

/// Checks that a key that is too large for one record does not cause the data file to be replaced.
/// The new file would be unreadable, and the previous one would be gone.
#[test]
fn oversized_key_leaves_the_previous_file_intact() {
    let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
    let mut log = open(&disk).log;
    log.limit_keys(100_000);
    log.compact_from(0);
    net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
    log.commit(&net["a"].disk_snapshot()).unwrap();
    let before: Vec<_> = disk.files().into_keys().collect();

    // Each commit writes only part of the key, which fits. A new snapshot would have to write the
    // whole key, so the current file stays in use.
    for part in 0..4 {
        net.write::<LwwMap<u64, String>>("a", "large", |map| {
            (0..60).for_each(|n| map.insert(&(60 * part + n), &"x".repeat(1000)));
        });
        log.commit(&net["a"].disk_snapshot()).unwrap();
        assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
    }
    assert_eq!(disk.files().into_keys().collect::<Vec<_>>(), before);

    // A single oversized value can't be split, so its commit fails.
    let last = net["a"].state();
    net.write::<LwwRegister<String>>("a", "text", |text| text.set(&"x".repeat(100_000)));
    let error = log.commit(&net["a"].disk_snapshot()).unwrap_err();
    assert!(
        matches!(error, DiskError::TooLarge { max: 100_000, .. }),
        "{error}"
    );
    assert_same(&on_disk(&disk).unwrap(), &last);
    // No unreadable file is created on an empty disk either.
    let empty = FaultyDisk::new();
    let mut other = open(&empty).log;
    other.limit_keys(100_000);
    other.commit(&net["a"].disk_snapshot()).unwrap_err();
    assert!(empty.files().is_empty());

    assert!(net.delete("a", "text"));
    log.commit(&net["a"].disk_snapshot()).unwrap();
    assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
}
