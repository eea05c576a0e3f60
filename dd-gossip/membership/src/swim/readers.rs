//! Serves read replicas, and tells the other members about them.

use std::time::Duration;

use bytes::Bytes;
use crdt_core::holds;
use dd_gossip_types::{FrameError, NodeId, Time};

use super::Swim;
use crate::reader_slots::SourceResponse;
use crate::{Message, Stage};

impl Swim {
    /// Reports changes in the set of downstream read replicas to all connected nodes.
    pub(super) fn report_readers(&mut self) {
        let Some(updates) = self.slots.take_updates(&self.local) else {
            return;
        };
        self.version += 1;
        for node in self.connected.clone().into_keys() {
            self.send_reader_reports(&node, updates.iter().cloned());
        }
    }

    pub(super) fn send_reader_reports(
        &mut self,
        to: &NodeId,
        messages: impl Iterator<Item = Bytes>,
    ) {
        self.messages.extend(messages.map(|bytes| Message {
            to: to.clone(),
            bytes,
            lossy: false,
        }));
    }

    /// Handles a read replica's request to use this node as its source. The replica is not a
    /// member, so it is excluded from all other membership traffic.
    pub(super) fn handle_source_request(
        &mut self,
        now: Time,
        reader: &NodeId,
        address: &[u8],
    ) -> Result<(), FrameError> {
        let entry = self.roster.get(reader);
        // Reject a read replica that uses a member's name. Otherwise, the cluster would wait for a
        // member that never responds.
        if entry.is_some_and(|entry| entry.gone.is_none())
            && holds!("read-replica-needs-distinct-name")
        {
            return Err(FrameError::ReaderName);
        }
        self.connected.remove(reader);
        self.sync.remove(reader);
        let may_serve = self.stage == Stage::Member && self.is_current;
        let accepted = may_serve && self.slots.acquire(now, reader, address)?;
        let alive = self
            .states
            .list
            .iter()
            .filter(|(.., state)| state.is_alive());
        let address = |node: &NodeId| self.roster.get(node).map(|entry| entry.address.clone());
        let alive = alive.filter_map(|(node, ..)| Some((node.clone(), address(node)?)));
        let members: Vec<(NodeId, String)> = alive.collect();
        let local = members
            .iter()
            .find(|(node, _)| *node == self.local)
            .cloned();
        let others = self.slots.alternatives(reader, &members);
        let response = SourceResponse {
            accepted,
            heard: Duration::ZERO,
            others: local.into_iter().chain(others).collect(),
        };
        self.messages.push_back(Message {
            to: reader.clone(),
            bytes: response.encode().into(),
            lossy: true,
        });
        Ok(())
    }
}
