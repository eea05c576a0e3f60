//! Simulated persistence. Nodes commit at random times and restart from disk, where only synced
//! data is guaranteed to survive.
//!
//! A recovered state must be one that was written, and no older than the last confirmed commit.

use std::collections::BTreeMap;

use crdt_core::kernel::DotStore;
use dd_gossip::{DiskLog, DiskSnapshot, NodeId, Replica, Restored, Time};
use dd_testkit::{FaultyDisk, Rng};

use crate::sim::Tally;

/// Write-ahead log size in bytes that triggers a new snapshot file. Small, so that compaction is
/// frequent.
const COMPACTION_THRESHOLD: u64 = 2000;

/// The simulated disks of all nodes. They use a separate RNG, so that runs without disks are
/// unaffected.
pub(super) struct Disks {
    rng: Rng,
    disks: Vec<Disk>,
    returns: u64,
    damaged: u64,
    put_back: u64,
    /// Number of commits made while a snapshot file was being written.
    between: u64,
}

#[derive(Default)]
struct Disk {
    files: FaultyDisk,
    log: Option<DiskLog<FaultyDisk>>,
    /// The states that a restart may recover: that of the last successful commit, followed by those
    /// of later commit attempts.
    written: Vec<DotStore>,
    is_confirmed: bool,
    /// A snapshot that is held back to simulate a slow write. The next commit writes it instead of
    /// the current state.
    slow: Option<(DiskSnapshot, DotStore)>,
    /// An earlier copy of the files, and the state they contain.
    backup: Option<(BTreeMap<String, Vec<u8>>, DotStore)>,
}

impl Disks {
    pub(super) fn new(seed: u64, nodes: usize) -> Self {
        Self {
            rng: Rng::new(seed ^ 0xd15c),
            disks: (0..nodes).map(|_| Disk::default()).collect(),
            returns: 0,
            damaged: 0,
            put_back: 0,
            between: 0,
        }
    }

    /// Adds the disk statistics to `tally`.
    pub(super) fn count(&self, tally: &mut Tally) {
        tally.returns_from_disk += self.returns;
        tally.damaged_disks += self.damaged;
        tally.commits_beside_a_base += self.between;
        tally.old_files_put_back += self.put_back;
        for disk in &self.disks {
            let faults = disk.files.faults();
            tally.torn_tails += faults.torn_tails;
            tally.flipped_bits += faults.flipped_bits;
            tally.unwritten_pages += faults.unwritten_pages;
            tally.failed_appends += faults.failed_appends;
            tally.failed_syncs += faults.failed_syncs;
            tally.failed_truncations += faults.failed_truncations;
            tally.failed_renames += faults.failed_renames;
            tally.failed_removals += faults.failed_removals;
            tally.full_disks += faults.full;
            tally.hollow_files += faults.hollow_files;
        }
    }

    /// Occasionally commits the replica's state, injecting I/O errors and full disks.
    pub(super) fn commit(&mut self, now: Time, at: usize, replica: &mut Replica) {
        let disk = &mut self.disks[at];
        let Some(log) = disk.log.as_mut().filter(|_| self.rng.chance(30)) else {
            return;
        };
        if self.rng.chance(10) {
            let calls = self.rng.pick(&[5, 20, 50]).copied().unwrap_or(5);
            let next = disk.files.calls() + 1;
            disk.files.fail_at(next + self.rng.below(calls) as u64);
        }
        let room = self.rng.chance(5).then(|| {
            let files = disk.files.files().into_values();
            let used: usize = files.map(|bytes| bytes.len()).sum();
            (used + self.rng.below(COMPACTION_THRESHOLD as usize)) as u64
        });
        disk.files.set_room(room);
        disk.files
            .find_room_late(room.is_some_and(|room| room % 2 == 0));
        let current = (replica.disk_snapshot(), replica.state());
        if disk.slow.is_none() && self.rng.chance(20) {
            disk.slow = Some(current);
            return;
        }
        let (snapshot, state) = disk.slow.take().unwrap_or(current);
        let (written, is_confirmed) = (&mut disk.written, &mut disk.is_confirmed);
        let (first, mut last) = (written.len(), None);
        written.push(state);
        let committed = log.commit_with(&snapshot, &mut |commit| {
            written.push(replica.state());
            if let Some(kept) = commit(&replica.disk_snapshot()) {
                last = Some(written.len() - 1);
                replica.handle_written(&kept);
                self.between += 1;
            }
        });
        if let Some(last) = last.or(committed.is_ok().then_some(first)) {
            written.drain(..last);
            *is_confirmed = true;
        }
        if let Ok(kept) = committed {
            replica.handle_kept(now, &kept);
            if self.rng.chance(5) {
                disk.backup = Some((disk.files.files(), disk.written[0].clone()));
            }
        }
    }

    /// Recovers and checks the state of node `at` after a crash.
    pub(super) fn read(&mut self, at: usize, node: &NodeId) -> Result<Option<Restored>, String> {
        let disk = &mut self.disks[at];
        disk.slow = None;
        disk.files.set_room(None);
        // Usually simulate a power failure. Otherwise only the process has crashed, and unsynced
        // data survives in the page cache.
        if self.rng.chance(70) {
            disk.files.crash(&mut self.rng);
        }
        if self.rng.chance(5)
            && let Some((files, state)) = disk.backup.clone()
        {
            disk.files.put_back(files);
            disk.written = vec![state];
            self.put_back += 1;
        }
        let is_damaged = self.rng.chance(5) && disk.files.damage(&mut self.rng);
        self.damaged += u64::from(is_damaged);
        let cluster = "sim".parse().map_err(|error| format!("{error}"))?;
        let seed = self.rng.next_u64();
        let open = |files: &FaultyDisk| DiskLog::open(files.clone(), &cluster, node, seed);
        // An injected I/O error may still be pending. If opening fails, cancel such errors and
        // retry.
        let opened = open(&disk.files).or_else(|_| {
            disk.files.repair();
            open(&disk.files)
        });
        let opened = opened.map_err(|error| format!("the disk of {node}: {error}"))?;
        disk.log = Some(opened.log);
        let state = opened.restored.as_ref().map(Restored::state);
        disk.check(node, state.as_ref(), is_damaged)?;
        self.returns += u64::from(state.is_some());
        disk.is_confirmed = state.is_some();
        disk.written = state.into_iter().collect();
        Ok(opened.restored)
    }

    /// Attaches a newly started replica to its disk.
    pub(super) fn adopt(&mut self, now: Time, at: usize, replica: &mut Replica) {
        let disk = &mut self.disks[at];
        if disk.log.is_none() {
            // First start: there is nothing to recover.
            let (cluster, seed) = (&"sim".parse().ok(), self.rng.next_u64());
            let opened = cluster.as_ref().map(|cluster| {
                let files = disk.files.clone();
                DiskLog::open(files, cluster, replica.node(), seed)
            });
            disk.log = opened.and_then(Result::ok).map(|opened| opened.log);
        }
        if let Some(log) = &mut disk.log {
            log.compact_from(COMPACTION_THRESHOLD);
            replica.attach_log(now, log);
        }
    }
}

impl Disk {
    /// Fails if the recovered state was never written, or is missing despite a confirmed commit. A
    /// damaged disk may return a subset of a written state.
    fn check(
        &self,
        node: &NodeId,
        state: Option<&DotStore>,
        is_damaged: bool,
    ) -> Result<(), String> {
        let Some(state) = state else {
            return match self.is_confirmed && !is_damaged {
                true => Err(format!("the disk of {node} lost a confirmed state")),
                false => Ok(()),
            };
        };
        let was_written = self.written.iter().any(|written| {
            if is_damaged && state.context().is_subset(written.context()) {
                return true;
            }
            let has_link = |group| state.atomic_groups().any(|other| other == group);
            written.context() == state.context()
                && written.root() == state.root()
                && written.floor() == state.floor()
                && written.atomic_groups().all(has_link)
        });
        match was_written {
            true => Ok(()),
            false => Err(format!(
                "the disk of {node} has a state that was never written"
            )),
        }
    }
}
