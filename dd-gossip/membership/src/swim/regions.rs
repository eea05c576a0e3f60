//! Tracks the regions of members.
//!
//! A partitioned region looks the same as a lost one, but its members keep accepting writes. A
//! member is therefore never replaced automatically while its whole region is unresponsive. An
//! operator has to remove it.
//!
//! Each node announces its own region. Regions also follow the roster entries of other members,
//! because a new node never meets one that has just been lost. Releases that don't know that
//! message ignore it.
//!
//! ```text
//! member regions = 12 (name region)*
//! ```

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::{FrameError, MAX_NAME, NodeId, Region};

use super::{PACKET, Swim};
use crate::MemberState;
use crate::reader_slots::SOURCE_REQUEST;
use crate::region_message::{self, REGION};
use crate::roster::{RosterUpdate, text};

pub(super) const MEMBER_REGIONS: u8 = 12;
/// Maximum number of members in that message. With the longest names, it still fits in a frame.
const MAX_PER_MESSAGE: usize = dd_gossip_types::MAX_CHUNK / (2 * MAX_NAME + 3);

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

    /// Sends the regions of the third nodes among `updates`, which `to` has just been sent.
    pub(super) fn send_member_regions(&mut self, to: &NodeId, updates: &[RosterUpdate]) {
        let nodes = updates.iter().filter(|it| it.entry.gone.is_none());
        let regions: Vec<(NodeId, Region)> = nodes
            .filter(|it| it.node != self.local && it.node != *to)
            .filter_map(|it| Some((it.node.clone(), self.regions.known.get(&it.node)?.clone())))
            .collect();
        for part in regions.chunks(MAX_PER_MESSAGE) {
            let mut w = Writer::new();
            w.byte(MEMBER_REGIONS);
            for (node, region) in part {
                w.bytes(node.as_str().as_bytes());
                w.bytes(region.as_str().as_bytes());
            }
            self.send(to, w);
        }
    }

    pub(super) fn handle_member_regions(&mut self, body: &[u8]) -> Result<(), FrameError> {
        let mut r = Reader::new(body);
        let mut regions = Vec::new();
        while r.remaining() > 0 {
            let node = text(r.bytes()?, MAX_NAME)?.parse();
            let node: NodeId = node.map_err(|_| DecodeError::Invalid("node name"))?;
            regions.push((node, region_message::read(r.bytes()?)?));
        }
        for (node, region) in regions {
            // A node's own announcement is more recent.
            let is_first_hand = node == self.local || self.connected.contains_key(&node);
            let is_new = !is_first_hand && !self.regions.known.contains_key(&node);
            if is_new && self.roster.get(&node).is_some() {
                self.regions.known.insert(node, region);
                self.version += 1;
            }
        }
        Ok(())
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

    /// Returns whether the whole region of `node` is down, or may be.
    pub(super) fn is_region_silent(&self, node: &NodeId) -> bool {
        let Some(region) = self.regions.known.get(node) else {
            return self.regions.known.contains_key(&self.local);
        };
        let is_alive_in_region = |(node, _, state): &(NodeId, u64, MemberState)| {
            state.is_alive() && self.regions.known.get(node) == Some(region)
        };
        !self.states.list.iter().any(is_alive_in_region)
    }
}
