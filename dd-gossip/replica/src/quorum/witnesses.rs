//! Lets a majority read run while the disks are still busy with a confirmation.
//!
//! The primary must confirm its writes and *then* read the term. What it needs of that order is
//! that a quorum has held the writes without interruption since before the read began. A *witness*
//! is a peer's process that has received the writes, and forms a quorum together with this one.
//!
//! If the same process later confirms the writes, it can't have lost them in between. Once the
//! confirmation is complete, it protects them as any other does. So a read that began after the
//! witness was found is as good as one that begins after the confirmation.
//!
//! Larger quorums have no witnesses. Their processes may not have held the writes at the same
//! moment, which takes a [second round](super) to rule out.

use crdt_core::holds;
use dd_gossip_types::NodeId;

use crate::core::Core;
use crate::quorum::confirmation::has_events;
use crate::quorum::{Confirm, Quorum};

/// The witnesses of one confirmation at one time, each with the nonce of its process.
#[derive(Debug)]
pub struct Witnesses(Vec<(NodeId, u64)>);

impl Witnesses {
    /// Returns true if no read can count before the confirmation is complete.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Quorum {
    /// Implements [`Replica::witnesses_of`](crate::Replica::witnesses_of).
    pub(crate) fn witnesses_of(&self, core: &Core, confirm: Confirm) -> Option<Witnesses> {
        let confirmation = self.confirmations.get(&confirm)?;
        let receivers = core.peers.other_members().filter_map(|node| {
            let process = self.counted_process(core, node, confirmation)?;
            let has_received = process.known.has_all(&confirmation.events)
                || has_events(core, process, &confirmation.events)
                || !holds!("witness-has-received-the-writes");
            has_received.then(|| (node.clone(), process.nonce))
        });
        let mut receivers: Vec<_> = receivers.collect();
        if receivers.len() + 1 < confirmation.needed {
            return None;
        }
        let may_count = core.startup.has_joined() && !self.vote.has_ended();
        receivers.retain(|(node, _)| {
            let pair = self.side_of(core, [&core.config.node, node].into_iter());
            let is_quorum = confirmation.needed == 2 && pair.overlaps_every_read();
            may_count && (is_quorum || !holds!("witness-needs-a-quorum-of-two"))
        });
        Some(Witnesses(receivers))
    }

    /// Implements [`Replica::is_witnessed`](crate::Replica::is_witnessed).
    pub(crate) fn is_witnessed(
        &self,
        core: &Core,
        confirm: Confirm,
        witnesses: &Witnesses,
    ) -> bool {
        self.confirmations
            .get(&confirm)
            .is_some_and(|confirmation| {
                let has_confirmed = |(node, nonce): &(NodeId, u64)| {
                    let holder = confirmation.holders.get(node);
                    holder.is_some_and(|it| it == nonce || !holds!("witness-is-the-same-process"))
                };
                witnesses.0.iter().any(has_confirmed)
                    && self.confirmed_by(core, confirm).len() >= confirmation.needed
            })
    }
}
