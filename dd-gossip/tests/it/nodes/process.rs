//! One run of a node, driven as the documentation of [`Replica`] describes.

use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    Config, DiskLog, FrameError, Member, Membership, NodeId, NodeState, Replica, SeedCheck,
    StartOptions, Swim, Time, membership_frame, membership_message,
};
use dd_testkit::FaultyDisk;

use crate::support::cluster;

/// A data directory.
#[derive(Clone, Default)]
pub(super) struct Disk {
    files: FaultyDisk,
    pub(super) members: Vec<Member>,
}

pub(super) struct Process {
    pub(super) swim: Swim,
    pub(super) replica: Replica,
    log: Option<DiskLog<FaultyDisk>>,
    /// The time since its start.
    pub(super) now: Time,
    /// What the replica was last told of the membership service.
    version: Option<(u64, NodeState)>,
    seeds_checked_at: Time,
    /// Why it did not bootstrap after that check.
    pub(super) obstacle: Option<String>,
}

impl Process {
    /// Starts the node `name`. `number` has to be higher than that of its earlier processes.
    pub(super) fn start(name: &NodeId, number: u64, mut swim: Swim, disk: Option<&Disk>) -> Self {
        let config = Config::new(cluster(), name.clone(), name.incarnation(number, 0), number);
        let (replica, log) = match disk {
            Some(disk) => {
                if disk
                    .members
                    .iter()
                    .any(|it| it.node == *name && it.state.is_member())
                {
                    swim = swim.resume(&disk.members);
                }
                let opened = DiskLog::open(disk.files.clone(), &cluster(), name, number).unwrap();
                let mut log = opened.log;
                let mut options = StartOptions::with_disk(&mut log, opened.restored);
                options.saved_members = Some(&disk.members);
                (
                    Replica::start_with(config, &swim, options, Time::ZERO),
                    Some(log),
                )
            }
            None => {
                swim = swim.in_memory();
                (Replica::start(config, &swim, None, Time::ZERO), None)
            }
        };
        let mut process = Self {
            swim,
            replica,
            log,
            now: Time::ZERO,
            version: None,
            seeds_checked_at: Time::ZERO,
            obstacle: None,
        };
        process.exchange_reports();
        process
    }

    /// Tells the membership service and the replica about each other.
    pub(super) fn exchange_reports(&mut self) {
        let report = self.replica.report_for_membership();
        self.swim.handle_store_report(self.now, report);
        let version = Some((self.swim.version(), self.swim.state()));
        if std::mem::replace(&mut self.version, version) != version {
            self.replica.handle_membership(self.now, &self.swim);
        }
    }

    /// Advances the clock by `span`, and runs the timers.
    pub(super) fn pass(&mut self, span: Duration) {
        self.now = self.now + span;
        if self.replica.poll_timeout() <= self.now {
            self.replica.handle_timeout(self.now);
        }
        if self.swim.poll_timeout().is_some_and(|due| due <= self.now) {
            self.swim.handle_timeout(self.now);
        }
        self.exchange_reports();
        assert!(!self.replica.is_damaged());
    }

    pub(super) fn needs_seed_check(&self) -> bool {
        let interval = self.swim.state().seed_check_interval;
        interval.is_some_and(|interval| self.seeds_checked_at + interval <= self.now)
    }

    pub(super) fn handle_seed_check(&mut self, seeds: &[SeedCheck]) {
        self.seeds_checked_at = self.now;
        self.obstacle = self.swim.handle_seed_check(self.now, Some(seeds));
        self.exchange_reports();
    }

    pub(super) fn set_connected(&mut self, peer: &NodeId, is_connected: bool) {
        if is_connected {
            self.swim.handle_connected(self.now, peer);
            self.replica.handle_connected(self.now, peer);
        } else {
            self.swim.handle_disconnected(self.now, peer);
            self.replica.handle_disconnected(self.now, peer);
        }
        self.exchange_reports();
    }

    pub(super) fn handle_frame(&mut self, from: &NodeId, frame: &Bytes) -> Result<(), FrameError> {
        match membership_message(frame) {
            Some(message) => self.swim.handle_message(self.now, from, &message?)?,
            None => self.replica.handle_frame(self.now, from, frame)?,
        }
        self.exchange_reports();
        Ok(())
    }

    /// Returns the next frame and its recipient. The replica only sends to the peers that `take_data`.
    pub(super) fn poll_frame(
        &mut self,
        take_data: impl Fn(&NodeId) -> bool,
    ) -> Option<(NodeId, Bytes)> {
        if let Some(message) = self.swim.poll_message() {
            return Some((message.to, membership_frame(&message.bytes)));
        }
        let peers = self.replica.ready_peers().filter(|peer| take_data(peer));
        Vec::from_iter(peers.cloned()).into_iter().find_map(|peer| {
            let frame = self.replica.poll_transmit(self.now, &peer)?;
            Some((peer, frame))
        })
    }

    /// Saves the data, and then the member list if the replica allows it.
    pub(super) fn commit(&mut self, disk: &mut Disk) {
        if let Some(log) = &mut self.log {
            let kept = log.commit(&self.replica.disk_snapshot()).unwrap();
            self.replica.handle_kept(self.now, &kept);
            self.save_members(disk);
        }
    }

    pub(super) fn save_members(&self, disk: &mut Disk) {
        if let Some(members) = self.replica.members_to_save(&self.swim.members()) {
            disk.members = members.iter().map(Member::kept).collect();
        }
    }
}
