//! Tests whether a node still counts in quorum reads after a restart that dropped the last commit
//! of its data file.
#![expect(
    clippy::unwrap_used,
    reason = "a panic in a helper fails the calling test"
)]

use crdt_core::LwwRegister;
use dd_gossip::{DiskLog, Replica};
use dd_testkit::FaultyDisk;

use crate::support::net::Net;
use crate::support::{cluster, node, restarted};

const ALL: [&str; 3] = ["a", "b", "c"];

/// A data file with two commits. Each is followed by a vote record, which states that the file has
/// everything that the node ever acknowledged.
#[derive(Clone)]
struct DataFile {
    name: String,
    bytes: Vec<u8>,
    /// Offset of the second commit, which sets `owner`.
    last: usize,
}

impl DataFile {
    fn disk(&self) -> FaultyDisk {
        let disk = FaultyDisk::new();
        disk.put(&self.name, self.bytes.clone());
        disk
    }

    fn flipped(&self, at: usize) -> FaultyDisk {
        let mut file = self.clone();
        file.bytes[at] ^= 1;
        file.disk()
    }

    fn cut(&self, length: usize) -> FaultyDisk {
        let mut file = self.clone();
        file.bytes.truncate(length);
        file.disk()
    }
}

fn files() -> [DataFile; 3] {
    let mut net = Net::mesh(&ALL);
    net.run_millis(5_000);
    let mut logs = ALL.map(|name| {
        let disk = FaultyDisk::new();
        let opened = DiskLog::open(disk.clone(), &cluster(), &node(name), 1);
        let mut log = opened.unwrap().log;
        log.commit(&net[name].disk_snapshot().with_vote()).unwrap();
        (name, disk, log)
    });
    net.write::<LwwRegister<String>>("a", "owner", |owner| owner.set(&"ann".repeat(500)));
    net.run_millis(1_000);
    logs.each_mut().map(|(name, disk, log)| {
        let last = usize::try_from(log.size()).unwrap();
        log.commit(&net[*name].disk_snapshot().with_vote()).unwrap();
        let (name, bytes) = disk.files().pop_first().unwrap();
        DataFile { name, bytes, last }
    })
}

fn restart(net: &mut Net, name: &'static str, disk: &FaultyDisk) {
    let opened = DiskLog::open(disk.clone(), &cluster(), &node(name), 2).unwrap();
    let config = restarted(name, 2, &ALL);
    net.put(Replica::resume(config, opened.restored.unwrap(), net.now));
}

fn votes_at_once(disk: &FaultyDisk) -> bool {
    let mut net = Net::default();
    restart(&mut net, "b", disk);
    net["b"].votes()
}

#[test]
fn a_flipped_bit_anywhere_in_the_last_commit_withholds_the_vote_across_restarts() {
    let [_, b, _] = files();
    for at in b.last..b.bytes.len() {
        let disk = b.flipped(at);
        assert!(!votes_at_once(&disk), "byte {at}");
        assert!(!votes_at_once(&disk), "byte {at}, second start");
    }
}

#[test]
fn garbage_over_the_end_of_the_file_withholds_the_vote() {
    let [_, mut b, _] = files();
    let end = b.bytes.len();
    b.bytes[end - 200..].fill(0xa5);
    assert!(!votes_at_once(&b.disk()));
}

#[test]
fn a_node_with_a_damaged_commit_votes_once_it_has_the_confirmed_write() {
    let [a, b, c] = files();
    let mut net = Net::default();
    restart(&mut net, "b", &b.flipped(b.last + 100));
    restart(&mut net, "c", &c.cut(c.last));
    net.connect("b", "c");
    let refresh = net["c"].begin_refresh().unwrap();
    net.run_millis(10_000);
    assert_eq!(net["c"].refreshed_by(refresh), [node("c")]);

    restart(&mut net, "a", &a.disk());
    net.connect("a", "b");
    net.run_millis(10_000);
    assert!(net["b"].votes());
    assert!(!net["b"].view::<LwwRegister<String>>(b"owner").is_empty());
}

#[test]
fn a_torn_commit_keeps_the_vote() {
    /// Length in bytes of a vote record, which marks the file as having all acknowledged writes.
    const VOTE: usize = 17;
    let [_, b, _] = files();
    for length in b.last..b.bytes.len() - VOTE {
        assert!(votes_at_once(&b.cut(length)), "cut at {length}");
    }
    // Simulate a torn write: the disk wrote the sectors out of order, and one of them is missing.
    for sector in (0..b.bytes.len() - VOTE - 512).step_by(512) {
        let mut torn = b.clone();
        torn.bytes[sector.max(b.last)..(sector + 512).max(b.last)].fill(0);
        assert!(votes_at_once(&torn.disk()), "sector at {sector}");
    }
}
