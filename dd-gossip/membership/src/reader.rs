//! Membership for a read replica, which does not join the cluster but picks a *source* node to
//! replicate from.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::codec::DecodeError;
use dd_gossip_types::rng::Rng;
use dd_gossip_types::{FrameError, NodeId, Region, Time};

use crate::reader_slots::{
    FedReader, READERS, ReaderSlots, SILENCE_TIMEOUT, SOURCE_REQUEST, SOURCE_RESPONSE,
    SourceResponse,
};
use crate::region_message::{self, REGION};
use crate::{Member, MemberState, Membership, Message, NodeState, Stage};

/// How often a read replica polls its source, or other nodes if it has no source.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of candidate sources to contact at once. The first to accept is usually the nearest. With
/// half as many, a write takes 20% longer to reach 5000 read replicas.
const MAX_CANDIDATES: usize = 8;
/// How often a read replica with a source in another region looks for a closer one.
const LOCAL_SOURCE_SEARCH_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of nodes to remember as fallback sources.
const MAX_KNOWN: usize = 64;

/// The membership service of a read replica.
///
/// Its member list consists of itself, its source, and any candidate sources that it is dialling.
/// The source is either a cluster member or another read replica.
///
/// The replica asks all connected nodes, and the nodes that they suggest, and picks the first one
/// that accepts. It looks for a new source if the current one stops responding, or has had no
/// contact with a member for 5 s. If the source is in another region, it switches to one in its own
/// region when it finds one.
#[derive(Debug)]
#[doc(alias("read replica"))]
pub struct ReaderMembership {
    local: NodeId,
    address: String,
    /// Candidate sources and their addresses.
    known: BTreeMap<NodeId, String>,
    /// The candidates that we are currently trying to reach.
    candidates: Vec<NodeId>,
    source: Option<Source>,
    /// The connected nodes, each with the time of our oldest unanswered request to it.
    connected: BTreeMap<NodeId, Option<Time>>,
    unwanted: VecDeque<NodeId>,
    region: Option<Region>,
    /// The regions of connected nodes.
    regions: BTreeMap<NodeId, Region>,
    next_local_search: Time,
    slots: ReaderSlots,
    rng: Rng,
    next_poll: Time,
    messages: VecDeque<Message>,
    has_joined: bool,
    /// Whether this node runs a store that has caught up.
    is_current: bool,
    version: u64,
}

#[derive(Clone, Debug)]
struct Source {
    node: NodeId,
    /// When the source last responded.
    last_response: Time,
    /// When our source (the node that we replicate from), or a node upstream of the source, last
    /// heard from a member.
    member_contact: Time,
}

impl ReaderMembership {
    /// Creates the membership service for the read replica `local`.
    ///
    /// `address` is where other read replicas can reach it, or empty if it should not serve any.
    /// `seed` seeds its random choices.
    pub fn new(local: NodeId, address: String, seed: u64) -> Self {
        Self {
            local,
            address,
            known: BTreeMap::new(),
            candidates: Vec::new(),
            source: None,
            connected: BTreeMap::new(),
            unwanted: VecDeque::new(),
            region: None,
            regions: BTreeMap::new(),
            next_local_search: Time::ZERO,
            slots: ReaderSlots::default(),
            rng: Rng::new(seed),
            next_poll: Time::ZERO,
            messages: VecDeque::new(),
            has_joined: false,
            is_current: false,
            version: 0,
        }
    }

    /// Sets this replica's region. Call it immediately after [`new`](Self::new).
    #[must_use]
    pub fn in_region(mut self, region: Option<Region>) -> Self {
        self.region = region;
        self
    }

    /// Returns whether `node` is known to be in a different region.
    fn in_remote_region(&self, node: &NodeId) -> bool {
        let both = self.region.as_ref().zip(self.regions.get(node));
        both.is_some_and(|(local, other)| local != other)
    }

    fn has_remote_source(&self) -> bool {
        self.source()
            .is_some_and(|source| self.in_remote_region(source))
    }

    /// Returns the node that this replica currently replicates from.
    pub fn source(&self) -> Option<&NodeId> {
        self.source.as_ref().map(|source| &source.node)
    }

    fn is_source(&self, node: &NodeId) -> bool {
        self.source() == Some(node)
    }

    fn send(&mut self, to: &NodeId, bytes: Vec<u8>) {
        self.messages.push_back(Message {
            to: to.clone(),
            bytes: Bytes::from(bytes),
            lossy: true,
        });
    }

    fn send_request(&mut self, now: Time, node: &NodeId) {
        if let Some(requested_at) = self.connected.get_mut(node) {
            requested_at.get_or_insert(now);
        }
        let request = [&[SOURCE_REQUEST], self.address.as_bytes()].concat();
        self.send(node, request);
    }

    /// Handles another read replica's request to use this node as its source.
    fn handle_request(
        &mut self,
        now: Time,
        from: &NodeId,
        address: &[u8],
    ) -> Result<(), FrameError> {
        let heard = match &self.source {
            Some(source) => now.since(source.member_contact),
            None => SILENCE_TIMEOUT,
        };
        let may_serve = self.is_current && heard < SILENCE_TIMEOUT && !self.is_source(from);
        let accepted = may_serve && self.slots.acquire(now, from, address)?;
        let mut others = vec![(self.local.clone(), self.address.clone())];
        let known: Vec<_> = self.known.clone().into_iter().collect();
        others.extend(self.slots.alternatives(from, &known));
        let response = SourceResponse {
            accepted,
            heard,
            others,
        };
        self.send(from, response.encode());
        self.report_readers();
        Ok(())
    }

    fn handle_response(&mut self, now: Time, from: &NodeId, response: SourceResponse) {
        if let Some(requested_at) = self.connected.get_mut(from) {
            *requested_at = None;
        }
        // Any node in contact with a member proves that the cluster exists, even if that node has
        // no free slot for us or has not caught up.
        self.has_joined |= response.heard < SILENCE_TIMEOUT;
        for (node, address) in response.others {
            let is_new = node != self.local && !address.is_empty();
            if is_new && (self.known.len() < MAX_KNOWN || self.known.contains_key(&node)) {
                self.known.insert(node, address);
            }
        }
        let is_source = self.is_source(from);
        let can_serve = response.accepted && response.heard < SILENCE_TIMEOUT;
        if is_source && !can_serve {
            return self.lose_source(now);
        }
        let is_nearer = self.has_remote_source() && !self.in_remote_region(from);
        if !can_serve || self.source.is_some() && !is_source && !is_nearer {
            self.candidates.retain(|node| node != from);
            self.version += 1;
            return self.release(from);
        }
        self.source = Some(Source {
            node: from.clone(),
            last_response: now,
            member_contact: now.before(response.heard),
        });
        if !is_source {
            self.candidates.clear();
            self.version += 1;
            for other in self.connected.clone().into_keys() {
                self.release(&other);
            }
            let readers = self.slots.full_report().collect();
            self.send_to_source(readers);
        }
    }

    /// Reports changes in the set of downstream read replicas to our source.
    fn report_readers(&mut self) {
        let Some(updates) = self.slots.take_updates(&self.local) else {
            return;
        };
        self.version += 1;
        self.send_to_source(updates);
    }

    fn send_to_source(&mut self, messages: Vec<Bytes>) {
        let Some(source) = self.source().cloned() else {
            return;
        };
        self.messages
            .extend(messages.into_iter().map(|bytes| Message {
                to: source.clone(),
                bytes,
                lossy: false,
            }));
    }

    /// Drops the connection to `node`, unless we replicate from `node` or it replicates from us.
    fn release(&mut self, node: &NodeId) {
        if !self.is_source(node) && !self.slots.has(node) {
            self.unwanted.push_back(node.clone());
        }
    }

    fn lose_source(&mut self, now: Time) {
        let Some(source) = self.source.take() else {
            return;
        };
        // Forget the old source, so that other candidates are tried first.
        self.known.remove(&source.node);
        self.release(&source.node);
        self.version += 1;
        self.next_poll = now;
    }

    /// Looks for a source: asks the connected nodes, and picks more candidates to dial.
    fn search_for_source(&mut self, now: Time) {
        for (node, requested_at) in self.connected.clone() {
            // Drop a node that does not respond. It may run a version that doesn't support read
            // replicas, and would then wait for us as if we were a member.
            if requested_at.is_some_and(|requested_at| now.since(requested_at) >= SILENCE_TIMEOUT) {
                self.candidates.retain(|candidates| *candidates != node);
                self.known.remove(&node);
                self.release(&node);
            } else {
                self.send_request(now, &node);
            }
        }
        // Forget candidates that have not connected by now. Keep the connected ones, which may just
        // be distant and slow to respond.
        let is_connected = |node: &NodeId| self.connected.contains_key(node);
        let (mut candidates, gone): (Vec<_>, Vec<_>) =
            self.candidates.drain(..).partition(is_connected);
        for node in gone {
            self.known.remove(&node);
        }
        let known = self.known.keys().filter(|node| !candidates.contains(node));
        let mut known: Vec<NodeId> = known.cloned().collect();
        while candidates.len() < MAX_CANDIDATES && !known.is_empty() {
            candidates.push(known.swap_remove(self.rng.below(known.len())));
        }
        self.candidates = candidates;
        self.version += 1;
    }
}

impl Membership for ReaderMembership {
    fn members(&self) -> Vec<Member> {
        let local = (&self.local, self.address.clone(), MemberState::Up);
        let address = |node: &NodeId| self.known.get(node).cloned().unwrap_or_default();
        let up = |node| (node, address(node), MemberState::Up);
        let source = self.source().map(up);
        let candidates = self.candidates.iter().filter(|node| !self.is_source(node));
        let candidates = candidates.map(|node| (node, address(node), MemberState::Down));
        let all = [local].into_iter().chain(source).chain(candidates);
        let member = |(node, address, state): (&NodeId, String, MemberState)| {
            let region = match *node == self.local {
                true => self.region.as_ref(),
                false => self.regions.get(node),
            };
            Member::new(node.clone(), address, 0, state).in_region(region.cloned())
        };
        let mut members: Vec<Member> = all.map(member).collect();
        members.sort_by(|a, b| a.node.cmp(&b.node));
        members
    }

    fn readers(&self) -> Vec<FedReader> {
        self.slots.list()
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn handle_connected(&mut self, now: Time, node: &NodeId) {
        self.connected.insert(node.clone(), None);
        let region = self.region.as_ref();
        let announcement = region.map(|region| region_message::message(node, region));
        self.messages.extend(announcement);
        if self.source.is_none() || self.candidates.contains(node) {
            self.send_request(now, node);
        }
    }

    fn handle_disconnected(&mut self, now: Time, node: &NodeId) {
        self.connected.remove(node);
        self.regions.remove(node);
        self.slots.release(node);
        self.messages.retain(|message| message.to != *node);
        if self.is_source(node) {
            self.lose_source(now);
        }
        self.report_readers();
    }

    fn handle_message(
        &mut self,
        now: Time,
        from: &NodeId,
        message: &[u8],
    ) -> Result<(), FrameError> {
        match message.split_first() {
            Some((&SOURCE_REQUEST, address)) => self.handle_request(now, from, address),
            Some((&SOURCE_RESPONSE, response)) => {
                let response = SourceResponse::decode(response)?;
                self.handle_response(now, from, response);
                Ok(())
            }
            Some((&REGION, name)) => {
                self.regions
                    .insert(from.clone(), region_message::read(name)?);
                self.version += 1;
                Ok(())
            }
            Some((&READERS, report)) if self.slots.has(from) => {
                self.slots.handle_report(from, report)?;
                self.report_readers();
                Ok(())
            }
            // Ignore messages that are meant for members, such as roster updates.
            Some(_) => Ok(()),
            None => Err(DecodeError::Invalid("membership message").into()),
        }
    }

    fn handle_timeout(&mut self, now: Time) {
        if now < self.next_poll {
            return;
        }
        let is_lost = |source: &Source| {
            now.since(source.last_response) >= SILENCE_TIMEOUT
                || now.since(source.member_contact) >= SILENCE_TIMEOUT
        };
        if self.source.as_ref().is_some_and(is_lost) {
            self.lose_source(now);
        }
        self.next_poll = now + POLL_INTERVAL;
        match self.source().cloned() {
            Some(_) if self.has_remote_source() && now >= self.next_local_search => {
                self.next_local_search = now + LOCAL_SOURCE_SEARCH_INTERVAL;
                self.search_for_source(now);
            }
            Some(source) => self.send_request(now, &source),
            None => self.search_for_source(now),
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        Some(self.next_poll)
    }

    fn poll_message(&mut self) -> Option<Message> {
        self.messages.pop_front()
    }

    fn poll_unwanted(&mut self) -> Option<NodeId> {
        self.unwanted.pop_front()
    }

    fn set_current(&mut self, is_current: bool) {
        self.is_current = is_current;
    }

    fn needs_seeds(&self) -> bool {
        self.source.is_none()
    }

    fn is_reader(&self) -> bool {
        true
    }

    fn state(&self) -> NodeState {
        NodeState::at(match self.has_joined {
            true => Stage::Member,
            false => Stage::Searching,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Swim, SwimTiming};

    type Nodes = BTreeMap<NodeId, Box<dyn Membership>>;

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn reader(name: &str) -> ReaderMembership {
        ReaderMembership::new(node(name), name.to_owned(), 1)
    }

    fn get<'a>(nodes: &'a mut Nodes, name: &str) -> &'a mut dyn Membership {
        nodes.get_mut(&node(name)).unwrap().as_mut()
    }

    fn connect(nodes: &mut Nodes, now: Time, a: &str, b: &str) {
        get(nodes, a).handle_connected(now, &node(b));
        get(nodes, b).handle_connected(now, &node(a));
    }

    fn disconnect(nodes: &mut Nodes, now: Time, a: &str, b: &str) {
        get(nodes, a).handle_disconnected(now, &node(b));
        get(nodes, b).handle_disconnected(now, &node(a));
    }

    /// Runs all nodes and delivers their messages for three simulated seconds.
    fn run(nodes: &mut Nodes, from: Time) -> Time {
        let names: Vec<NodeId> = nodes.keys().cloned().collect();
        let mut now = from;
        while now < from + POLL_INTERVAL * 3 {
            for name in &names {
                let sender = get(nodes, name.as_str());
                sender.handle_timeout(now);
                let report: Vec<Message> = std::iter::from_fn(|| sender.poll_message()).collect();
                for message in report {
                    let receiver = get(nodes, message.to.as_str());
                    receiver.handle_message(now, name, &message.bytes).unwrap();
                }
            }
            now = now + POLL_INTERVAL / 2;
        }
        now
    }

    fn source(nodes: &mut Nodes, reader: &str) -> Option<NodeId> {
        let members = get(nodes, reader).members().into_iter();
        let mut others = members.filter(|member| member.node != node(reader));
        let source = others.find(|member| member.state == MemberState::Up)?;
        Some(source.node)
    }

    #[test]
    fn node_without_read_replica_support_is_disconnected() {
        let (mut reader, mut now) = (reader("r"), Time::ZERO);
        reader.handle_connected(now, &node("old"));
        while now < Time::ZERO + SILENCE_TIMEOUT {
            reader.handle_timeout(now);
            assert_eq!(reader.poll_unwanted(), None);
            now = now + POLL_INTERVAL;
        }
        reader.handle_timeout(now);
        assert_eq!(reader.poll_unwanted(), Some(node("old")));
    }

    #[test]
    fn only_caught_up_nodes_serve_read_replicas() {
        let member = Swim::new(node("m"), "m".to_owned(), 1, true, SwimTiming::default(), 1);
        let mut nodes = Nodes::new();
        nodes.insert(node("m"), Box::new(member));
        nodes.insert(node("r"), Box::new(reader("r")));
        nodes.insert(node("s"), Box::new(reader("s")));
        connect(&mut nodes, Time::ZERO, "m", "r");
        let now = run(&mut nodes, Time::ZERO);
        assert_eq!(source(&mut nodes, "r"), None);
        assert!(
            get(&mut nodes, "r").state().stage.has_joined(),
            "there is a cluster"
        );
        get(&mut nodes, "m").set_current(true);
        let now = run(&mut nodes, now);
        assert_eq!(source(&mut nodes, "r"), Some(node("m")));

        connect(&mut nodes, now, "r", "s");
        let now = run(&mut nodes, now);
        assert_eq!(source(&mut nodes, "s"), None);
        get(&mut nodes, "r").set_current(true);
        run(&mut nodes, now);
        assert_eq!(source(&mut nodes, "s"), Some(node("r")));
    }

    #[test]
    fn each_member_lists_all_readers_with_their_sources() {
        let member = |name: &str| {
            let mut swim = Swim::new(node(name), name.into(), 1, true, SwimTiming::default(), 1);
            swim.set_current(true);
            Box::new(swim)
        };
        let mut nodes = Nodes::new();
        for name in ["m", "n"] {
            nodes.insert(node(name), member(name));
        }
        for name in ["r", "s"] {
            nodes.insert(node(name), Box::new(reader(name)));
        }
        connect(&mut nodes, Time::ZERO, "m", "r");
        let now = run(&mut nodes, Time::ZERO);
        get(&mut nodes, "r").set_current(true);
        connect(&mut nodes, now, "r", "s");
        let now = run(&mut nodes, now);
        // Connect `n` last, so that it receives the full list of read replicas at once. `m` has
        // built its list from incremental updates.
        connect(&mut nodes, now, "m", "n");
        let now = run(&mut nodes, now);
        let listed = |nodes: &mut Nodes, at: &str| {
            let readers = get(nodes, at).readers().into_iter();
            readers
                .map(|r| format!("{} at {} of {}", r.node, r.address, r.source))
                .collect::<Vec<_>>()
        };
        for at in ["m", "n"] {
            assert_eq!(
                listed(&mut nodes, at),
                ["r at r of m", "s at s of r"],
                "{at}"
            );
        }
        disconnect(&mut nodes, now, "r", "s");
        let now = run(&mut nodes, now);
        assert_eq!(listed(&mut nodes, "n"), ["r at r of m"]);
        disconnect(&mut nodes, now, "m", "r");
        run(&mut nodes, now);
        for at in ["m", "n"] {
            assert_eq!(listed(&mut nodes, at), [""; 0], "{at}");
        }
    }

    #[test]
    fn read_replica_switches_to_a_source_in_its_region() {
        let region = |name: &str| name.parse().ok();
        let member = |name: &str, of| {
            let timing = SwimTiming::default();
            let swim = Swim::new(node(name), name.to_owned(), 1, true, timing, 1);
            let mut swim = swim.in_region(region(of));
            swim.set_current(true);
            Box::new(swim)
        };
        let mut nodes = Nodes::new();
        nodes.insert(node("east"), member("east", "east"));
        nodes.insert(node("west"), member("west", "west"));
        nodes.insert(node("far"), member("far", "north"));
        let reader = reader("r").in_region(region("west"));
        nodes.insert(node("r"), Box::new(reader));
        connect(&mut nodes, Time::ZERO, "east", "r");
        let now = run(&mut nodes, Time::ZERO);
        assert_eq!(
            source(&mut nodes, "r"),
            Some(node("east")),
            "a remote source is better than none"
        );
        // The replica keeps looking, and disconnects from candidates that are no closer.
        let mut now = now + LOCAL_SOURCE_SEARCH_INTERVAL;
        for (name, expected) in [("far", "east"), ("west", "west")] {
            connect(&mut nodes, now, name, "r");
            now = run(&mut nodes, now + LOCAL_SOURCE_SEARCH_INTERVAL);
            assert_eq!(source(&mut nodes, "r"), Some(node(expected)));
        }
        let unwanted = std::iter::from_fn(|| get(&mut nodes, "r").poll_unwanted());
        let unwanted: BTreeSet<NodeId> = unwanted.collect();
        assert_eq!(unwanted, [node("east"), node("far")].into());
    }
}
