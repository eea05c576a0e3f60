//! Tracks which members are out of memory.
//!
//! Every node holds all data, so no node may accept client writes that one member has no memory
//! for. The list of such members is kept in the store itself. It therefore spreads as fast as any
//! write, even through nodes whose application does not read it.

use std::iter::once;

use crdt_core::{OrSet, ReplicaId, Timestamp, holds};

use crate::keyspace::key_names::OUT_OF_MEMORY;
use crate::replica::Replica;
use crate::replica::core::update_error::UpdateError;
use crate::{MemberState, NodeId, Time};

/// The replica IDs of the processes that are out of memory. Processes are listed instead of nodes,
/// so that a member that stopped while out of memory does not block writes after it restarts.
type Processes = OrSet<[u8; ReplicaId::LEN]>;

impl Replica {
    /// Estimates the memory that the stored data takes, in bytes and in O(1). This covers values,
    /// tombstones, transactions that peers may lack, and the expiry indexes.
    pub fn data_bytes(&self) -> u64 {
        let indexes = self.deadlines.heap_bytes() + self.idle.heap_bytes();
        (self.keys.store().heap_bytes() + indexes) as u64
    }

    /// Announces to all nodes whether this node is out of memory. Only writes an event if the
    /// status changed. Does nothing on a read replica.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::Edit`] if the element size limit is below 16 bytes.
    pub fn tell_out_of_memory(&mut self, now: Time, is_out: bool) -> Result<(), UpdateError> {
        let own = self.config.replica.to_bytes();
        let reported = self.view::<Processes>(OUT_OF_MEMORY);
        if self.is_reader() || reported.contains(&own) == is_out {
            return Ok(());
        }
        let is_of_peer = |process: &[u8; ReplicaId::LEN]| {
            let mut peers = self.peers.processes();
            peers.any(|peer| peer.replica.to_bytes() == *process)
        };
        // Also remove the entries of processes that are not connected. A process that is only
        // partitioned will add itself again.
        let gone: Vec<_> = reported.iter().filter(|one| !is_of_peer(one)).collect();
        self.write_at::<Processes, _, _>(now, Timestamp::ZERO, OUT_OF_MEMORY, |reported| {
            for process in &gone {
                reported.remove(process);
            }
            if is_out {
                reported.insert(&own);
            }
            Ok(())
        })
    }

    /// Returns the members that report being out of memory, among this node and connected peers.
    /// A member that is down does not count, even if its connection has not timed out yet.
    pub fn out_of_memory(&self) -> impl Iterator<Item = &NodeId> {
        let reported = self.view::<Processes>(OUT_OF_MEMORY);
        let is_any = !reported.is_empty();
        let peers = self.peers.values();
        let peers = peers.filter(|peer| {
            peer.state != Some(MemberState::Down) || !holds!("down-member-is-not-full")
        });
        let peers = peers.filter_map(|peer| Some((&peer.node, peer.process.as_ref()?.replica)));
        let all = once((&self.config.node, self.config.replica)).chain(peers);
        let out = all.take_while(move |_| is_any);
        let out = out.filter(move |(_, process)| reported.contains(&process.to_bytes()));
        out.map(|(node, _)| node)
    }
}
