//! Roster synchronisation. Nodes compare roster hashes, and exchange only the parts that differ.
//!
//! ```text
//! summary  = 5 flags hash
//! hashes   = 6 is_final hash*
//! complete = 7 joined
//! ```
//!
//! * `summary` carries the hash of the sender's roster. Flag 1 means that the sender has joined the
//!   cluster, and flag 2 requests a comparison.
//! * `hashes` carries the hash of each part, and asks for the entries in the parts that differ.
//!   `is_final` is 0 in the reply to a summary. The node that requested the comparison then sends
//!   its entries, followed by its own hashes with `is_final` set to 1.
//! * `complete` tells the requester that it has received every entry that it was missing.
//!
//! Both sides of a new connection start with a summary. A node running the first release ignores it
//! and sends its whole roster, and gets our whole roster in return.
//!
//! Each change is gossiped to a few random nodes, which forward it in the same way. In addition,
//! each node compares rosters with a random peer once a second.

use bytes::Bytes;
use crdt_core::codec::{DecodeError, Reader, Writer};
use crdt_core::holds;
use dd_gossip_types::{FrameError, NodeId, Time};

use super::Swim;
use crate::Message;
use crate::roster::PARTS;

pub(super) const SUMMARY: u8 = 5;
pub(super) const HASHES: u8 = 6;
pub(super) const COMPLETE: u8 = 7;

/// The hashes that a node sends for the parts of its roster before it has joined. They match no
/// roster, so the node receives every entry.
const MATCH_NOTHING: [u64; PARTS] = [u64::MAX; PARTS];

const JOINED: u8 = 1;
const WANTS_COMPARISON: u8 = 2;

/// Number of random nodes to which a change is forwarded. With 4, about one node in 50 misses the
/// change and picks it up in a later comparison.
const GOSSIP_FANOUT: usize = 4;

/// Maximum number of immediate comparisons with newly connected nodes per gossip interval.
const MAX_IMMEDIATE_COMPARISONS: usize = 4;

/// Maximum number of members from which a node that has not joined yet requests the full roster
/// concurrently.
const MAX_PENDING_COMPARISONS: usize = 2;

impl Swim {
    fn send(&mut self, to: &NodeId, w: Writer) {
        self.messages.push_back(Message {
            to: to.clone(),
            bytes: Bytes::from(w.finish()),
            lossy: false,
        });
    }

    /// Sends our roster hash to `to`. If `wants_comparison` is set, also requests a comparison.
    fn send_summary(&mut self, to: &NodeId, wants_comparison: bool) {
        let mut w = Writer::new();
        w.byte(SUMMARY);
        w.byte(u8::from(self.joined) * JOINED + u8::from(wants_comparison) * WANTS_COMPARISON);
        w.raw(&self.roster.hash().to_be_bytes());
        self.send(to, w);
        if wants_comparison {
            self.pending_comparisons.insert(to.clone());
        }
    }

    fn send_hashes(&mut self, to: &NodeId, hashes: &[u64; PARTS], is_final: bool) {
        let mut w = Writer::new();
        w.byte(HASHES);
        w.byte(u8::from(is_final));
        hashes.iter().for_each(|hash| w.raw(&hash.to_be_bytes()));
        self.send(to, w);
    }

    fn send_complete(&mut self, to: &NodeId) {
        let mut w = Writer::new();
        w.byte(COMPLETE);
        w.byte(u8::from(self.joined));
        self.send(to, w);
    }

    /// Greets a newly connected node. If we are still looking for the cluster, also requests its
    /// roster.
    pub(super) fn greet(&mut self, now: Time, to: &NodeId) {
        self.send_summary(to, !self.joined && self.pending_comparisons.is_empty());
        let unsent = self.unsent_entries.entry(to.clone()).or_default();
        unsent.insert(self.local.clone());
        self.next_comparison.get_or_insert(now + self.timing.probe);
    }

    pub(super) fn clear_comparison(&mut self, node: &NodeId) {
        self.hash_peers.remove(node);
        self.legacy_peers.remove(node);
        self.pending_comparisons.remove(node);
    }

    /// Notifies connected nodes that we have joined, since they may be waiting to join through us.
    pub(super) fn announce_joined(&mut self) {
        for peer in self.hash_peers.clone() {
            self.send_summary(&peer, false);
        }
        for peer in self.legacy_peers.clone() {
            let unsent = self.unsent_entries.entry(peer).or_default();
            unsent.insert(self.local.clone());
        }
    }

    /// Gossips the changed entry for `node` to a few random peers, to all peers that cannot compare
    /// rosters, and to `node` itself.
    pub(super) fn gossip_entry(&mut self, node: &NodeId, from: Option<&NodeId>) {
        let others = |peer: &&NodeId| Some(*peer) != from && *peer != node;
        let mut random: Vec<&NodeId> = self.hash_peers.iter().filter(others).collect();
        // When leaving, tell every peer directly, because our connections are about to close.
        let fanout = if self.left { usize::MAX } else { GOSSIP_FANOUT };
        let mut chosen: Vec<&NodeId> = self.legacy_peers.iter().filter(others).collect();
        chosen.extend(self.connected.get(node).filter(|peer| Some(*peer) != from));
        for _ in 0..fanout.min(random.len()) {
            chosen.push(random.swap_remove(self.rng.below(random.len())));
        }
        for peer in chosen {
            let unsent = self.unsent_entries.entry(peer.clone()).or_default();
            unsent.insert(node.clone());
        }
    }

    /// Starts a comparison with a random peer if one is due.
    pub(super) fn compare_if_due(&mut self, now: Time) {
        if self.next_comparison.take_if(|at| *at <= now).is_none() || self.left {
            return;
        }
        let at = self.rng.below(self.hash_peers.len());
        if let Some(peer) = self.hash_peers.iter().nth(at).cloned() {
            self.send_summary(&peer, true);
        }
        if !self.connected.is_empty() {
            self.next_comparison = Some(now + self.timing.probe);
        }
    }

    /// Brings the next comparison forward after a mismatch, which suggests that a change is
    /// spreading.
    fn compare_soon(&mut self, now: Time) {
        let soon = now + self.timing.gossip;
        self.next_comparison = self.next_comparison.map(|at| at.min(soon));
    }

    /// Handles a newly connected node whose roster differs from ours.
    ///
    /// Only the node with the smaller name starts a comparison right away. This is rate limited,
    /// because all rosters differ while many nodes are starting.
    fn compare_connected(&mut self, now: Time, from: &NodeId) {
        if self.recent_comparisons.0 + self.timing.gossip <= now {
            self.recent_comparisons = (now, 0);
        }
        if self.local < *from && self.recent_comparisons.1 < MAX_IMMEDIATE_COMPARISONS {
            self.recent_comparisons.1 += 1;
            self.send_summary(from, true);
        } else {
            self.compare_soon(now);
        }
    }

    /// Detects a peer running the first release, which sends entries without a summary first, and
    /// queues the whole roster for it.
    pub(super) fn detect_legacy_peer(&mut self, from: &NodeId) {
        if !self.hash_peers.contains(from) && self.legacy_peers.insert(from.clone()) {
            let all = self.roster.iter().map(|(node, _)| node.clone()).collect();
            self.unsent_entries.insert(from.clone(), all);
        }
    }

    pub(super) fn handle_summary(
        &mut self,
        now: Time,
        from: &NodeId,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let (flags, hash) = (r.byte()?, u128::from_be_bytes(r.array()?));
        r.finish()?;
        if flags > JOINED | WANTS_COMPARISON {
            return Err(DecodeError::Invalid("roster flags").into());
        }
        self.hash_peers.insert(from.clone());
        // The roster hashes exclude nodes that are permanently gone. A joining node still needs
        // their entries, in order to delete the keys that the departed nodes owned.
        let is_newcomer = flags & JOINED == 0;
        let is_equal = hash == self.roster.hash() && !(is_newcomer && self.roster.has_departed());
        if flags & WANTS_COMPARISON != 0 {
            if is_equal {
                self.send_complete(from);
            } else {
                self.send_hashes(from, &self.roster.hashes(), false);
            }
        }
        if flags & JOINED != 0
            && !self.joined
            && self.pending_comparisons.len() < MAX_PENDING_COMPARISONS
        {
            self.send_summary(from, true);
        }
        if !is_equal && flags & WANTS_COMPARISON == 0 {
            self.compare_connected(now, from);
        }
        Ok(())
    }

    pub(super) fn handle_hashes(
        &mut self,
        now: Time,
        from: &NodeId,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let is_final = r.byte()? != 0;
        let mut theirs = [0; PARTS];
        for hash in &mut theirs {
            *hash = u64::from_be_bytes(r.array()?);
        }
        r.finish()?;
        self.compare_soon(now);
        let local = self.roster.hashes();
        let differing = self.roster.in_parts(|part| local[part] != theirs[part]);
        let unsent = self.unsent_entries.entry(from.clone()).or_default();
        unsent.extend(differing);
        self.send_entries(from);
        if is_final {
            self.send_complete(from);
        } else {
            let local = if self.joined { local } else { MATCH_NOTHING };
            self.send_hashes(from, &local, true);
        }
        Ok(())
    }

    pub(super) fn handle_complete(
        &mut self,
        from: &NodeId,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let joined = r.byte()? != 0;
        r.finish()?;
        let was_requested = self.pending_comparisons.remove(from);
        if was_requested && (joined || !holds!("newcomers-do-not-join-each-other")) {
            self.set_joined();
        }
        Ok(())
    }

    /// Returns whether we count as joined as soon as `from` sends us any membership entries.
    ///
    /// If the peer supports hash comparison, we wait for its `COMPLETE` message instead, because a
    /// partial member list would make our majorities too small.
    pub(super) fn joins_by_entries(&self, from: &NodeId) -> bool {
        !self.hash_peers.contains(from) || !holds!("join-needs-full-roster")
    }
}
