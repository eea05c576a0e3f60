//! Membership for a read replica, which does not join the cluster but picks a *source* node to
//! replicate from.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::codec::DecodeError;

use super::reader_slots::{Answer, FEEDS, FedReader, LOOKS, READERS, SILENCE, Seats};
use super::region_message::{self, REGION};
use super::{Member, MemberState, Membership, Message};
use crate::rng::Rng;
use crate::{FrameError, NodeId, Region, Time};

/// How often a read replica polls its source, or other nodes if it has no source.
const ASK: Duration = Duration::from_secs(1);
/// Number of candidate sources to contact at once. The first to accept is usually the nearest. With
/// half as many, a write takes 20% longer to reach 5000 read replicas.
const ASKED: usize = 8;
/// How often a read replica with a source in another region looks for a closer one.
const LOOK_NEAR: Duration = Duration::from_secs(30);
/// Maximum number of nodes to remember as fallback sources.
const MAX_KNOWN: usize = 64;

/// The membership service of a [read replica](crate::Replica::reader).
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
    own: NodeId,
    address: String,
    /// Candidate sources and their addresses.
    known: BTreeMap<NodeId, String>,
    /// The candidates that we are currently trying to reach.
    tried: Vec<NodeId>,
    source: Option<Source>,
    /// The connected nodes, each with the time of our oldest unanswered request to it.
    connected: BTreeMap<NodeId, Option<Time>>,
    unwanted: VecDeque<NodeId>,
    region: Option<Region>,
    /// The regions of connected nodes.
    regions: BTreeMap<NodeId, Region>,
    look_near_at: Time,
    seats: Seats,
    rng: Rng,
    ask_at: Time,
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
    answered: Time,
    /// When the source, or a node upstream of it, last heard from a member.
    member: Time,
}

impl ReaderMembership {
    /// Creates the membership service for the read replica `own`.
    ///
    /// `address` is where other read replicas can reach it, or empty if it should not serve any.
    /// `seed` seeds its random choices.
    pub fn new(own: NodeId, address: String, seed: u64) -> Self {
        Self {
            own,
            address,
            known: BTreeMap::new(),
            tried: Vec::new(),
            source: None,
            connected: BTreeMap::new(),
            unwanted: VecDeque::new(),
            region: None,
            regions: BTreeMap::new(),
            look_near_at: Time::ZERO,
            seats: Seats::default(),
            rng: Rng::new(seed),
            ask_at: Time::ZERO,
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
    fn is_far(&self, node: &NodeId) -> bool {
        let both = self.region.as_ref().zip(self.regions.get(node));
        both.is_some_and(|(own, other)| own != other)
    }

    fn has_far_source(&self) -> bool {
        self.source().is_some_and(|source| self.is_far(source))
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

    fn ask(&mut self, now: Time, node: &NodeId) {
        if let Some(asked) = self.connected.get_mut(node) {
            asked.get_or_insert(now);
        }
        let question = [&[LOOKS], self.address.as_bytes()].concat();
        self.send(node, question);
    }

    /// Handles another read replica's request to use this node as its source.
    fn answer(&mut self, now: Time, from: &NodeId, address: &[u8]) -> Result<(), FrameError> {
        let heard = match &self.source {
            Some(source) => now.since(source.member),
            None => SILENCE,
        };
        let may_feed = self.is_current && heard < SILENCE && !self.is_source(from);
        let takes = may_feed && self.seats.ask(now, from, address)?;
        let mut others = vec![(self.own.clone(), self.address.clone())];
        let known: Vec<_> = self.known.clone().into_iter().collect();
        others.extend(self.seats.others(from, &known));
        let answer = Answer {
            takes,
            heard,
            others,
        };
        self.send(from, answer.encode());
        self.tell_readers();
        Ok(())
    }

    fn answered(&mut self, now: Time, from: &NodeId, answer: Answer) {
        if let Some(asked) = self.connected.get_mut(from) {
            *asked = None;
        }
        // Any node in contact with a member proves that the cluster exists, even if it is full or
        // has not caught up.
        self.has_joined |= answer.heard < SILENCE;
        for (node, address) in answer.others {
            let is_new = node != self.own && !address.is_empty();
            if is_new && (self.known.len() < MAX_KNOWN || self.known.contains_key(&node)) {
                self.known.insert(node, address);
            }
        }
        let is_source = self.is_source(from);
        let feeds = answer.takes && answer.heard < SILENCE;
        if is_source && !feeds {
            return self.lose_source(now);
        }
        let is_nearer = self.has_far_source() && !self.is_far(from);
        if !feeds || self.source.is_some() && !is_source && !is_nearer {
            self.tried.retain(|node| node != from);
            self.version += 1;
            return self.leave(from);
        }
        self.source = Some(Source {
            node: from.clone(),
            answered: now,
            member: now.before(answer.heard),
        });
        if !is_source {
            self.tried.clear();
            self.version += 1;
            for other in self.connected.clone().into_keys() {
                self.leave(&other);
            }
            let readers = self.seats.all().collect();
            self.tell_source(readers);
        }
    }

    /// Reports changes in the set of downstream read replicas to our source.
    fn tell_readers(&mut self) {
        let Some(news) = self.seats.news(&self.own) else {
            return;
        };
        self.version += 1;
        self.tell_source(news);
    }

    fn tell_source(&mut self, messages: Vec<Bytes>) {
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

    /// Drops the connection to `node`, unless it is our source or we are its source.
    fn leave(&mut self, node: &NodeId) {
        if !self.is_source(node) && !self.seats.has(node) {
            self.unwanted.push_back(node.clone());
        }
    }

    fn lose_source(&mut self, now: Time) {
        let Some(source) = self.source.take() else {
            return;
        };
        // Forget the old source, so that other candidates are tried first.
        self.known.remove(&source.node);
        self.leave(&source.node);
        self.version += 1;
        self.ask_at = now;
    }

    /// Looks for a source: asks the connected nodes, and picks more candidates to dial.
    fn look(&mut self, now: Time) {
        for (node, asked) in self.connected.clone() {
            // The node may run a version without read replicas, which would wait for us as if we
            // were a member.
            if asked.is_some_and(|asked| now.since(asked) >= SILENCE) {
                self.tried.retain(|tried| *tried != node);
                self.known.remove(&node);
                self.leave(&node);
            } else {
                self.ask(now, &node);
            }
        }
        // Forget candidates that have not connected by now. Keep the connected ones, which may just
        // be distant and slow to respond.
        let is_there = |node: &NodeId| self.connected.contains_key(node);
        let (mut tried, gone): (Vec<_>, Vec<_>) = self.tried.drain(..).partition(is_there);
        for node in gone {
            self.known.remove(&node);
        }
        let known = self.known.keys().filter(|node| !tried.contains(node));
        let mut known: Vec<NodeId> = known.cloned().collect();
        while tried.len() < ASKED && !known.is_empty() {
            tried.push(known.swap_remove(self.rng.below(known.len())));
        }
        self.tried = tried;
        self.version += 1;
    }
}

impl Membership for ReaderMembership {
    fn members(&self) -> Vec<Member> {
        let own = (&self.own, self.address.clone(), MemberState::Up);
        let address = |node: &NodeId| self.known.get(node).cloned().unwrap_or_default();
        let up = |node| (node, address(node), MemberState::Up);
        let source = self.source().map(up);
        let tried = self.tried.iter().filter(|node| !self.is_source(node));
        let tried = tried.map(|node| (node, address(node), MemberState::Down));
        let all = [own].into_iter().chain(source).chain(tried);
        let member = |(node, address, state): (&NodeId, String, MemberState)| {
            let region = match *node == self.own {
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
        self.seats.list()
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn handle_connected(&mut self, now: Time, node: &NodeId) {
        self.connected.insert(node.clone(), None);
        let region = self.region.as_ref();
        let told = region.map(|region| region_message::message(node, region));
        self.messages.extend(told);
        if self.source.is_none() || self.tried.contains(node) {
            self.ask(now, node);
        }
    }

    fn handle_disconnected(&mut self, now: Time, node: &NodeId) {
        self.connected.remove(node);
        self.regions.remove(node);
        self.seats.leave(node);
        self.messages.retain(|message| message.to != *node);
        if self.is_source(node) {
            self.lose_source(now);
        }
        self.tell_readers();
    }

    fn handle_message(
        &mut self,
        now: Time,
        from: &NodeId,
        message: &[u8],
    ) -> Result<(), FrameError> {
        match message.split_first() {
            Some((&LOOKS, address)) => self.answer(now, from, address),
            Some((&FEEDS, answer)) => {
                let answer = Answer::decode(answer)?;
                self.answered(now, from, answer);
                Ok(())
            }
            Some((&REGION, name)) => {
                self.regions
                    .insert(from.clone(), region_message::read(name)?);
                self.version += 1;
                Ok(())
            }
            Some((&READERS, said)) if self.seats.has(from) => {
                self.seats.hear(from, said)?;
                self.tell_readers();
                Ok(())
            }
            // Ignore messages that are meant for members, such as roster updates.
            Some(_) => Ok(()),
            None => Err(DecodeError::Invalid("membership message").into()),
        }
    }

    fn handle_timeout(&mut self, now: Time) {
        if now < self.ask_at {
            return;
        }
        let is_over = |source: &Source| {
            now.since(source.answered) >= SILENCE || now.since(source.member) >= SILENCE
        };
        if self.source.as_ref().is_some_and(is_over) {
            self.lose_source(now);
        }
        self.ask_at = now + ASK;
        match self.source().cloned() {
            Some(_) if self.has_far_source() && now >= self.look_near_at => {
                self.look_near_at = now + LOOK_NEAR;
                self.look(now);
            }
            Some(source) => self.ask(now, &source),
            None => self.look(now),
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        Some(self.ask_at)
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

    fn has_joined(&self) -> bool {
        self.has_joined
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
    fn talk(nodes: &mut Nodes, from: Time) -> Time {
        let names: Vec<NodeId> = nodes.keys().cloned().collect();
        let mut now = from;
        while now < from + ASK * 3 {
            for name in &names {
                let speaker = get(nodes, name.as_str());
                speaker.handle_timeout(now);
                let said: Vec<Message> = std::iter::from_fn(|| speaker.poll_message()).collect();
                for message in said {
                    let hearer = get(nodes, message.to.as_str());
                    hearer.handle_message(now, name, &message.bytes).unwrap();
                }
            }
            now = now + ASK / 2;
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
    fn a_node_that_knows_no_readers_is_left() {
        let (mut reader, mut now) = (reader("r"), Time::ZERO);
        reader.handle_connected(now, &node("old"));
        while now < Time::ZERO + SILENCE {
            reader.handle_timeout(now);
            assert_eq!(reader.poll_unwanted(), None);
            now = now + ASK;
        }
        reader.handle_timeout(now);
        assert_eq!(reader.poll_unwanted(), Some(node("old")));
    }

    #[test]
    fn nobody_is_fed_by_a_node_without_a_store_that_has_caught_up() {
        let member = Swim::new(node("m"), "m".to_owned(), 1, true, SwimTiming::default(), 1);
        let mut nodes = Nodes::new();
        nodes.insert(node("m"), Box::new(member));
        nodes.insert(node("r"), Box::new(reader("r")));
        nodes.insert(node("s"), Box::new(reader("s")));
        connect(&mut nodes, Time::ZERO, "m", "r");
        let now = talk(&mut nodes, Time::ZERO);
        assert_eq!(source(&mut nodes, "r"), None);
        assert!(get(&mut nodes, "r").has_joined(), "there is a cluster");
        get(&mut nodes, "m").set_current(true);
        let now = talk(&mut nodes, now);
        assert_eq!(source(&mut nodes, "r"), Some(node("m")));

        connect(&mut nodes, now, "r", "s");
        let now = talk(&mut nodes, now);
        assert_eq!(source(&mut nodes, "s"), None);
        get(&mut nodes, "r").set_current(true);
        talk(&mut nodes, now);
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
        let now = talk(&mut nodes, Time::ZERO);
        get(&mut nodes, "r").set_current(true);
        connect(&mut nodes, now, "r", "s");
        let now = talk(&mut nodes, now);
        // `n` receives the list of read replicas on connecting, whereas `m` learned of each change.
        connect(&mut nodes, now, "m", "n");
        let now = talk(&mut nodes, now);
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
        let now = talk(&mut nodes, now);
        assert_eq!(listed(&mut nodes, "n"), ["r at r of m"]);
        disconnect(&mut nodes, now, "m", "r");
        talk(&mut nodes, now);
        for at in ["m", "n"] {
            assert_eq!(listed(&mut nodes, at), [""; 0], "{at}");
        }
    }

    #[test]
    fn a_reader_changes_to_a_source_of_its_region() {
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
        let now = talk(&mut nodes, Time::ZERO);
        assert_eq!(
            source(&mut nodes, "r"),
            Some(node("east")),
            "better than none"
        );
        // The replica keeps looking, and disconnects from candidates that are no closer.
        let mut now = now + LOOK_NEAR;
        for (name, expected) in [("far", "east"), ("west", "west")] {
            connect(&mut nodes, now, name, "r");
            now = talk(&mut nodes, now + LOOK_NEAR);
            assert_eq!(source(&mut nodes, "r"), Some(node(expected)));
        }
        let unwanted = std::iter::from_fn(|| get(&mut nodes, "r").poll_unwanted());
        let unwanted: BTreeSet<NodeId> = unwanted.collect();
        assert_eq!(unwanted, [node("east"), node("far")].into());
    }
}
