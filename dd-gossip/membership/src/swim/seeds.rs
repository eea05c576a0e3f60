//! Tracks where the seeds lead, which decides who may bootstrap, who may join a single node, and who
//! leaves when it stops.
//!
//! A seed *names* a node if it has only ever led to that node. One that has led to several is a
//! *group*, like a DNS name for all running pods. A group omits the nodes that are not running, and
//! so says nothing about the data on their disks. The named nodes are those that every bootstrap
//! has to hear from, so they stay members when they stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{FrameError, NodeId, SeedCheck, Time};

use super::Swim;
use crate::Stage;

/// The interval between checks while their result is needed, or may change. Each one queries DNS.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval doubles up to this one while no new node connects.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long a single node looks for a candidate among its seeds before it refuses it. That allows
/// for a few checks.
const BARRING_DELAY: Duration = Duration::from_secs(3);

/// What the checks of the seeds have found.
#[derive(Debug, Default)]
pub(super) struct Seeds {
    /// When the last check ended. `None` before the first.
    checked_at: Option<Time>,
    /// When a new node last connected, which may be one that a seed leads to.
    pub(super) connected_at: Time,
    /// When a member last connected.
    pub(super) member_connected_at: Time,
    /// Whether the transport can't tell where its seeds lead.
    pub(super) are_opaque: bool,
    by_address: BTreeMap<String, Seed>,
    named: BTreeSet<NodeId>,
    /// Whether a seed has ever led to this node.
    have_listed_us: bool,
}

#[derive(Debug, Default)]
struct Seed {
    /// The nodes that answered in the last check.
    nodes: BTreeSet<NodeId>,
    /// The addresses that did not.
    silent: Vec<String>,
    /// The first node that it has led to.
    first: Option<NodeId>,
    is_group: bool,
    /// Whether all its addresses have answered in some check. Until then, it may be a group.
    was_complete: bool,
}

impl Seeds {
    /// Returns the nodes that a seed names.
    pub(super) fn named(&self) -> impl Iterator<Item = &NodeId> {
        self.named.iter()
    }

    /// Returns the nodes that answered in the last check.
    pub(super) fn answering(&self) -> impl Iterator<Item = &NodeId> {
        self.by_address.values().flat_map(|seed| &seed.nodes)
    }

    /// Returns the addresses that did not answer in the last check.
    pub(super) fn silent(&self) -> impl Iterator<Item = &String> {
        self.by_address.values().flat_map(|seed| &seed.silent)
    }

    /// Returns whether a group led to `node` in the last check.
    pub(super) fn has_group_with(&self, node: &NodeId) -> bool {
        let mut seeds = self.by_address.values();
        seeds.any(|seed| seed.is_group && seed.nodes.contains(node))
    }
}

impl Swim {
    /// Records the result of a check of the seeds.
    pub(super) fn record_seed_check(&mut self, now: Time, checks: Option<&[SeedCheck]>) {
        self.seeds.checked_at = Some(now);
        self.seeds.are_opaque = checks.is_none();
        let mut earlier = std::mem::take(&mut self.seeds.by_address);
        for check in checks.unwrap_or_default() {
            let mut seed = earlier.remove(&check.seed).unwrap_or_default();
            seed.nodes = check.nodes.iter().cloned().collect();
            seed.silent.clone_from(&check.silent);
            // Behind NAT, a node may be unable to dial the address that it advertises.
            let is_advertised = |address: &String| {
                *address == self.address || check.seed == self.address && check.nodes.is_empty()
            };
            if seed.silent.iter().any(is_advertised) && holds!("advertised-seed-is-this-node") {
                seed.silent.retain(|address| !is_advertised(address));
                seed.nodes.insert(self.local.clone());
            }
            for node in &seed.nodes {
                seed.is_group |= seed.first.get_or_insert_with(|| node.clone()) != node;
            }
            seed.was_complete |= seed.silent.is_empty();
            self.seeds.have_listed_us |= seed.nodes.contains(&self.local);
            self.seeds.by_address.insert(check.seed.clone(), seed);
        }
        let seeds = self.seeds.by_address.values();
        let naming = seeds.filter(|seed| seed.was_complete && !seed.is_group);
        self.seeds.named = naming.filter_map(|seed| seed.first.clone()).collect();
    }

    /// Implements [`NodeState::seed_check_interval`](crate::NodeState::seed_check_interval).
    pub(super) fn seed_check_interval(&self) -> Option<Duration> {
        let seeds = &self.seeds;
        let nodes = self.nodes.filter(|_| !self.has_left())?;
        let Some(checked_at) = seeds.checked_at else {
            return Some(Duration::ZERO);
        };
        // The listed nodes may all be restarting, and only our dials can tell them of the cluster.
        let has_lost_seeds = self.is_missing_from_seeds() && seeds.answering().next().is_none()
            // Members that connect and drop us again are running.
            && checked_at.since(seeds.member_connected_at) >= self.timing.suspect;
        if self.stage == Stage::Searching || has_lost_seeds {
            return Some(MIN_CHECK_INTERVAL);
        }
        let are_all_groups = seeds.by_address.values().all(|seed| seed.is_group);
        if seeds.are_opaque || are_all_groups && seeds.have_listed_us && nodes > 1 {
            return None;
        }
        let quiet = checked_at.since(seeds.connected_at);
        Some(quiet.clamp(MIN_CHECK_INTERVAL, MAX_CHECK_INTERVAL))
    }

    /// Implements [`NodeState::is_missing_from_seeds`](crate::NodeState::is_missing_from_seeds).
    pub(super) fn is_missing_from_seeds(&self) -> bool {
        let seeds = &self.seeds.by_address;
        !self.has_disk
            && self.stage == Stage::Member
            && !self.seeds.have_listed_us
            && !seeds.is_empty()
            // A seed that has never answered may be a group that can't be resolved.
            && seeds.values().all(|seed| seed.first.is_some())
    }

    /// Implements [`NodeState::leaves_on_stop`](crate::NodeState::leaves_on_stop).
    ///
    /// A process can't tell a restart from a scale-down, so leaving must be harmless in both. The
    /// named nodes stay, because a bootstrap only asks them. With disks, they must be enough to
    /// resume the cluster after all nodes have stopped.
    pub(super) fn leaves_on_stop(&self) -> bool {
        let Some(nodes) = self.nodes.filter(|_| !self.seeds.by_address.is_empty()) else {
            return false;
        };
        if self.seeds.named.contains(&self.local) && holds!("named-node-stays") {
            return false;
        }
        let members = self.seeds.named().filter(|it| self.roster.has_member(it));
        !self.has_disk
            || members.count() >= nodes && holds!("added-node-with-disk-leaves")
            || !holds!("disks-leave-only-beside-named-members")
    }

    /// Returns whether this is a single node, and `peer` a new one that its seeds don't lead to.
    /// After the loss of its data, this node would bootstrap again without asking that peer.
    pub(super) fn is_barred(&self, peer: &NodeId) -> bool {
        let is_newcomer = || {
            self.candidates.contains_key(peer)
                || self.sync.hash_peers.contains(peer) && !self.sync.joined_peers.contains(peer)
        };
        self.nodes == Some(1)
            && !self.seeds.are_opaque
            && is_newcomer()
            && self.roster.get(peer).is_none()
            && !self.seeds.answering().any(|node| node == peer)
            && holds!("single-node-admits-only-its-seeds")
    }

    /// Fails if `peer` has long been [barred](Self::is_barred), so that both nodes report why.
    pub(super) fn check_not_barred(&self, now: Time, peer: &NodeId) -> Result<(), FrameError> {
        let is_overdue = |at: &Time| now.since(*at) >= BARRING_DELAY;
        let is_refused = self.stage == Stage::Member
            && self.is_barred(peer)
            && self.connected.get(peer).is_some_and(is_overdue);
        match is_refused {
            true => Err(FrameError::NotInSeeds),
            false => Ok(()),
        }
    }
}
