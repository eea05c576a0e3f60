//! Persistence: whatever fails, the state read back from disk is one that was written.
#![expect(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the calling test"
)]

use std::io;
use std::sync::{Arc, Mutex};

use crdt_core::kernel::DotStore;
use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{
    DiskError, DiskLog, DiskNotice, DiskSnapshot, OpenError, Opened, PersistedState, Replica,
    SnapshotSource, SnapshotWatch, Storage, Time, UpdateError,
};
use dd_testkit::{FaultyDisk, Rng};

use crate::support::net::Net;
use crate::support::{cluster, config, hex, incarnation, node, restarted, unhex, write};

pub(crate) fn open(disk: &FaultyDisk) -> Opened<FaultyDisk> {
    let (cluster, node) = (cluster(), node("a"));
    DiskLog::open(disk.clone(), &cluster, &node, 1).unwrap()
}

/// Returns the state stored on `disk`, reading from a copy to leave it unmodified.
pub(crate) fn on_disk(disk: &FaultyDisk) -> Option<DotStore> {
    let copy = FaultyDisk::new();
    disk.files()
        .into_iter()
        .for_each(|(name, bytes)| copy.put(&name, bytes));
    open(&copy).restored.map(|restored| restored.state())
}

/// Asserts that the states are equal, except that `read` may have fewer tombstones.
pub(crate) fn assert_same(read: &DotStore, written: &DotStore) {
    assert_eq!(read.context(), written.context());
    assert_eq!(read.root(), written.root());
    assert_eq!(read.floor(), written.floor());
    assert!(
        written
            .atomic_groups()
            .all(|group| read.atomic_groups().any(|other| other == group))
    );
}

/// Performs random writes, deletes, counter updates and transactions, mostly on a and some on b.
fn work(net: &mut Net, rng: &mut Rng) {
    for _ in 0..1 + rng.below(6) {
        let key = format!("key {}", rng.below(12));
        let name = ["a", "a", "b"][rng.below(3)];
        match rng.below(6) {
            0 => net.write::<LwwRegister<String>>(name, &key, |text| text.set(&"x".repeat(99))),
            1 => net.write::<OrSet<String>>(name, &key, |set| _ = set.insert("apple")),
            2 => net.write::<OrSet<String>>(name, &key, |set| _ = set.remove("apple")),
            3 => net.write::<PnCounter>(name, &key, |count| count.add(7)),
            4 => net.write::<PnCounter>(name, &key, |count| _ = count.reset()),
            _ => {
                let now = net.now;
                let result = net[name].transaction::<(), UpdateError>(now, 0, |tx| {
                    tx.edit::<PnCounter>(key.as_bytes()).add(1);
                    tx.edit::<PnCounter>(b"all").add(1);
                    Ok(())
                });
                result.unwrap();
            }
        }
    }
    net.run_millis([1, 400][rng.below(2)]);
}

#[test]
fn next_commit_recovers_from_any_failed_io_call() {
    let mut calls = 1;
    loop {
        let (mut rng, mut net) = (Rng::new(7), Net::mesh(&["a", "b"]));
        let disk = FaultyDisk::new();
        let mut log = open(&disk).log;
        disk.fail_at(calls);
        let mut failed = 0;
        for _ in 0..6 {
            work(&mut net, &mut rng);
            let before = on_disk(&disk);
            match log.commit(&net["a"].disk_snapshot()) {
                Ok(_) => assert_same(&on_disk(&disk).unwrap(), &net["a"].state()),
                Err(error) => {
                    assert!(matches!(error, DiskError::Failed { .. }), "{error}");
                    failed += 1;
                    if let (Some(now), Some(before)) = (on_disk(&disk), before) {
                        let is_new = now.context() == net["a"].state().context();
                        assert!(is_new || now.context() == before.context());
                    }
                }
            }
        }
        if disk.calls() < calls {
            break;
        }
        log.commit(&net["a"].disk_snapshot()).unwrap();
        assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
        assert!(failed <= 1);
        calls += 1;
    }
    assert!(calls > 15, "{calls}");
}

#[test]
fn damaged_files_are_set_aside_and_their_intact_prefix_is_restored() {
    let mut net = Net::mesh(&["a", "b"]);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    let mut ends = Vec::new();
    for text in ["first", "second", "third"] {
        net.write::<LwwRegister<String>>("a", text, |t| t.set(text));
        log.commit(&net["a"].disk_snapshot()).unwrap();
        ends.push((log.size() as usize, net["a"].state()));
    }
    let (name, bytes) = disk.files().pop_first().unwrap();
    for (at, expected) in [(10, None), (ends[0].0 + 20, Some(&ends[0].1))] {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        let disk = FaultyDisk::new();
        disk.put(&name, damaged);
        let mut opened = open(&disk);
        assert!(matches!(&opened.notices[..], [DiskNotice::SetAside { .. }]));
        let read = opened.restored.take().map(|restored| restored.state());
        assert_eq!(
            read.as_ref().map(DotStore::context),
            expected.map(DotStore::context)
        );
        drop(opened.log);
        // Until a new file is written, every start recovers the same state.
        let mut opened = open(&disk);
        let again = opened.restored.take().map(|restored| restored.state());
        assert_eq!(
            again.as_ref().map(DotStore::context),
            expected.map(DotStore::context)
        );
        // The damaged file is kept alongside the new one.
        opened.log.commit(&net["a"].disk_snapshot()).unwrap();
        assert_eq!(disk.files().len(), 2);
        assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
    }
    // A torn tail was never committed, so it is discarded.
    let disk = FaultyDisk::new();
    disk.put(&name, bytes[..bytes.len() - 5].to_vec());
    let opened = open(&disk);
    assert!(matches!(&opened.notices[..], [DiskNotice::TornTail { .. }]));
    assert_eq!(
        opened.restored.unwrap().state().context(),
        ends[1].1.context()
    );
}

/// A file in format 1, which must always remain readable. Changing these bytes requires a new
/// format version.
const FORMAT_1: &str = "\
    c15c028909000000a28157944449cc41010104746573740161c15c028927000000ec9f4a9ba91f7a74020200000000000000\
    610000000000000001020000000000000000620000000000000001010000c15c0289890000007b071cc0d06e925a03020000\
    000000000061000000000000000100000000000000620000000000000001000300030666727569740c6f725f7365743c7374\
    723e066170706c6501010200000205686974730b706e5f636f756e74657201000402020a0000000205746578740d6c77775f\
    726567697374657201000101140000000003e800000b696e207468652062617365c15c028904000000d90ec754a75e345103\
    000000c15c0289370000009fc3f0884b349db505020000000000000061000000000000000102000000000000000062000000\
    0000000001010000077f862210ffec6e4f7de872ce966596c15c0289b9000000c2aff6e89b684dc904020000000000000061\
    0000000000000001000000000000006200000000000000010300030666727569740c6f725f7365743c7374723e066170706c\
    65000801010100000100040102000204616c6c0b706e5f636f756e746572000205686974730003000204616c6c0b706e5f63\
    6f756e7465720100000206020000000205686974730001000102020c0000000205746578740d6c77775f7265676973746572\
    01000309140000000003e800020b696e206120636f6d6d6974c15c02893700000025f728b48da71170050200000000000000\
    610000000000000001060000000000000000620000000000000001010000db12877e99e12c5b21391af661776eba";

#[test]
fn files_of_format_1_are_written_and_read() {
    let mut net = Net::mesh(&["a", "b"]);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    net.write::<LwwRegister<String>>("a", "text", |text| text.set("in the base"));
    net.write::<PnCounter>("a", "hits", |hits| hits.add(5));
    net.write::<OrSet<String>>("b", "fruit", |set| _ = set.insert("apple"));
    net.run_millis(400);
    log.commit(&net["a"].disk_snapshot()).unwrap();
    net.write::<LwwRegister<String>>("a", "text", |text| text.set("in a commit"));
    net.write::<OrSet<String>>("a", "fruit", |set| _ = set.remove("apple"));
    let now = net.now;
    let both = net["a"].transaction::<(), UpdateError>(now, 0, |tx| {
        tx.edit::<PnCounter>(b"hits").add(1);
        tx.edit::<PnCounter>(b"all").add(1);
        Ok(())
    });
    both.unwrap();
    log.commit(&net["a"].disk_snapshot()).unwrap();
    let (name, bytes) = disk.files().pop_first().unwrap();
    assert_eq!(name, "00000001.dd");
    assert_eq!(hex(&bytes), FORMAT_1);

    let disk = FaultyDisk::new();
    disk.put(&name, unhex(FORMAT_1).to_vec());
    assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
}

#[test]
fn files_of_other_nodes_are_not_modified() {
    let net = Net::mesh(&["a", "b"]);
    let disk = FaultyDisk::new();
    open(&disk).log.commit(&net["a"].disk_snapshot()).unwrap();
    let before = disk.files();
    let cluster = cluster();
    let error = DiskLog::open(disk.clone(), &cluster, &node("b"), 1).unwrap_err();
    assert!(
        matches!(&error, OpenError::OtherNode { found, .. } if *found == node("a")),
        "{error}"
    );
    let other = "mall".parse().unwrap();
    let error = DiskLog::open(disk.clone(), &other, &node("a"), 1).unwrap_err();
    assert!(matches!(error, OpenError::OtherNode { .. }), "{error}");
    assert_eq!(disk.files(), before);
}

/// A format 2 header followed by a few more bytes.
const FORMAT_2: &str = "c15c028909000000e3f0b9fe3f0effba010204746573740161c15c0289ffff";

#[test]
fn file_of_a_newer_format_is_not_modified() {
    let disk = FaultyDisk::new();
    disk.put("00000007.dd", unhex(FORMAT_2).to_vec());
    let before = disk.files();
    let error = DiskLog::open(disk.clone(), &cluster(), &node("a"), 1).unwrap_err();
    let is_later = matches!(
        error,
        OpenError::Format {
            found: 2,
            known: 1,
            ..
        }
    );
    assert!(is_later, "{error}");
    assert_eq!(disk.files(), before);
}

/// Checks that the old data file is set aside after a reset if it has more events from an ended
/// incarnation than the rest of the cluster recorded for it.
#[test]
fn a_file_with_events_that_a_seal_does_not_cover_is_kept() {
    for is_same in [true, false] {
        let mut net = Net::mesh(&["a", "b"]);
        net.write::<PnCounter>("b", "hits", |count| count.add(3));
        net.run_millis(100);
        let disk = FaultyDisk::new();
        let mut log = open(&disk).log;
        log.commit(&net["a"].disk_snapshot()).unwrap();
        let of_b = incarnation("b", 1);
        let digest = net["a"].context().digest_up_to(of_b);
        let mut state = DotStore::new();
        state.seal(of_b, if is_same { digest } else { digest ^ 1 });
        let reset = Replica::restore(restarted("a", 2, &["a", "b"]), state, net.now);
        assert_eq!(log.is_contained_in(&reset.disk_snapshot()), is_same);
        log.commit(&reset.disk_snapshot()).unwrap();
        let names: Vec<_> = disk.files().into_keys().collect();
        let kept = ["00000002.dd", "aside-00000001.dd"];
        assert_eq!(names, kept[..if is_same { 1 } else { 2 }]);
    }
}

/// A disk that records, at each fsync, whether a snapshot still holds its values.
struct WatchingDisk {
    disk: FaultyDisk,
    watched: Arc<Mutex<(SnapshotWatch, Vec<bool>)>>,
}

impl Storage for WatchingDisk {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        self.disk.list()
    }

    fn read(&mut self, file: &str, from: u64, into: &mut [u8]) -> io::Result<usize> {
        self.disk.read(file, from, into)
    }

    fn append(&mut self, file: &str, bytes: &[u8]) -> io::Result<()> {
        self.disk.append(file, bytes)
    }

    fn sync(&mut self, file: &str) -> io::Result<()> {
        let (watch, held) = &mut *self.watched.lock().unwrap();
        held.push(watch.is_held());
        self.disk.sync(file)
    }

    fn truncate(&mut self, file: &str, length: u64) -> io::Result<()> {
        self.disk.truncate(file, length)
    }

    fn rename(&mut self, file: &str, to: &str) -> io::Result<()> {
        self.disk.rename(file, to)
    }

    fn remove(&mut self, file: &str) -> io::Result<()> {
        self.disk.remove(file)
    }
}

struct WithoutInterimCommits<'a>(&'a Replica);

impl SnapshotSource for WithoutInterimCommits<'_> {
    fn snapshot(&mut self) -> DiskSnapshot {
        self.0.disk_snapshot()
    }

    fn between_parts(&mut self, _: &mut dyn FnMut(DiskSnapshot) -> Option<PersistedState>) {}
}

#[test]
fn a_commit_releases_its_snapshot_before_it_waits_for_the_disk() {
    let mut net = Net::mesh(&["a"]);
    let watched = Arc::default();
    let disk = WatchingDisk {
        disk: FaultyDisk::new(),
        watched: Arc::clone(&watched),
    };
    let mut log = DiskLog::open(disk, &cluster(), &node("a"), 1).unwrap().log;
    // The first commit writes a new file, and the second one appends to it.
    for n in 0..2 {
        net.write::<OrSet<u64>>("a", "set", |set| {
            set.insert(&n);
        });
        let snapshot = net["a"].disk_snapshot();
        *watched.lock().unwrap() = (snapshot.watch(), Vec::new());
        let mut source = WithoutInterimCommits(&net["a"]);
        log.commit_from(snapshot, &mut source).unwrap();
        assert_eq!(watched.lock().unwrap().1.last(), Some(&false));
    }
}

#[test]
fn a_postponed_compaction_runs_later() {
    let (mut net, mut rng) = (Net::mesh(&["a", "b"]), Rng::new(1));
    let mut log = open(&FaultyDisk::new()).log;
    log.compact_from(200);
    let mut commit = |log: &mut DiskLog<FaultyDisk>| {
        let n = rng.next_u64();
        net.write::<OrSet<u64>>("a", "set", |set| {
            set.insert(&n);
        });
        log.commit(&net["a"].disk_snapshot()).unwrap();
        log.files_written()
    };
    assert_eq!(commit(&mut log), 1);
    log.postpone_compaction(true);
    let due_at = log.size() + 200;
    while log.size() < 2 * due_at {
        assert_eq!(commit(&mut log), 1);
    }
    log.postpone_compaction(false);
    assert_eq!(commit(&mut log), 2);
    log.postpone_compaction(true);
    assert!(
        (0..50).any(|_| commit(&mut log) == 3),
        "the delay is bounded"
    );
}

/// Checks that collecting tombstones is persisted even if there is nothing else to write and the
/// file is already due for compaction.
#[test]
fn tombstone_collection_is_persisted_without_compaction() {
    let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
    let mut log = open(&disk).log;
    log.compact_from(100);
    let mut commit = |net: &mut Net| {
        let (now, kept) = (net.now, log.commit(&net["a"].disk_snapshot()).unwrap());
        net["a"].handle_kept(now, &kept);
    };
    commit(&mut net);
    for text in ["x".repeat(999), "y".to_owned()] {
        net.write::<LwwRegister<String>>("a", "key", |register| register.set(&text));
    }
    commit(&mut net);
    let before = net["a"].state();
    net.run_millis(100_000);
    let after = net["a"].state();
    assert_eq!(after.context(), before.context());
    assert_ne!(after.floor(), before.floor());
    disk.fail_at(disk.calls() + 1);
    commit(&mut net);
    assert_same(&on_disk(&disk).unwrap(), &after);
}

/// A node's disk and its log.
pub(crate) struct NodeDisk {
    name: &'static str,
    disk: FaultyDisk,
    log: DiskLog<FaultyDisk>,
}

/// Creates three replicas that only acknowledge persisted writes.
fn with_disks() -> (Net, [NodeDisk; 3]) {
    named_with_disks(["a", "b", "c"])
}

pub(crate) fn named_with_disks<const N: usize>(names: [&'static str; N]) -> (Net, [NodeDisk; N]) {
    let mut net = Net::of(&names);
    let disks = names.map(|name| {
        let disk = FaultyDisk::new();
        let opened = DiskLog::open(disk.clone(), &cluster(), &node(name), 1).unwrap();
        let now = net.now;
        net[name].acknowledge_from_disk();
        net[name].handle_kept(now, &opened.log.kept());
        let log = opened.log;
        NodeDisk { name, disk, log }
    });
    net.connect_all();
    net.run_millis(5_000);
    (net, disks)
}

pub(crate) fn commit(net: &mut Net, disk: &mut NodeDisk) {
    let snapshot = net[disk.name].disk_snapshot().with_vote();
    let kept = disk.log.commit(&snapshot).unwrap();
    let now = net.now;
    net[disk.name].handle_kept(now, &kept);
    net.run_millis(100);
}

/// Returns whether `name` can hand over its data within a second.
fn hands_over(net: &mut Net, name: &str) -> bool {
    assert!(net[name].try_announce_leave());
    let events = net[name].context().clone();
    let refresh = net[name].begin_refresh().unwrap();
    net.run_millis(1_000);
    net[name].end_refresh(refresh);
    net[name].is_handed_over(&events)
}

#[test]
fn a_hand_over_counts_what_is_on_the_disks() {
    let mut net = Net::mesh(&["a", "b"]);
    net.write::<PnCounter>("a", "hits", |hits| hits.add(3));
    assert!(hands_over(&mut net, "a"), "b has no disk");
    net["a"].set_leaving(false);
    net.run_millis(100);

    let (name, disk) = ("b", FaultyDisk::new());
    let opened = DiskLog::open(disk.clone(), &cluster(), &node(name), 1);
    let (now, log) = (net.now, opened.unwrap().log);
    net[name].handle_kept(now, &log.kept());
    assert!(!net[name].awaits_disk());
    assert!(!hands_over(&mut net, "a"), "b has it in memory");
    assert!(net[name].awaits_disk());
    commit(&mut net, &mut NodeDisk { name, disk, log });
    assert!(hands_over(&mut net, "a") && !net[name].awaits_disk());
}

#[test]
fn persisted_nodes_confirm_writes_and_vote_after_power_loss() {
    let (mut net, mut disks) = with_disks();
    disks.iter_mut().for_each(|disk| commit(&mut net, disk));
    net.write::<PnCounter>("a", "hits", |hits| hits.add(3));
    let confirm = net["a"].begin_confirm(2).unwrap();
    net.run_millis(1_000);
    assert_eq!(net["a"].confirmed_by(confirm), [], "all have it in memory");
    commit(&mut net, &mut disks[1]);
    assert_eq!(net["a"].confirmed_by(confirm), [node("b")]);
    assert!(net["a"].awaits_disk() && !net["b"].awaits_disk());
    commit(&mut net, &mut disks[0]);
    assert_eq!(net["a"].confirmed_by(confirm), [node("a"), node("b")]);

    let mut again = Net::default();
    for NodeDisk { name, disk, .. } in &disks {
        let restored = DiskLog::open(disk.clone(), &cluster(), &node(name), 2)
            .unwrap()
            .restored;
        let config = restarted(name, 2, &["a", "b", "c"]);
        again.put(Replica::resume(config, restored.unwrap(), again.now));
        assert!(again[name].votes(), "{name}");
    }
    // A majority read sees the write even though one of its nodes is missing it.
    again.connect("b", "c");
    let refresh = again["c"].begin_refresh().unwrap();
    again.run_millis(5_000);
    assert_eq!(again["c"].refreshed_by(refresh).len(), 2);
    assert_eq!(again["c"].view::<PnCounter>(b"hits").value(), 3);
}

#[test]
fn vote_record_counts_only_after_the_last_commit_and_is_revocable_on_a_full_disk() {
    let votes = |disk: &FaultyDisk| {
        let restored = open(disk).restored.unwrap();
        Replica::resume(restarted("a", 2, &["a", "b"]), restored, Time::ZERO).votes()
    };
    let mut net = Net::mesh(&["a", "b"]);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    for writes in 0..3 {
        net.write::<PnCounter>("a", "hits", |hits| hits.add(1));
        log.commit(&net["a"].disk_snapshot()).unwrap();
        assert!(!votes(&disk), "after {writes}");
        log.commit(&net["a"].disk_snapshot().with_vote()).unwrap();
        assert!(votes(&disk), "after {writes}");
    }
    disk.set_room(Some(0));
    let opened = open(&disk);
    let (mut log, restored) = (opened.log, opened.restored.unwrap());
    log.forget_vote().unwrap();
    assert!(!votes(&disk));
    disk.set_room(None);
    let mut replica = Replica::resume(restarted("a", 2, &["a", "b"]), restored, net.now);
    log.adopt(&replica.disk_snapshot());
    write::<PnCounter>(&mut replica, net.now, "hits", |hits| hits.add(1));
    log.commit(&replica.disk_snapshot()).unwrap();
    assert_eq!(disk.files().len(), 1, "commits continue in the same file");
    assert_same(&on_disk(&disk).unwrap(), &replica.state());
}

#[test]
fn tombstones_are_kept_until_persisted_to_avoid_new_snapshots() {
    let mut net = Net::mesh(&["a", "b"]);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    for n in 0..20 {
        let key = format!("key {n}");
        net.write::<PnCounter>("b", &key, |count| count.add(1));
        net.run_millis(600);
        let now = net.now;
        net["b"].delete(now, key.as_bytes()).unwrap();
        // Wait longer than the tombstone collection interval.
        net.run_millis(600);
        let kept = log.commit(&net["a"].disk_snapshot()).unwrap();
        let now = net.now;
        net["a"].handle_kept(now, &kept);
    }
    let names: Vec<_> = disk.files().into_keys().collect();
    assert_eq!(names, ["00000001.dd"], "one snapshot, followed by commits");
    net.run_millis(1_000);
    assert_eq!(net["a"].state().tombstone_count(), 0);
}

#[test]
fn a_delete_that_arrives_by_reconciliation_is_persisted() {
    let mut impatient = config("b", &["a"]);
    impatient.timing.away = std::time::Duration::ZERO;
    let mut net = Net::with(vec![config("a", &["b"]), impatient]);
    net.connect_all();
    net.write::<LwwRegister<String>>("b", "text", |text| text.set("x"));
    net.run_millis(1_000);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    log.commit(&net["a"].disk_snapshot()).unwrap();
    net.disconnect("a", "b");
    net.delete("b", "text");
    net.run_millis(5_000);
    net.connect_all();
    net.converge();
    assert_eq!(net["a"].counts().comparisons_received, 1);
    log.commit(&net["a"].disk_snapshot()).unwrap();
    assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
}

#[test]
fn removal_during_the_first_snapshot_is_in_the_next_commit() {
    let mut net = Net::mesh(&["a"]);
    let disk = FaultyDisk::new();
    let mut log = open(&disk).log;
    let now = net.now;
    net["a"].handle_kept(now, &log.kept());
    net.write::<LwwRegister<String>>("a", "text", |text| text.set("x"));
    let first = net["a"].disk_snapshot();
    net["a"].delete(now, b"text").unwrap();
    net.run_millis(5000);
    let (kept, now) = (log.commit(&first).unwrap(), net.now);
    net["a"].handle_kept(now, &kept);
    log.commit(&net["a"].disk_snapshot()).unwrap();
    assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
}

#[test]
fn resumed_process_gets_a_later_incarnation_regardless_of_its_clock() {
    let mut net = Net::mesh(&["a", "b"]);
    net.write::<PnCounter>("a", "hits", |count| count.add(3));
    net.run_millis(100);
    let disk = FaultyDisk::new();
    open(&disk).log.commit(&net["a"].disk_snapshot()).unwrap();
    let restored = open(&disk).restored.unwrap();
    // The clock was set back, so the node would reuse its previous replica ID.
    let mut again = Replica::resume(restarted("a", 1, &["a", "b"]), restored, net.now);
    assert!(again.replica_id() > incarnation("a", 1));
    assert_eq!(again.view::<PnCounter>(b"hits").value(), 3);
    let now = net.now;
    again
        .update::<PnCounter, _, UpdateError>(now, 0, b"hits", |count| {
            count.add(1);
            Ok(())
        })
        .unwrap();
    net.take("a");
    net.put(again);
    net.connect_all();
    net.converge();
    assert_eq!(net["b"].view::<PnCounter>(b"hits").value(), 4);
}

#[test]
fn a_commit_with_many_transactions_is_written_in_small_deltas() {
    let (mut net, disk) = (Net::mesh(&["a", "b"]), FaultyDisk::new());
    let mut log = open(&disk).log;
    log.commit(&net["a"].disk_snapshot()).unwrap();
    // Recovery limits the paths in a delta, and this limits its bytes.
    log.limit_keys(100_000);
    let now = net.now;
    for _ in 0..60 {
        let written = net["a"].transaction(now, 1, |tx| {
            for n in 0..100_u64 {
                let key = format!("{:016x}:{n:030}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
                tx.edit::<crdt_core::PnCounter>(key.as_bytes()).add(1);
            }
            Ok::<_, dd_gossip::UpdateError>(())
        });
        written.unwrap();
    }
    log.commit(&net["a"].disk_snapshot()).unwrap();
    assert_same(&on_disk(&disk).unwrap(), &net["a"].state());
}

mod slow {
    use super::*;

    #[test]
    fn recovery_after_power_loss_yields_a_committed_state() {
        for seed in 0..60 {
            let (mut rng, mut net) = (Rng::new(seed), Net::mesh(&["a", "b"]));
            let disk = FaultyDisk::new();
            let mut log = open(&disk).log;
            let mut written = vec![DotStore::new()];
            for _ in 0..12 {
                work(&mut net, &mut rng);
                written.push(net["a"].state());
                let kept = log.commit(&net["a"].disk_snapshot()).unwrap();
                let now = net.now;
                net["a"].handle_kept(now, &kept);
                assert_same(&on_disk(&disk).unwrap(), &written[written.len() - 1]);
            }
            // Interrupt the last commit.
            work(&mut net, &mut rng);
            disk.fail_at(disk.calls() + 2 + rng.below(2) as u64);
            let last = net["a"].state();
            let result = log.commit(&net["a"].disk_snapshot());
            disk.crash(&mut rng);
            let read = on_disk(&disk).unwrap();
            let expected = match read.context() == last.context() {
                true => &last,
                false => &written[written.len() - 1],
            };
            assert!(
                result.is_err() || read.context() == last.context(),
                "{seed}"
            );
            assert_same(&read, expected);
        }
    }

    /// Once a commit returns, its state is durable, even if writing the snapshot fails. The new file
    /// also includes removals made while the snapshot was being written.
    #[test]
    fn commits_continue_during_compaction() {
        let (mut between, mut bases) = (0, 0);
        for seed in 0..80 {
            let (mut net, mut rng) = (Net::mesh(&["a", "b"]), Rng::new(seed));
            let disk = FaultyDisk::new();
            let mut log = open(&disk).log;
            log.compact_from(200);
            let now = net.now;
            net["a"].handle_kept(now, &log.kept());
            // The states that may be on disk, starting with the last confirmed one.
            let mut states = vec![DotStore::new()];
            for _ in 0..25 {
                work(&mut net, &mut rng);
                let snapshot = net["a"].disk_snapshot();
                states.push(net["a"].state());
                if rng.below(6) == 0 {
                    disk.fail_at(disk.calls() + 1 + rng.below(8) as u64);
                }
                let size = log.size();
                let committed = log.commit_with(&snapshot, &mut |commit| {
                    work(&mut net, &mut rng);
                    states.push(net["a"].state());
                    if commit(&net["a"].disk_snapshot()).is_some() {
                        states.drain(..states.len() - 1);
                        between += 1;
                        assert_same(&on_disk(&disk).unwrap(), &states[0]);
                    }
                });
                if let Ok(kept) = committed {
                    states.retain(|state| state.context() == kept.context());
                    bases += u64::from(log.size() < size);
                    let now = net.now;
                    net["a"].handle_kept(now, &kept);
                }
                disk.repair();
                let found = on_disk(&disk).unwrap_or_default();
                let is_same = |state: &DotStore| {
                    (state.context(), state.root()) == (found.context(), found.root())
                };
                assert!(states.iter().any(is_same), "seed {seed}");
            }
        }
        assert!(between > 200 && bases > 50, "{between} {bases}");
    }
}
