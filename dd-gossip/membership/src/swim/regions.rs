//! Tracks the regions of members.
//!
//! A partitioned region looks the same as a lost one, but its members keep accepting writes. A
//! member is therefore never replaced automatically while its whole region is unresponsive. An
//! operator has to remove it.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::holds;
use dd_gossip_types::{FrameError, NodeId, Region, Time};

use super::{PACKET, Swim};
use crate::MemberState;
use crate::reader_slots::SOURCE_REQUEST;
use crate::region_message::{self, REGION};

/// How long it can take for all members of a partitioned region to be declared down, in suspicion
/// timeouts.
const REGION_TIMEOUT_FACTOR: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Regions {
    /// The regions of this node and of the nodes that have announced one.
    pub(super) known: BTreeMap<NodeId, Region>,
    /// The connected nodes whose first reliable message, which reveals their region, is still
    /// pending.
    pub(super) pending: BTreeSet<NodeId>,
}

impl Swim {
    /// Sets this node's region. Call it immediately after [`new`](Self::new).
    #[must_use]
    pub fn in_region(mut self, region: Option<Region>) -> Self {
        match region {
            Some(region) => drop(self.regions.known.insert(self.local.clone(), region)),
            None => drop(self.regions.known.remove(&self.local)),
        }
        self
    }

    /// Sends our region to a newly connected node as the first message, and expects that node's
    /// region as its first message.
    pub(super) fn send_region(&mut self, to: &NodeId) {
        self.regions.pending.insert(to.clone());
        if let Some(region) = self.regions.known.get(&self.local) {
            self.messages.push_back(region_message::message(to, region));
        }
    }

    /// Forgets the region of `from` if its first reliable message is not a region announcement.
    /// Lossy messages don't count, because they can overtake the announcement.
    pub(super) fn check_region_announced(&mut self, from: &NodeId, message: &[u8]) {
        let kind = message.first().copied();
        let reliable = kind.filter(|kind| ![PACKET, SOURCE_REQUEST].contains(kind));
        if reliable.is_some_and(|kind| self.regions.pending.remove(from) && kind != REGION)
            && self.regions.known.remove(from).is_some()
        {
            self.version += 1;
        }
    }

    pub(super) fn handle_region(&mut self, from: &NodeId, name: &[u8]) -> Result<(), FrameError> {
        let region = region_message::read(name)?;
        let previous = self.regions.known.insert(from.clone(), region.clone());
        self.version += u64::from(previous != Some(region));
        Ok(())
    }

    /// Returns the earliest time at which `node`, which is down, may be replaced.
    ///
    /// If it has a region, this allows time for the rest of the region to be declared down too.
    /// Returns `None` if the whole region is down.
    pub(super) fn replaced_at(&self, node: &NodeId) -> Option<Time> {
        let since = self.replacement.down_members.get(node)?.since;
        // If the node has a region, delay its replacement. Otherwise, the members of a partitioned
        // region would be replaced one by one before all of them are declared down.
        let Some(region) = self
            .regions
            .known
            .get(node)
            .filter(|_| holds!("silent-region-is-not-replaced"))
        else {
            return Some(since);
        };
        let is_alive_in_region = |(node, _, state): &(NodeId, u64, MemberState)| {
            state.is_alive() && self.regions.known.get(node) == Some(region)
        };
        let is_any = self.states.list.iter().any(is_alive_in_region);
        is_any.then(|| since + self.timing.suspect * REGION_TIMEOUT_FACTOR)
    }
}
