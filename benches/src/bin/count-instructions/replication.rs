//! The cost of each phase of a write, from the local update until all nodes have collected its
//! tombstone.

use std::io;
use std::time::Duration;

use benches::spread;
use crdt_core::kernel::{DotStore, VersionVector};
use crdt_core::{Context, ReplicaId};
use dd_gossip::{Config, DiskLog, Replica, Storage, Time};

use crate::counted;
use crate::store::{BATCH, add, config, delete_key, replica, set, some};

/// The phase whose instructions are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// All phases together.
    All,
    Write,
    /// Building the push for one peer.
    Push,
    /// Committing to disk on the writing node.
    Disk,
    Merge,
    /// Sending and handling the acknowledgement.
    Acknowledge,
    /// Collecting tombstones, on both nodes.
    Tombstones,
    /// Listing the changed keys for subscribers, on both nodes.
    Notice,
}

/// Performs a batch of increments in a store of `keys` counters, with a single push and commit.
pub(crate) fn increments(keys: u64, phase: Phase) -> usize {
    let mut pair = Pair::new(keys, add, phase);
    pair.write(some(keys), add);
    pair.replicate();
    BATCH as usize
}

/// Performs a batch of overwrites in a store of `keys` registers, with a push and a commit for
/// each.
pub(crate) fn overwrites(keys: u64, phase: Phase) -> usize {
    let mut pair = Pair::new(keys, set, phase);
    for n in some(keys) {
        pair.write([n].into_iter(), set);
        pair.replicate();
    }
    while pair.has_tombstones() {
        pair.replicate();
    }
    BATCH as usize
}

/// Increments one counter repeatedly, with a push and a disk commit each time. The store's causal
/// context has a permanent entry for each of `gone` nodes that have left the cluster.
pub(crate) fn increments_with_sealed_nodes(gone: u64, phase: Phase) -> usize {
    let seen = || {
        let mut seen = Context::new();
        (0..gone).for_each(|node| seen.seal(ReplicaId::new(spread(node), 1), node));
        DotStore::with(seen, VersionVector::new())
    };
    let nodes = [0, 1].map(|at| Replica::restore(config(at), seen(), Time::ZERO));
    let mut pair = Pair::of(nodes, 1, add, phase);
    for _ in 0..BATCH {
        pair.write(0..1, add);
        pair.replicate();
    }
    BATCH as usize
}

/// Replaces the peer with an empty node, which fetches all `keys`. A tombstone has been collected,
/// so they arrive in a reconciliation, in another order than they were written.
pub(crate) fn join(keys: u64) -> usize {
    let mut pair = Pair::new(keys, set, Phase::All);
    pair.phase = None;
    pair.write(0..1, delete_key);
    pair.replicate();
    while pair.has_tombstones() {
        pair.replicate();
    }
    let names = [0, 1].map(|at| config(at).node);
    pair.nodes[0].handle_disconnected(pair.now, &names[1]);
    let empty = Config {
        replica: ReplicaId::new(2, 2),
        ..config(1)
    };
    pair.nodes[1] = Replica::new(empty, pair.now);
    pair.connect();
    pair.phase = Some(Phase::All);
    while !pair.is_in_sync() {
        pair.replicate();
    }
    keys as usize
}

/// A writing node with its disk, and a peer that receives its pushes.
struct Pair {
    nodes: [Replica; 2],
    disk: DiskLog<NullStorage>,
    now: Time,
    phase: Option<Phase>,
}

impl Pair {
    /// Creates two synced nodes with `keys` keys, each written by `one`.
    fn new(keys: u64, one: fn(&mut Replica, u64), phase: Phase) -> Self {
        Self::of([0, 1].map(replica), keys, one, phase)
    }

    fn of(nodes: [Replica; 2], keys: u64, one: fn(&mut Replica, u64), phase: Phase) -> Self {
        let (cluster, node) = (nodes[0].cluster(), nodes[0].node());
        let opened = DiskLog::open(NullStorage, cluster, node, 1);
        let mut pair = Self {
            disk: opened.expect("no files").log,
            nodes,
            now: Time::ZERO,
            phase: None,
        };
        let kept = pair.disk.kept();
        pair.nodes[0].handle_kept(pair.now, &kept);
        pair.connect();
        pair.replicate();
        // Fill twice, so that few of the counted writes make a sequence number one byte longer.
        pair.write((0..keys).chain(0..keys), one);
        while !pair.is_in_sync() {
            pair.replicate();
        }
        pair.phase = Some(phase);
        pair
    }

    fn connect(&mut self) {
        let others = [1, 0].map(|at| config(at).node);
        for (node, other) in self.nodes.iter_mut().zip(&others) {
            // As a store does. The replicas then exchange their features.
            node.advertise_app_feature();
            node.handle_connected(self.now, other);
        }
    }

    fn is_in_sync(&mut self) -> bool {
        self.nodes[0].status().context_hash == self.nodes[1].status().context_hash
    }

    fn write(&mut self, numbers: impl Iterator<Item = u64>, one: fn(&mut Replica, u64)) {
        let numbers: Vec<u64> = numbers.collect();
        self.step(Phase::Write, |pair| {
            numbers.iter().for_each(|n| one(&mut pair.nodes[0], *n));
        });
    }

    /// Runs `step`, and counts its instructions if `phase` is being measured.
    fn step<R>(&mut self, phase: Phase, step: impl FnOnce(&mut Self) -> R) -> R {
        let (mut step, mut result) = (Some(step), None);
        let is_counted = self.phase == Some(phase) || self.phase == Some(Phase::All);
        let mut run = || result = step.take().map(|step| step(self));
        if is_counted {
            counted(&mut run);
        } else {
            run();
        }
        result.expect("the phase ran")
    }

    /// Advances the time, then runs all due timers, transfers, notifications and disk commits.
    fn replicate(&mut self) {
        self.now = self.now + Duration::from_millis(2);
        let now = self.now;
        self.step(Phase::Tombstones, |pair| {
            let nodes = pair.nodes.iter_mut();
            let due = nodes.filter(|node| node.poll_timeout() <= now);
            due.for_each(|node| node.handle_timeout(now));
        });
        while self.transmit(0) | self.transmit(1) {}
        self.step(Phase::Notice, |pair| {
            let nodes = pair.nodes.iter_mut();
            nodes.for_each(|node| while node.poll_event().is_some() {});
        });
        self.step(Phase::Disk, |pair| {
            let snapshot = pair.nodes[0].disk_snapshot();
            let kept = pair
                .disk
                .commit(&snapshot)
                .expect("the null storage never fails");
            pair.nodes[0].handle_kept(now, &kept);
        });
    }

    /// Delivers one frame from node `from` to its peer. Returns `false` if there was nothing to
    /// send.
    fn transmit(&mut self, from: usize) -> bool {
        let now = self.now;
        let names = [0, 1].map(|at| self.nodes[at].node().clone());
        let (made, taken) = match from {
            0 => (Phase::Push, Phase::Merge),
            _ => (Phase::Acknowledge, Phase::Acknowledge),
        };
        let frame = self.step(made, |pair| {
            pair.nodes[from].poll_transmit(now, &names[1 - from])
        });
        let Some(frame) = frame else { return false };
        self.step(taken, |pair| {
            let to = &mut pair.nodes[1 - from];
            to.handle_frame(now, &names[from], &frame).expect("a frame");
        });
        true
    }

    fn has_tombstones(&self) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| node.state().tombstone_count() > 0)
    }
}

/// Storage that discards all writes, so that only the work before the I/O is counted.
struct NullStorage;

impl Storage for NullStorage {
    fn list(&mut self) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }

    fn read(&mut self, _: &str, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Ok(0)
    }

    fn append(&mut self, _: &str, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn sync(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn truncate(&mut self, _: &str, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn rename(&mut self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&mut self, _: &str) -> io::Result<()> {
        Ok(())
    }
}
