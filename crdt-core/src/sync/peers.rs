//! The bounded table of a value's peers.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use dd_crdt_encoding::codec::{DecodeError, Reader, Writer};

use super::peer::Peer;
use crate::context_index::ContextIndex;

/// Maximum memory in bytes that one value uses to remember its sync peers.
///
/// A peer counts as 1 kB, plus its name, plus up to 96 bytes for each replica id that has written
/// to the value. That leaves room for 3000 peers of a value with 100 ids, or 340 with 1000 ids.
///
/// Beyond the limit, the peers that have been silent the longest are forgotten. That loses no data:
/// their next sync exchanges the whole contexts, as a first one does.
pub const MAX_PEER_BYTES: usize = 32 * 1024 * 1024;

/// Maximum number of peers that [`Causal::save`](crate::Causal::save) includes.
///
/// Every save encodes them again, so it only keeps those that sent a message most recently. The
/// others are [forgotten](MAX_PEER_BYTES) at a restart.
pub const MAX_SAVED_PEERS: usize = 32;

/// The memory in bytes of a peer with small contexts, including its share of the table.
const BASE_BYTES: usize = 1024;

#[derive(Default)]
pub(crate) struct Peers {
    slots: BTreeMap<String, Slot>,
    /// The sum of the slots' `bytes`.
    bytes: usize,
    /// The number of messages received, which serves as a clock.
    received: u64,
}

#[derive(Default)]
struct Slot {
    peer: Peer,
    bytes: usize,
    heard_at: u64,
}

impl Peers {
    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn get(&self, name: &str) -> Option<&Peer> {
        self.slots.get(name).map(|slot| &slot.peer)
    }

    /// Calls `change` for the peer `name`, which has sent a message.
    pub(super) fn on_receive<R>(&mut self, name: &str, change: impl FnOnce(&mut Peer) -> R) -> R {
        self.received += 1;
        self.change(name, self.received, change)
    }

    /// Calls `change` for the peer `name`, without protecting it from eviction. Retries to peers
    /// that are gone must not displace those that answer.
    pub(super) fn on_send<R>(&mut self, name: &str, change: impl FnOnce(&mut Peer) -> R) -> R {
        self.change(name, 0, change)
    }

    fn change<R>(&mut self, name: &str, heard_at: u64, change: impl FnOnce(&mut Peer) -> R) -> R {
        let slot = self.slots.entry(name.into()).or_default();
        let result = change(&mut slot.peer);
        slot.heard_at = slot.heard_at.max(heard_at);
        self.bytes -= slot.bytes;
        slot.bytes = BASE_BYTES + name.len() + slot.peer.heap_bytes();
        self.bytes += slot.bytes;
        if self.bytes > MAX_PEER_BYTES {
            self.evict();
        }
        result
    }

    /// Frees an eighth of the limit, so that we rarely have to sort. Always keeps the latest peer,
    /// which could otherwise never get an answer.
    fn evict(&mut self) {
        let mut slots = Vec::from_iter(core::mem::take(&mut self.slots));
        slots.sort_by_key(|(_, slot)| Reverse(slot.heard_at));
        while slots.len() > 1
            && self.bytes > MAX_PEER_BYTES / 8 * 7
            && let Some((_, slot)) = slots.pop()
        {
            self.bytes -= slot.bytes;
        }
        self.slots = slots.into_iter().collect();
    }

    /// Writes a count, and the names and states of the latest peers, ending with the latest.
    pub(crate) fn encode(&self, ours: &ContextIndex<'_>, w: &mut Writer) {
        let mut slots = Vec::from_iter(&self.slots);
        slots.sort_by_key(|(_, slot)| slot.heard_at);
        let latest = &slots[slots.len().saturating_sub(MAX_SAVED_PEERS)..];
        w.count(latest.len());
        for (name, slot) in latest {
            w.bytes(name.as_bytes());
            slot.peer.encode(ours, w);
        }
    }

    pub(crate) fn decode(ours: &ContextIndex<'_>, r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = r.count()?;
        if count > MAX_SAVED_PEERS {
            return Err(DecodeError::Limit("saved peers"));
        }
        let mut peers = Self::default();
        for _ in 0..count {
            let name =
                str::from_utf8(r.bytes()?).map_err(|_| DecodeError::Invalid("name of a peer"))?;
            let saved = Peer::decode(ours, r)?;
            peers.on_receive(name, |peer| *peer = saved);
        }
        Ok(peers)
    }
}
