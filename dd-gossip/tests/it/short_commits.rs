//! Commits that omit the seals, of which every node name that has ever written leaves one.

use crdt_core::kernel::DotStore;
use crdt_core::{PnCounter, ReplicaId};
use dd_gossip::{DiskSnapshot, Replica, Time};
use dd_testkit::FaultyDisk;

use crate::disk::{assert_same, on_disk, open};
use crate::support::{config, write};

/// The encoded size of a seal in bytes.
const SEAL_SIZE: u64 = 26;

/// A replica that gains seals on request, without starting a new file.
struct Writer(Replica);

impl Writer {
    fn with_seals(count: u64) -> Self {
        let mut writer = Self(Replica::new(config("a", &[]), Time::ZERO));
        writer.add_seals(count);
        writer
    }

    fn add_seals(&mut self, count: u64) {
        let mut state = self.0.state();
        let first = 1000 + state.context().seals().len() as u64;
        (first..first + count).for_each(|name| state.seal(ReplicaId::new(name, 1), name));
        self.0 = Replica::restore(config("a", &[]), state, Time::ZERO);
    }

    fn write(&mut self) -> DiskSnapshot {
        write::<PnCounter>(&mut self.0, Time::ZERO, "hits", |hits| hits.add(1));
        self.0.disk_snapshot()
    }

    fn assert_stored_on(&self, disk: &FaultyDisk) {
        let stored: DotStore = on_disk(disk).expect("the file opens");
        assert_same(&stored, &self.0.state());
    }
}

/// Returns the size in bytes of a commit with one write.
fn commit_size(seals: u64) -> u64 {
    let (mut writer, disk) = (Writer::with_seals(seals), FaultyDisk::new());
    let mut log = open(&disk).log;
    log.commit(&writer.write()).expect("the disk works");
    let before = log.size();
    log.commit(&writer.write()).expect("the disk works");
    writer.assert_stored_on(&disk);
    log.size() - before
}

#[test]
fn a_commit_repeats_at_most_16_seals() {
    let plain = commit_size(0);
    println!("a commit with 3000 seals: {} bytes", commit_size(3000));
    assert_eq!(commit_size(16), plain + 16 * SEAL_SIZE);
    for seals in [17, 3000] {
        assert_eq!(commit_size(seals), plain + size_of::<u64>() as u64);
    }
}

/// A compaction copies the commits that were made meanwhile behind a different predecessor.
#[test]
fn a_compaction_keeps_short_commits_readable_whenever_the_seals_change() {
    for seals in [15, 16, 100] {
        // Each bit adds a seal before one of the five snapshots.
        for changes in 0..1 << 5 {
            let (mut writer, disk) = (Writer::with_seals(seals), FaultyDisk::new());
            let mut log = open(&disk).log;
            log.commit(&writer.write()).unwrap();
            let step = |writer: &mut Writer, number: u64| {
                writer.add_seals(changes >> number & 1);
                writer.write()
            };
            log.commit(&step(&mut writer, 0)).unwrap();
            log.request_compaction();
            let mut meanwhile = 2..4;
            let compacted = log.commit_with(&step(&mut writer, 1), &mut |commit| {
                for number in meanwhile.by_ref() {
                    commit(&step(&mut writer, number)).expect("the old file takes the commit");
                    writer.assert_stored_on(&disk);
                }
            });
            compacted.unwrap();
            assert!(meanwhile.is_empty());
            assert_eq!((log.files_written(), disk.files().len()), (2, 1));
            writer.assert_stored_on(&disk);

            let mut log = open(&disk).log;
            log.adopt(&writer.0.disk_snapshot());
            log.commit(&step(&mut writer, 4)).unwrap();
            assert_eq!(log.files_written(), 0);
            writer.assert_stored_on(&disk);
        }
    }
}
