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

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use crdt_core::holds;
use crdt_core::kernel::codec::{DecodeError, Reader, Writer};
use dd_gossip_types::rng::Rng;
use dd_gossip_types::{FrameError, NodeId, Time};

use super::{NEWCOMER, ROSTER, Swim};
use crate::Message;
use crate::roster::{self, PARTS, RosterUpdate};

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

/// The state of roster synchronisation with the connected nodes.
#[derive(Debug)]
pub(super) struct RosterSync {
    /// The nodes that compare roster hashes.
    pub(super) hash_peers: BTreeSet<NodeId>,
    /// Those among them whose latest summary said that they have joined.
    pub(super) joined_peers: BTreeSet<NodeId>,
    /// The nodes that run the first release, and must be sent every entry.
    pub(super) legacy_peers: BTreeSet<NodeId>,
    /// The nodes that we have asked for the entries we lack, and that have not sent `COMPLETE` yet.
    pending_comparisons: BTreeSet<NodeId>,
    /// How many of our requests each node has not answered with `COMPLETE` yet.
    pub(super) unanswered: BTreeMap<NodeId, usize>,
    /// How many of those were made for a roster that we have since forgotten.
    discarded: BTreeMap<NodeId, usize>,
    pub(super) next_comparison: Option<Time>,
    /// Rate limiter for comparisons with newly connected nodes: the start of the current interval,
    /// and the number of comparisons in it.
    recent_comparisons: (Time, usize),
    /// For each node, the entries that we still have to send it.
    pub(super) unsent_entries: BTreeMap<NodeId, BTreeSet<NodeId>>,
    pub(super) rng: Rng,
}

impl RosterSync {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            hash_peers: BTreeSet::new(),
            joined_peers: BTreeSet::new(),
            legacy_peers: BTreeSet::new(),
            pending_comparisons: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            discarded: BTreeMap::new(),
            next_comparison: None,
            recent_comparisons: (Time::ZERO, 0),
            unsent_entries: BTreeMap::new(),
            rng: Rng::new(seed),
        }
    }

    /// Forgets `node`, which has disconnected or is a read replica.
    pub(super) fn remove(&mut self, node: &NodeId) {
        self.hash_peers.remove(node);
        self.joined_peers.remove(node);
        self.legacy_peers.remove(node);
        self.pending_comparisons.remove(node);
        self.unanswered.remove(node);
        self.discarded.remove(node);
        self.unsent_entries.remove(node);
    }

    /// Makes the open comparisons not count as a join, because they omit the entries that we had.
    pub(super) fn discard_comparisons(&mut self) {
        self.pending_comparisons.clear();
        self.discarded.clone_from(&self.unanswered);
    }
}

impl Swim {
    pub(super) fn send(&mut self, to: &NodeId, w: Writer) {
        self.messages.push_back(Message {
            to: to.clone(),
            bytes: Bytes::from(w.finish()),
            lossy: false,
        });
    }

    /// Sends our roster hash to `to`. If `wants_comparison` is set, also requests a comparison.
    pub(super) fn send_summary(&mut self, to: &NodeId, wants_comparison: bool) {
        let mut w = Writer::new();
        w.byte(SUMMARY);
        w.byte(
            u8::from(self.has_joined()) * JOINED + u8::from(wants_comparison) * WANTS_COMPARISON,
        );
        w.raw(&self.roster.hash().to_be_bytes());
        self.send(to, w);
        if wants_comparison {
            self.sync.pending_comparisons.insert(to.clone());
            *self.sync.unanswered.entry(to.clone()).or_default() += 1;
        }
    }

    fn send_hashes(&mut self, to: &NodeId, hashes: &[u64; PARTS], is_final: bool) {
        let mut w = Writer::new();
        w.byte(HASHES);
        w.byte(u8::from(is_final));
        hashes.iter().for_each(|hash| w.raw(&hash.to_be_bytes()));
        self.send(to, w);
    }

    /// Sends `peer` the entries that are queued for it.
    pub(super) fn send_entries(&mut self, peer: &NodeId) {
        let Some(mut due) = self.sync.unsent_entries.remove(peer) else {
            return;
        };
        let passes_on_roster = self.passes_roster_to(peer);
        if !passes_on_roster {
            due.retain(|node| *node == self.local && !self.is_hidden());
        }
        // Include members that are down. Otherwise, a new node would compute majorities without
        // them.
        let updates: Vec<RosterUpdate> = self
            .states
            .list
            .iter()
            .filter(|(node, ..)| due.contains(node))
            .filter_map(|(node, _, state)| {
                Some(RosterUpdate {
                    node: node.clone(),
                    entry: self.roster.get(node)?.clone(),
                    is_alive: state.is_alive(),
                })
            })
            .collect();
        let kind = match self.has_joined() && passes_on_roster {
            true => ROSTER,
            false => NEWCOMER,
        };
        self.send_updates(kind, &updates, peer);
        self.send_member_regions(peer, &updates);
        self.send_ages(peer, updates);
    }

    /// Sends `updates` to `peer`, in as many messages of `kind` as they need.
    pub(super) fn send_updates(&mut self, kind: u8, updates: &[RosterUpdate], peer: &NodeId) {
        for part in roster::messages(updates) {
            let mut w = Writer::new();
            w.byte(kind);
            roster::encode(part, &mut w);
            self.send(peer, w);
        }
    }

    fn send_complete(&mut self, to: &NodeId) {
        let mut w = Writer::new();
        w.byte(COMPLETE);
        w.byte(u8::from(self.has_joined() && self.passes_roster_to(to)));
        self.send(to, w);
    }

    /// Greets a newly connected node. If we are still looking for the cluster, also requests its
    /// roster.
    pub(super) fn greet(&mut self, now: Time, to: &NodeId) {
        self.send_summary(
            to,
            !self.has_joined() && self.sync.pending_comparisons.is_empty(),
        );
        let unsent = self.sync.unsent_entries.entry(to.clone()).or_default();
        unsent.insert(self.local.clone());
        self.sync
            .next_comparison
            .get_or_insert(now + self.timing.probe);
    }

    /// Tells the connected nodes whether we have joined, since they may be waiting to join through
    /// us.
    pub(super) fn announce_phase(&mut self) {
        for peer in self.sync.hash_peers.clone() {
            self.send_summary(&peer, false);
        }
        for peer in self.sync.legacy_peers.clone() {
            let unsent = self.sync.unsent_entries.entry(peer).or_default();
            unsent.insert(self.local.clone());
        }
    }

    /// Gossips the changed entry for `node` to a few random peers, to all peers that cannot compare
    /// rosters, and to `node` itself.
    pub(super) fn gossip_entry(&mut self, node: &NodeId, from: Option<&NodeId>) {
        let others = |peer: &&NodeId| Some(*peer) != from && *peer != node;
        let mut random: Vec<&NodeId> = self.sync.hash_peers.iter().filter(others).collect();
        // When leaving, tell every peer directly, because our connections are about to close.
        let fanout = if self.has_left() {
            usize::MAX
        } else {
            GOSSIP_FANOUT
        };
        let mut chosen: Vec<&NodeId> = self.sync.legacy_peers.iter().filter(others).collect();
        if self.connected.contains_key(node) && Some(node) != from {
            chosen.push(node);
        }
        for _ in 0..fanout.min(random.len()) {
            chosen.push(random.swap_remove(self.sync.rng.below(random.len())));
        }
        // The next candidate needs the current list for its vote, and nobody compares rosters with it.
        if !self.candidates.is_empty() && self.gives_turns() {
            chosen.extend(self.candidates.keys().filter(others));
        }
        for peer in chosen {
            let unsent = self.sync.unsent_entries.entry(peer.clone()).or_default();
            unsent.insert(node.clone());
        }
    }

    /// Starts a comparison with a random peer if one is due.
    pub(super) fn compare_if_due(&mut self, now: Time) {
        if self.sync.next_comparison.take_if(|at| *at <= now).is_none() || self.has_left() {
            return;
        }
        // A candidate has no entries to give, and asks for ours by itself.
        let peers = self.sync.hash_peers.iter();
        let mut peers = peers.filter(|peer| !self.candidates.contains_key(*peer));
        let at = self.sync.rng.below(peers.clone().count());
        if let Some(peer) = peers.nth(at).cloned() {
            self.send_summary(&peer, true);
        }
        if !self.connected.is_empty() {
            self.sync.next_comparison = Some(now + self.timing.probe);
        }
    }

    /// Brings the next comparison forward after a mismatch, which suggests that a change is
    /// spreading.
    fn compare_soon(&mut self, now: Time) {
        let soon = now + self.timing.gossip;
        self.sync.next_comparison = self.sync.next_comparison.map(|at| at.min(soon));
    }

    /// Handles a newly connected node whose roster differs from ours.
    ///
    /// Only the node with the smaller name starts a comparison right away. This is rate limited,
    /// because all rosters differ while many nodes are starting.
    fn compare_connected(&mut self, now: Time, from: &NodeId) {
        if self.sync.recent_comparisons.0 + self.timing.gossip <= now {
            self.sync.recent_comparisons = (now, 0);
        }
        if self.local < *from && self.sync.recent_comparisons.1 < MAX_IMMEDIATE_COMPARISONS {
            self.sync.recent_comparisons.1 += 1;
            self.send_summary(from, true);
        } else {
            self.compare_soon(now);
        }
    }

    /// Detects a peer running the first release, which sends entries without a summary first, and
    /// queues the whole roster for it.
    pub(super) fn detect_legacy_peer(&mut self, from: &NodeId) {
        if !self.sync.hash_peers.contains(from) && self.sync.legacy_peers.insert(from.clone()) {
            let all = self.roster.iter().map(|(node, _)| node.clone()).collect();
            self.sync.unsent_entries.insert(from.clone(), all);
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
        if self.sync.hash_peers.insert(from.clone()) {
            self.restart_search_wait();
        }
        // The roster hashes exclude nodes that are permanently gone. A joining node still needs
        // their entries, in order to delete the keys that the departed nodes owned.
        let is_newcomer = flags & JOINED == 0;
        match is_newcomer {
            true => self.sync.joined_peers.remove(from),
            false => self.sync.joined_peers.insert(from.clone()),
        };
        let is_equal = hash == self.roster.hash() && !(is_newcomer && self.roster.has_departed());
        if flags & WANTS_COMPARISON != 0 {
            if is_equal {
                self.send_complete(from);
            } else {
                self.send_hashes(from, &self.roster.hashes(), false);
            }
        }
        if flags & JOINED != 0
            && !self.has_joined()
            && !self.candidates.contains_key(from)
            && self.sync.pending_comparisons.len() < MAX_PENDING_COMPARISONS
        {
            self.send_summary(from, true);
        }
        if !is_equal && flags & WANTS_COMPARISON == 0 && !self.candidates.contains_key(from) {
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
        let unsent = self.sync.unsent_entries.entry(from.clone()).or_default();
        unsent.extend(differing);
        self.send_entries(from);
        if is_final {
            self.send_complete(from);
        } else {
            let local = if self.has_joined() {
                local
            } else {
                MATCH_NOTHING
            };
            self.send_hashes(from, &local, true);
        }
        Ok(())
    }

    pub(super) fn handle_complete(
        &mut self,
        now: Time,
        from: &NodeId,
        bytes: &[u8],
    ) -> Result<(), FrameError> {
        let mut r = Reader::new(bytes);
        let joined = r.byte()? != 0;
        r.finish()?;
        let was_requested = match self.sync.discarded.get_mut(from) {
            Some(count @ 1..) => {
                *count -= 1;
                false
            }
            _ => self.sync.pending_comparisons.remove(from),
        };
        if was_requested && (joined || !holds!("newcomers-do-not-join-each-other")) {
            self.record_roster_received();
        }
        if let Some(count) = self.sync.unanswered.get_mut(from) {
            *count = count.saturating_sub(1);
        }
        self.record_confirmation(now, from);
        Ok(())
    }

    /// Returns whether we count as joined as soon as `from` sends us any membership entries.
    ///
    /// If the peer supports hash comparison, we wait for its `COMPLETE` message instead, because a
    /// partial member list would make our majorities too small.
    pub(super) fn joins_by_entries(&self, from: &NodeId) -> bool {
        !self.sync.hash_peers.contains(from) || !holds!("join-needs-full-roster")
    }
}
