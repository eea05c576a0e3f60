//! Roster synchronisation. Nodes compare roster hashes, and exchange only the parts that differ.
//!
//! ```text
//! summary = 5 flags hash
//! hashes  = 6 answers hash*
//! whole   = 7 joined
//! ```
//!
//! * `summary` carries the hash of the sender's roster. Flag 1 means that the sender has joined the
//!   cluster, and flag 2 requests a comparison.
//! * `hashes` carries the hash of each part, and asks for the entries in the parts that differ.
//!   `answers` is 0 in the reply to a summary. The node that requested the comparison then sends
//!   its entries, followed by its own hashes with `answers` set to 1.
//! * `whole` tells the requester that it has received every entry that it was missing.
//!
//! Both sides of a new connection start with a summary. A node running the first release ignores it
//! and sends its whole roster, and gets our whole roster in return.
//!
//! Each change is gossiped to a few random nodes, which forward it in the same way. In addition,
//! each node compares rosters with a random peer once a second.

use bytes::Bytes;
use crdt_core::codec::{DecodeError, Reader, Writer};
use crdt_core::holds;

use super::Swim;
use crate::membership::Message;
use crate::membership::roster::PARTS;
use crate::{FrameError, NodeId, Time};

pub(super) const SUMMARY: u8 = 5;
pub(super) const HASHES: u8 = 6;
pub(super) const WHOLE: u8 = 7;

/// The part hashes that a newcomer sends. They match no roster, so it receives every entry.
const ALL: [u64; PARTS] = [u64::MAX; PARTS];

const JOINED: u8 = 1;
const ASKS: u8 = 2;

/// Number of random nodes to which a change is forwarded. With 4, about one node in 50 misses the
/// change and picks it up in a later comparison.
const SPREAD: usize = 4;

/// Maximum number of immediate comparisons with newly connected nodes per gossip interval.
const MAX_MET: usize = 4;

/// Maximum number of members from which a newcomer requests the full roster concurrently.
const MAX_ASKED: usize = 2;

impl Swim {
    fn send(&mut self, to: &NodeId, w: Writer) {
        self.messages.push_back(Message {
            to: to.clone(),
            bytes: Bytes::from(w.finish()),
            lossy: false,
        });
    }

    /// Sends our roster hash to `to`. If `asks` is set, also requests a comparison.
    fn summarize(&mut self, to: &NodeId, asks: bool) {
        let mut w = Writer::new();
        w.byte(SUMMARY);
        w.byte(u8::from(self.joined) * JOINED + u8::from(asks) * ASKS);
        w.raw(&self.roster.hash().to_be_bytes());
        self.send(to, w);
        if asks {
            self.asked.insert(to.clone());
        }
    }

    fn send_hashes(&mut self, to: &NodeId, hashes: &[u64; PARTS], answers: bool) {
        let mut w = Writer::new();
        w.byte(HASHES);
        w.byte(u8::from(answers));
        hashes.iter().for_each(|hash| w.raw(&hash.to_be_bytes()));
        self.send(to, w);
    }

    fn send_whole(&mut self, to: &NodeId) {
        let mut w = Writer::new();
        w.byte(WHOLE);
        w.byte(u8::from(self.joined));
        self.send(to, w);
    }

    /// Greets a newly connected node. If we are still looking for the cluster, also requests its
    /// roster.
    pub(super) fn introduce(&mut self, now: Time, to: &NodeId) {
        self.summarize(to, !self.joined && self.asked.is_empty());
        let told = self.to_tell.entry(to.clone()).or_default();
        told.insert(self.own.clone());
        self.compares_at.get_or_insert(now + self.timing.probe);
    }

    pub(super) fn forget_comparison(&mut self, node: &NodeId) {
        self.comparing.remove(node);
        self.released.remove(node);
        self.asked.remove(node);
    }

    /// Notifies connected nodes that we have joined, since they may be waiting to join through us.
    pub(super) fn tell_joined(&mut self) {
        for peer in self.comparing.clone() {
            self.summarize(&peer, false);
        }
        for peer in self.released.clone() {
            let told = self.to_tell.entry(peer).or_default();
            told.insert(self.own.clone());
        }
    }

    /// Gossips the changed entry for `node` to a few random peers, to all peers that cannot compare
    /// rosters, and to `node` itself.
    pub(super) fn spread(&mut self, node: &NodeId, from: Option<&NodeId>) {
        let others = |peer: &&NodeId| Some(*peer) != from && *peer != node;
        let mut random: Vec<&NodeId> = self.comparing.iter().filter(others).collect();
        // When leaving, tell every peer directly, because our connections are about to close.
        let most = if self.left { usize::MAX } else { SPREAD };
        let mut chosen: Vec<&NodeId> = self.released.iter().filter(others).collect();
        chosen.extend(self.connected.get(node).filter(|peer| Some(*peer) != from));
        for _ in 0..most.min(random.len()) {
            chosen.push(random.swap_remove(self.rng.below(random.len())));
        }
        for peer in chosen {
            let told = self.to_tell.entry(peer.clone()).or_default();
            told.insert(node.clone());
        }
    }

    /// Starts a comparison with a random peer if one is due.
    pub(super) fn compare_if_due(&mut self, now: Time) {
        if self.compares_at.take_if(|at| *at <= now).is_none() || self.left {
            return;
        }
        let at = self.rng.below(self.comparing.len());
        if let Some(peer) = self.comparing.iter().nth(at).cloned() {
            self.summarize(&peer, true);
        }
        if !self.connected.is_empty() {
            self.compares_at = Some(now + self.timing.probe);
        }
    }

    /// Brings the next comparison forward after a mismatch, which suggests that a change is
    /// spreading.
    fn compare_soon(&mut self, now: Time) {
        let soon = now + self.timing.gossip;
        self.compares_at = self.compares_at.map(|at| at.min(soon));
    }

    /// Handles a newly connected node whose roster differs from ours.
    ///
    /// Only the node with the smaller name starts a comparison right away. This is rate limited,
    /// because all rosters differ while many nodes are starting.
    fn compare_connected(&mut self, now: Time, from: &NodeId) {
        if self.met.0 + self.timing.gossip <= now {
            self.met = (now, 0);
        }
        if self.own < *from && self.met.1 < MAX_MET {
            self.met.1 += 1;
            self.summarize(from, true);
        } else {
            self.compare_soon(now);
        }
    }

    /// Detects a peer running the first release, which sends entries without a summary first, and
    /// queues the whole roster for it.
    pub(super) fn note_release(&mut self, from: &NodeId) {
        if !self.comparing.contains(from) && self.released.insert(from.clone()) {
            let all = self.roster.iter().map(|(node, _)| node.clone()).collect();
            self.to_tell.insert(from.clone(), all);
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
        if flags > JOINED | ASKS {
            return Err(DecodeError::Invalid("flags of a roster").into());
        }
        self.comparing.insert(from.clone());
        // Hashes exclude nodes that are permanently gone, but a newcomer needs those entries in
        // order to delete the keys that they owned.
        let is_newcomer = flags & JOINED == 0;
        let is_equal = hash == self.roster.hash() && !(is_newcomer && self.roster.has_gone());
        if flags & ASKS != 0 {
            if is_equal {
                self.send_whole(from);
            } else {
                self.send_hashes(from, &self.roster.hashes(), false);
            }
        }
        if flags & JOINED != 0 && !self.joined && self.asked.len() < MAX_ASKED {
            self.summarize(from, true);
        }
        if !is_equal && flags & ASKS == 0 {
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
        let answers = r.byte()? != 0;
        let mut theirs = [0; PARTS];
        for hash in &mut theirs {
            *hash = u64::from_be_bytes(r.array()?);
        }
        r.finish()?;
        self.compare_soon(now);
        let own = self.roster.hashes();
        let differing = self.roster.in_parts(|part| own[part] != theirs[part]);
        let told = self.to_tell.entry(from.clone()).or_default();
        told.extend(differing);
        self.tell(from);
        if answers {
            self.send_whole(from);
        } else {
            let own = if self.joined { own } else { ALL };
            self.send_hashes(from, &own, true);
        }
        Ok(())
    }

    pub(super) fn handle_whole(&mut self, from: &NodeId, bytes: &[u8]) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let joined = r.byte()? != 0;
        r.finish()?;
        let is_asked = self.asked.remove(from);
        if joined && is_asked {
            self.set_joined();
        }
        Ok(())
    }

    /// Returns whether any roster entries from `from` are enough to join the cluster.
    ///
    /// If the peer compares rosters, we wait for its `WHOLE` message instead, because a partial
    /// roster would make our majorities too small.
    pub(super) fn joins_by_entries(&self, from: &NodeId) -> bool {
        !self.comparing.contains(from) || !holds!("join-needs-full-roster")
    }
}
