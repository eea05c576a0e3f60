//! Problems with a node's memory, disk and certificate.

use std::time::{Duration, SystemTime};

use crdt_core::holds;
use dd_gossip::{ExpiredValuesKept, MemberState};

use super::departures::explain_awaited;
use super::{Diagnosis, ProblemKind, capitalize, format_duration};
use crate::api::Store;
use crate::state::memory::policy::{EVICTION_PERCENT, LOW_PERCENT, MAX_DATA_IN_CEILING};
use crate::{CertificateState, StoreStatus};

/// How long the deletion of data files by another program stays in the problem list. The cause may
/// be a cleanup job that runs again the next day.
const DELETION_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

impl Diagnosis<'_> {
    pub(super) fn check_memory_ceiling(&mut self) {
        let (status, local) = (self.status, self.local());
        let (true, Some(resident), Some(ceiling), Some(data)) = (
            status.is_memory_critical,
            status.memory,
            status.memory_ceiling,
            status.memory_in_use,
        ) else {
            return;
        };
        let (cause, remedy) = if status.has_default_ceiling {
            (
                "the default ceiling also counts the application's own memory",
                "Turn the ceiling off with `MaxMemory::without_ceiling`, or set one that covers \
                 the whole process with `MaxMemory::with_ceiling`",
            )
        } else if data > MAX_DATA_IN_CEILING.of(ceiling) {
            (
                "its memory limit leaves too little headroom",
                "Give the node twice as much memory as its limit",
            )
        } else if !status.replica.caught_up || status.replica.syncing {
            (
                "it is catching up",
                "Wait until the node has caught up, or give it more memory",
            )
        } else {
            (
                "the rest is client buffers, snapshots or fragmentation",
                "Look for clients with large buffers in `CLIENT LIST`, and for a running backup or \
                 restore. If there are none, restart the node to undo fragmentation",
            )
        };
        let [resident, ceiling, data] = [resident, ceiling, data].map(|bytes| bytes / 1_000_000);
        let text = format!(
            "{local} uses {resident} MB of its {ceiling} MB memory ceiling for {data} MB of data: \
             {cause}"
        );
        let restricts = if status.can_evict {
            "slows down or rejects"
        } else {
            "rejects"
        };
        let remedy = format!(
            "{remedy}. Until then, {local} {restricts} writes from its own clients that grow the \
             store. Other nodes are not affected"
        );
        self.report(ProblemKind::MemoryCeiling, text, remedy).node = Some(local.clone());
    }

    pub(super) fn check_room_to_catch_up(&mut self) {
        let (status, local) = (self.status, self.local());
        // A cache makes room by itself.
        if status.replica.lacks_room_to_catch_up && !status.can_evict {
            let text = format!(
                "{local} serves old data, because it has no room for what it has missed next to \
                 its own data"
            );
            let remedy = format!(
                "Restart {local}, if possible with more memory. It then replaces its data once a \
                 peer has all its writes. If the peers report this too, delete data or add memory \
                 first. Without a data directory, a restart loses the writes that only {local} has"
            );
            self.report(ProblemKind::CannotCatchUp, text, remedy).node = Some(local.clone());
        }
    }

    pub(super) fn check_raised_memory_limit(&mut self) {
        let (status, local) = (self.status, self.local());
        if let (Some(from), Some(limit)) = (status.memory_limit_raised_from, status.memory_limit) {
            let (from, limit) = (from / 1_000_000, limit / 1_000_000);
            let text = format!(
                "{local} started with more data than its {from} MB memory limit, and allows \
                 {limit} MB until it stops"
            );
            let remedy = "This leaves too little headroom to rule out an out-of-memory kill. \
                Restart the node with more memory, or after reducing the data";
            let problem = self.report(ProblemKind::MemoryLimitRaised, text, remedy);
            problem.node = Some(local.clone());
        }
    }

    pub(super) fn check_eviction_target(&mut self) {
        let (status, local) = (self.status, self.local());
        if let (Some(target), Some(limit)) = (status.eviction_target, status.memory_limit)
            && target < limit / 100 * EVICTION_PERCENT
        {
            let [target, limit] = [target, limit].map(|bytes| bytes / 1_000_000);
            let text = format!(
                "{local} evicts keys above {target} MB of its {limit} MB memory limit, because its \
                 process came close to its memory ceiling"
            );
            let remedy = "The cache regrows once there is room. If this lasts, look for a queue \
                backlog or a slow member, or give the nodes more memory";
            self.report(ProblemKind::CacheReduced, text, remedy).node = Some(local.clone());
        }
    }

    /// Reports that recent writes are on no disk. Disks of the same size fill up together.
    pub(super) fn check_persistence(&mut self) {
        let status = self.status;
        let fails = status.failing_disks();
        let none_persists = fails.contains(&Some(true)) && !fails.contains(&Some(false));
        // A read replica only lists its source.
        if !none_persists || status.is_reader || !holds!("failure-of-all-disks-is-reported") {
            return;
        }
        let text = match fails.contains(&None) {
            true => {
                "no member is known to persist its data, so recent writes may only be in memory"
            }
            false => "no member can persist its data, so recent writes are only in memory",
        };
        let remedy = match fails.len() {
            1 => {
                "Free disk space or repair the disk. Until then, do not stop this node, because it \
                 reaches no other member that could keep those writes"
            }
            _ => {
                "Free disk space or repair the disks. Until then, only stop nodes one at a time, \
                 and wait until each is ready again. Stopping all nodes loses those writes, even \
                 with a graceful shutdown"
            }
        };
        self.report(ProblemKind::NoMemberPersists, text.to_owned(), remedy);
    }

    pub(super) fn check_resources(&mut self) {
        let (status, local) = (self.status, self.local());
        let awaited =
            explain_awaited(&status.awaited).map_or(String::new(), |it| format!(". {it}"));
        for node in &status.out_of_memory {
            let text = format!("{node} has no memory left");
            let remedy = format!(
                "Delete data on any node, or restart {node} with a higher --max-memory \
                 (`StoreConfig::max_memory` in Rust). Until then, all nodes reject writes that \
                 grow the store{awaited}"
            );
            let problem = self.report(ProblemKind::OutOfMemory, text, remedy);
            problem.node = Some(node.clone());
            problem.since = status.out_of_memory_since.get(node).copied();
        }
        if let (Some(in_use), Some(limit)) = (status.memory_in_use, status.memory_limit)
            && let in_use = in_use.saturating_sub(status.memory_evictable)
            && in_use > limit / 100 * LOW_PERCENT
            && !status.out_of_memory.contains(local)
        {
            let (in_use, limit) = (in_use / 1_000_000, limit / 1_000_000);
            let what = match status.evict.is_empty() && status.cache.is_empty() {
                true => "",
                false => " for data that it may not evict, which leaves little room for its cache",
            };
            let text = format!("{local} uses {in_use} MB of its {limit} MB memory limit{what}");
            let remedy = format!(
                "Delete data, or raise the limit. At the limit, all nodes reject writes that grow \
                 the store{awaited}"
            );
            self.report(ProblemKind::MemoryLow, text, remedy).node = Some(local.clone());
        }
        // Other modes keep no client waiting for the disk.
        if let Some((time, lasted)) = status.slow_disk.filter(|_| status.acknowledges_from_disk) {
            let text = format!(
                "the disk of {local} takes {} ms per commit",
                time.as_millis()
            );
            let remedy = "Use a faster disk, or one that other programs don't keep busy. Once most \
                nodes are this slow, each acknowledged write takes that long";
            let since = self.now.checked_sub(lasted);
            let problem = self.report(ProblemKind::DiskSlow, text, remedy);
            (problem.node, problem.since) = (Some(local.clone()), since);
        }
        if let Some(disk) = &status.disk {
            let low = disk.free.filter(|free| *free < disk.needed());
            let low = low.map(|free| (free / 1_000_000, disk.needed() / 1_000_000));
            if let Some(stalled) = disk.stalled {
                let stalled = format_duration(stalled);
                let text = format!("a write to the disk of {local} has been stuck for {stalled}");
                let remedy = "Check the disk, or the server behind a network volume. Until it \
                    responds, the node keeps its data in memory only";
                let problem = self.report(ProblemKind::DiskStalled, text, remedy);
                (problem.node, problem.since) = (Some(local.clone()), disk.written);
            } else if let Some(error) = &disk.error {
                let why = low.map(|(free, needed)| {
                    format!(": {free} MB are free, and it needs {needed} MB")
                });
                let text = format!("{local} can't write to its disk{}", why.unwrap_or_default());
                let remedy = format!(
                    "{}. Until then, the node keeps its data in memory only",
                    capitalize(error)
                );
                let problem = self.report(ProblemKind::DiskFails, text, remedy);
                (problem.node, problem.since) = (Some(local.clone()), disk.written);
            } else if let Some((free, needed)) = low {
                let text = format!("{local} has {free} MB left on its disk, and needs {needed} MB");
                let remedy = "Free some disk space: compaction periodically writes a full copy of the \
                     data before it deletes the previous file";
                self.report(ProblemKind::DiskLow, text, remedy).node = Some(local.clone());
            } else if let Some(free) = disk.low_inodes() {
                let text = format!("{local} has {free} free inodes left on its disk");
                let remedy = "Delete some files on that file system. Without inodes, the data file \
                    can't be compacted, and keeps growing";
                self.report(ProblemKind::DiskLow, text, remedy).node = Some(local.clone());
            }
            let is_recent = |at: &SystemTime| {
                self.now.duration_since(*at).unwrap_or_default() < DELETION_RETENTION
            };
            if let Some(at) = disk.deleted.filter(is_recent) {
                let text = "another program deleted files in this node's data directory".to_owned();
                let remedy =
                    "The files were rewritten. Keep that program out of the data directory";
                self.report(ProblemKind::FilesDeleted, text, remedy).since = Some(at);
            }
        }
        for (node, profile) in &status.profiles {
            let is_up = status
                .member(node)
                .is_some_and(|member| member.state == MemberState::Up);
            if node != local && profile.disk_fails && is_up {
                let text = format!("{node} can't write to its disk");
                let remedy = format!(
                    "Run `dd-node status` (`Store::problems` in Rust) on {node} to see the cause. \
                     Until that is fixed, the node keeps its data in memory only"
                );
                self.report(ProblemKind::DiskFails, text, remedy).node = Some(node.clone());
            }
        }
        let ends = match status.certificate {
            Some(CertificateState::Over) => {
                let how = "has expired, so peers refuse it".to_owned();
                Some((ProblemKind::CertificateEnded, how))
            }
            Some(CertificateState::EndsSoon) => {
                let left = status
                    .valid_until
                    .map(|until| until.duration_since(self.now));
                let left = format_duration(left.and_then(Result::ok).unwrap_or_default());
                Some((
                    ProblemKind::CertificateEndsSoon,
                    format!("expires in {left}"),
                ))
            }
            _ => None,
        };
        if let Some((kind, how)) = ends {
            let text = format!("the certificate of this node {how}");
            let problem = self.report(
                kind,
                text,
                "Install the new certificate files, then reload them",
            );
            problem.command = Some("Cluster::renew".to_owned());
        }
    }

    pub(super) fn check_expired_values(&mut self) {
        let Some(reason) = self.status.expired_values_kept else {
            return;
        };
        let (cause, fix) = cause_and_fix(reason);
        let local = self.local();
        let text = format!("{local} is short of memory but keeps expired values, because {cause}");
        let remedy = format!(
            "{fix}. If all data is disposable, FLUSHALL frees the memory, and deletes the keys on \
             all nodes"
        );
        let problem = self.report(ProblemKind::ExpiredValuesKept, text, remedy);
        problem.node = Some(local.clone());
    }
}

impl Store {
    /// Explains why a full store still keeps expired or deleted values, if it does. This takes no
    /// replica lock, so it can be called inside a write. It has no stable API.
    #[doc(hidden)]
    pub fn explain_kept_values(&self) -> Option<String> {
        let Some(reason) = self.inner.memory.expired_values_kept() else {
            return explain_awaited(&self.inner.awaited_members());
        };
        let (cause, fix) = cause_and_fix(reason);
        Some(format!(
            "Expired values can't be freed, because {cause}. {fix}"
        ))
    }
}

fn cause_and_fix(reason: ExpiredValuesKept) -> (&'static str, &'static str) {
    match reason {
        ExpiredValuesKept::Minority => (
            "fewer than half of the members respond and have a vote",
            "Bring the other members back, or remove those that are gone \
             permanently",
        ),
        ExpiredValuesKept::ClockDisputed => {
            ("the members' clocks disagree", "Correct the wrong clock")
        }
        ExpiredValuesKept::SlowMember => (
            "a member that may have extended them takes too long to answer",
            "Speed up the link of the member that lags, or stop that member",
        ),
        _ => (
            "no majority of the members has agreed with its clock",
            "Check the clocks. Then bring the other members back, or remove \
             those that are gone permanently",
        ),
    }
}

impl StoreStatus {
    /// Returns for each running member whether its disk fails, if we know.
    pub(crate) fn failing_disks(&self) -> Vec<Option<bool>> {
        let running = self.members.iter().filter(|it| it.state.is_alive());
        running
            .map(|member| match member.node == self.replica.node {
                true => (self.disk.as_ref()).map(|it| it.error.is_some() || it.stalled.is_some()),
                false => self.profiles.get(&member.node).map(|it| it.disk_fails),
            })
            .collect()
    }
}
