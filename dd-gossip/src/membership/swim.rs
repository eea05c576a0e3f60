//! SWIM-based membership, in which the nodes themselves detect which members are up, suspect or
//! down.
//!
//! The `foca` crate probes nodes and declares them down, using the intervals in [`SwimTiming`]. It
//! implements Das, Gupta and Motivala, *SWIM: Scalable Weakly-consistent Infection-style Process
//! Group Membership Protocol* (2002), including suspicion, and tolerates packet loss.
//!
//! `Swim::find_states` derives the member states from foca's view and the [roster](super::roster),
//! which lists the nodes that belong to the cluster. The `roster_sync` module keeps the nodes'
//! rosters in sync.

mod bootstrap;
mod down_members;
mod regions;
mod roster_sync;
mod surplus;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use crdt_core::codec::{DecodeError, Writer};
use crdt_core::holds;
use foca::{
    AccumulatingRuntime, Codec, Foca, NoCustomBroadcast, OwnedNotification, PostcardCodec, Timer,
};

use self::down_members::Silence;
use self::roster_sync::{HASHES, SUMMARY, WHOLE};
use self::surplus::Surplus;
use super::member::{Member, MemberState};
use super::reader_slots::{Answer, FedReader, LOOKS, READERS, Seats};
use super::region_message::REGION;
use super::roster::{self, Entry, Gone, Roster, Told};
use super::swim_id::SwimId;
use super::swim_rng::SwimRng;
use super::swim_timing::SwimTiming;
use super::{Membership, Message};
use crate::rng::{Rng, mix};
use crate::{FrameError, NodeId, Region, Time};

const PACKET: u8 = 0;
/// Message type: roster entries from a node that has joined the cluster.
const ROSTER: u8 = 1;
/// Message type: roster entries from a node that has not joined yet.
const NEWCOMER: u8 = 2;

/// If our generation is superseded twice within this time, another process probably has our name.
const SUSPICIOUS: Duration = Duration::from_secs(60);

/// A membership service based on the SWIM protocol.
///
/// A node has joined once it bootstraps a cluster, or receives the member list from a node that has
/// joined. Nodes that are still looking for a cluster do not form one just by meeting each other.
/// The transport is responsible for making first contact (see
/// [`Transport::seed`](crate::Transport::seed)).
pub struct Swim {
    own: NodeId,
    timing: SwimTiming,
    roster: Roster,
    foca: Foca<SwimId, PostcardCodec, SwimRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<SwimId>,
    timers: BTreeMap<(Time, u64), Timer<SwimId>>,
    next_timer: u64,
    connected: BTreeSet<NodeId>,
    /// When each connected node connected.
    connected_since: BTreeMap<NodeId, Time>,
    /// The connected nodes that sync rosters by hash. Those in `released` run the first release,
    /// and must be sent every entry.
    comparing: BTreeSet<NodeId>,
    released: BTreeSet<NodeId>,
    /// The nodes from which we have requested roster differences and are still awaiting `WHOLE`.
    asked: BTreeSet<NodeId>,
    compares_at: Option<Time>,
    /// Rate limit for comparisons with newly connected nodes: the interval's start, and the count
    /// so far.
    met: (Time, usize),
    rng: Rng,
    /// For each connected node, the roster entries that we still have to send it.
    to_tell: BTreeMap<NodeId, BTreeSet<NodeId>>,
    messages: VecDeque<Message>,
    /// The members that are down.
    silent: BTreeMap<NodeId, Silence>,
    /// When we last raised our generation because a peer's roster had superseded it.
    renewed: Option<Time>,
    /// A scheduled generation increase: when it is due, and the generation to exceed.
    outlived: Option<(Time, u64)>,
    /// When to announce ourselves to members that are connected but marked down. foca stops doing
    /// this once it has no live members.
    calls: Option<Time>,
    joined: bool,
    left: bool,
    states: Vec<(NodeId, u64, MemberState)>,
    /// The roster's change count and foca's state hash when `states` was last computed.
    marked: Option<(u64, u64)>,
    version: u64,
    /// The configured cluster size.
    nodes: Option<usize>,
    surplus: Surplus,
    /// For each disconnected node, the member set at the time that we lost the connection.
    before: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When the set of live members last changed. `None` until we have been given the current time.
    met_since: Option<Time>,
    /// Whether this node bootstrapped the cluster.
    begun: bool,
    only_joins: bool,
    /// The regions of this node and of the nodes that have announced one.
    regions: BTreeMap<NodeId, Region>,
    /// The connected nodes whose first reliable message, which reveals their region, is still
    /// pending.
    untold: BTreeSet<NodeId>,
    /// The read replicas that this node serves or knows about.
    seats: Seats,
    /// Whether this node runs a store that has caught up.
    is_current: bool,
}

impl Swim {
    /// Creates the membership service for the node `own`, with no known peers.
    ///
    /// `generation` should be greater than in any earlier run of this node, for example the wall
    /// clock time. If it is not, the node raises it when its peers report a higher one. If `founds`
    /// is `true`, the node bootstraps a new cluster.
    pub fn new(
        own: NodeId,
        address: String,
        generation: u64,
        founds: bool,
        timing: SwimTiming,
        seed: u64,
    ) -> Self {
        let id = SwimId {
            node: own.clone(),
            generation,
        };
        let rng = Rng::new(!seed);
        let mut roster = Roster::default();
        let entry = Entry {
            generation,
            gone: None,
            address,
        };
        roster.join(Time::ZERO, &own, entry);
        let mut swim = Self {
            foca: Foca::new(id, timing.foca(), SwimRng(Rng::new(seed)), PostcardCodec),
            own,
            timing,
            roster,
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            connected: BTreeSet::new(),
            comparing: BTreeSet::new(),
            released: BTreeSet::new(),
            asked: BTreeSet::new(),
            compares_at: None,
            met: (Time::ZERO, 0),
            rng,
            to_tell: BTreeMap::new(),
            messages: VecDeque::new(),
            silent: BTreeMap::new(),
            renewed: None,
            outlived: None,
            calls: None,
            joined: founds,
            left: false,
            states: Vec::new(),
            marked: None,
            version: 0,
            nodes: None,
            surplus: Surplus::default(),
            before: BTreeMap::new(),
            connected_since: BTreeMap::new(),
            met_since: None,
            begun: founds,
            only_joins: false,
            regions: BTreeMap::new(),
            untold: BTreeSet::new(),
            seats: Seats::default(),
            is_current: false,
        };
        swim.refresh_states(Time::ZERO);
        swim.met_since = None;
        swim
    }

    /// Marks this node as joined, and notifies all connected nodes.
    fn set_joined(&mut self) {
        if std::mem::replace(&mut self.joined, true) {
            return;
        }
        self.version += 1;
        self.tell_joined();
    }

    /// Processes foca's pending packets, timers and notifications. Call this after every input to
    /// foca.
    fn drain(&mut self, now: Time) {
        while let Some((to, packet)) = self.runtime.to_send() {
            if !self.connected.contains(&to.node) {
                continue; // Treat it as packet loss.
            }
            let mut bytes = Vec::with_capacity(1 + packet.len());
            bytes.push(PACKET);
            bytes.extend_from_slice(&packet);
            self.messages.push_back(Message {
                to: to.node,
                bytes: bytes.into(),
                lossy: true,
            });
        }
        while let Some((after, timer)) = self.runtime.to_schedule() {
            self.next_timer += 1;
            self.timers.insert((now + after, self.next_timer), timer);
        }
        let mut reborn = false;
        while let Some(notification) = self.runtime.to_notify() {
            reborn |= matches!(notification, OwnedNotification::Rejoin(_));
        }
        if reborn && !self.left {
            self.live_anew(now);
        }
        self.refresh_states(now);
        // Otherwise, two nodes that have declared each other down would never talk again.
        let lonely =
            holds!("isolated-node-announces-itself") && !self.left && self.foca.num_members() == 0;
        let called = lonely && self.connected_and_down().next().is_some();
        self.calls = called.then(|| self.calls.unwrap_or(now + self.timing.suspect));
    }

    /// Returns the members that are marked down but still connected, which happens when packets are
    /// lost and the connection survives.
    fn connected_and_down(&self) -> impl Iterator<Item = SwimId> + '_ {
        let is = |(node, _, state): &&(NodeId, u64, MemberState)| {
            *state == MemberState::Down && self.connected.contains(node)
        };
        let down = self.states.iter().filter(is);
        down.map(|(node, generation, _)| SwimId {
            node: node.clone(),
            generation: *generation,
        })
    }

    /// Announces this node to connected members that are marked down, if the timer is due. A member
    /// comes back up when it responds or learns that it was declared down.
    fn call_if_due(&mut self, now: Time) {
        if self.calls.take_if(|due| *due <= now).is_none() {
            return;
        }
        let down: Vec<SwimId> = self.connected_and_down().collect();
        for id in down {
            debug(self.foca.announce(id, &mut self.runtime));
        }
    }

    /// Updates our own roster entry to the current generation.
    fn live_anew(&mut self, now: Time) {
        let address = self.roster.get(&self.own).map(|own| own.address.clone());
        let entry = Entry {
            generation: self.foca.identity().generation,
            gone: None,
            address: address.unwrap_or_default(),
        };
        let own = self.own.clone();
        self.learn(now, &own, entry, None);
    }

    /// Merges `entry` into the roster and gossips it if it is new. Returns whether it was new.
    fn learn(&mut self, now: Time, node: &NodeId, entry: Entry, from: Option<&NodeId>) -> bool {
        let given_up = entry.gone == Some(Gone::GivenUp);
        let was_member = self.roster.get(node).is_some_and(|old| old.gone.is_none());
        let is_removal = was_member && entry.gone.is_some_and(|gone| gone != Gone::Left);
        let new = self.roster.join(now, node, entry);
        if new {
            if is_removal {
                let reported_by = from.unwrap_or(&self.own);
                tracing::warn!(node = %self.own, member = %node, %reported_by, "member removed from the cluster");
            }
            // The member's state stays `Removed`, but its `may_return` flag has changed.
            self.version += u64::from(given_up);
            self.spread(node, from);
        }
        new
    }

    /// Passes the roster's view of another node to foca.
    fn suggest(&mut self, node: &NodeId, generation: u64, state: foca::State) {
        let node = node.clone();
        let id = SwimId { node, generation };
        let update = foca::Member::new(id, 0, state);
        let updates = [update].into_iter();
        debug(self.foca.apply_many(updates, false, &mut self.runtime));
    }

    /// Recomputes the member states, and records when members went down.
    fn refresh_states(&mut self, now: Time) {
        let mark = (self.roster.changes(), self.mark());
        if self.marked.replace(mark) == Some(mark) {
            return;
        }
        let states = self.find_states();
        if states == self.states {
            return;
        }
        self.version += 1;
        let down = |(node, _, state): &(NodeId, u64, MemberState)| {
            (*state == MemberState::Down).then(|| node.clone())
        };
        let down: BTreeSet<NodeId> = states.iter().filter_map(down).collect();
        self.silent.retain(|node, _| down.contains(node));
        for node in down {
            let (since, logged) = (now, now);
            self.silent.entry(node).or_insert(Silence { since, logged });
        }
        self.before
            .retain(|node, _| self.roster.get(node).is_some());
        // Keep the regions of connected nodes, because a region arrives before the node's roster
        // entry.
        self.regions
            .retain(|node, _| self.roster.get(node).is_some() || self.connected.contains(node));
        let alive = |states: &[(NodeId, u64, MemberState)]| -> Vec<(NodeId, u64)> {
            let alive = states.iter().filter(|(.., state)| state.is_alive());
            alive.map(|(node, life, _)| (node.clone(), *life)).collect()
        };
        if alive(&states) != alive(&self.states) {
            self.met_since = Some(now);
        }
        self.states = states;
        self.note_surplus(now);
    }

    /// Returns a hash of foca's member states. This is a cheap check for changes: it runs for every
    /// packet, and most packets change nothing.
    fn mark(&self) -> u64 {
        let members = self.foca.iter_membership_state().zip(0_u64..);
        members.fold(0, |mark, (member, place)| {
            let state = match member.state() {
                foca::State::Alive => 0,
                foca::State::Suspect => 1,
                foca::State::Down => 2,
            };
            mark.wrapping_add(mix(mix(place << 2 | state) ^ member.id().generation))
        })
    }

    fn find_states(&self) -> Vec<(NodeId, u64, MemberState)> {
        let known = self.foca.iter_membership_state();
        let known: BTreeMap<&NodeId, &foca::Member<SwimId>> =
            known.map(|member| (&member.id().node, member)).collect();
        let state = |(node, entry): (&NodeId, &Entry)| {
            let seen = known.get(node);
            // Ignore foca's state if it refers to an older generation than the roster's entry.
            let seen = seen.filter(|member| member.id().generation >= entry.generation);
            let state = match (entry.gone, seen.map(|member| member.state())) {
                (Some(Gone::Left), _) => MemberState::Left,
                (Some(Gone::Removed | Gone::GivenUp), _) => MemberState::Removed,
                (None, _) if *node == self.own => MemberState::Up,
                (None, Some(foca::State::Alive)) => MemberState::Up,
                (None, Some(foca::State::Suspect)) => MemberState::Suspect,
                // A member that is down must stay a member. Otherwise, each side of a partition
                // would have a majority of the nodes that it can see.
                (None, Some(foca::State::Down) | None)
                    if !holds!("down-member-stays-in-roster") =>
                {
                    MemberState::Removed
                }
                (None, Some(foca::State::Down) | None) => MemberState::Down,
            };
            (node.clone(), entry.generation, state)
        };
        self.roster.iter().map(state).collect()
    }

    fn handle_packet(&mut self, from: &NodeId, packet: &[u8]) -> Result<(), FrameError> {
        let header = PostcardCodec.decode_header(packet);
        let header: foca::Header<SwimId> =
            header.map_err(|_| DecodeError::Invalid("membership packet"))?;
        if header.src.node != *from {
            return Err(FrameError::Untrue(
                "membership packet names another node as its sender",
            ));
        }
        // Other errors are harmless, such as packets for an old generation or a finished probe.
        match self.foca.handle_data(packet, &mut self.runtime) {
            Err(foca::Error::Decode(_) | foca::Error::MalformedPacket) => {
                Err(DecodeError::Invalid("membership packet").into())
            }
            Err(foca::Error::IndirectForOurselves) => Err(FrameError::Untrue(
                "indirect membership packet names this node as both relay and endpoint",
            )),
            other => {
                debug(other);
                Ok(())
            }
        }
    }

    /// Merges roster entries from `from`. `joined` is whether the sender has joined the cluster.
    fn handle_roster(
        &mut self,
        now: Time,
        from: &NodeId,
        bytes: &[u8],
        joined: bool,
    ) -> Result<(), FrameError> {
        let told = roster::decode(bytes)?;
        self.note_release(from);
        if !self.roster.has_room(&told) {
            return Err(FrameError::Limit("members"));
        }
        for Told {
            node,
            entry,
            answers,
        } in told
        {
            if node == self.own {
                self.hear_of_self(now, entry);
                continue;
            }
            let (generation, gone) = (entry.generation, entry.gone.is_some());
            if self.learn(now, &node, entry, Some(from)) {
                let alive = !gone && (answers || self.connected.contains(&node));
                let state = match alive {
                    true => foca::State::Alive,
                    false => foca::State::Down,
                };
                self.suggest(&node, generation, state);
            }
        }
        if joined && self.joins_by_entries(from) {
            self.set_joined();
        }
        Ok(())
    }

    /// Handles a peer's roster entry for this node. If it has a higher generation, or says that we
    /// are gone, schedules a generation increase.
    fn hear_of_self(&mut self, now: Time, entry: Entry) {
        let own = self.generation();
        let outlived = entry.generation > own || (entry.generation == own && entry.gone.is_some());
        // Without a new generation, a running node that was removed could never rejoin.
        if self.left || !outlived || !holds!("removed-node-rejoins-as-new-generation") {
            return;
        }
        let due = self.renewed.map_or(now, |last| last + self.timing.probe);
        let known = self.outlived.map_or(0, |(_, known)| known);
        self.outlived = Some((due.max(now), entry.generation.max(known)));
        self.renew_if_due(now);
    }

    /// Raises our generation if an increase is due. Increases are rate limited, because two
    /// processes with the same name would outbid each other endlessly.
    fn renew_if_due(&mut self, now: Time) {
        let due = self.outlived.take_if(|(due, _)| *due <= now);
        let Some((_, generation)) = due.filter(|(_, known)| *known >= self.generation()) else {
            return;
        };
        let is_again = |last: Time| now.since(last) < SUSPICIOUS;
        if self.renewed.is_some_and(is_again) {
            let node = &self.own;
            tracing::warn!(%node, "peers again reported a newer incarnation of this node; check whether another \
                 process is running under its name");
        }
        self.renewed = Some(now);
        let id = SwimId {
            node: self.own.clone(),
            generation: generation.saturating_add(1),
        };
        debug(self.foca.change_identity(id, &mut self.runtime));
        self.live_anew(now);
    }

    /// Reports changes in the set of downstream read replicas to all connected nodes.
    fn tell_readers(&mut self) {
        let Some(news) = self.seats.news(&self.own) else {
            return;
        };
        self.version += 1;
        for node in self.connected.clone() {
            self.tell_of_readers(&node, news.iter().cloned());
        }
    }

    fn tell_of_readers(&mut self, to: &NodeId, messages: impl Iterator<Item = Bytes>) {
        self.messages.extend(messages.map(|bytes| Message {
            to: to.clone(),
            bytes,
            lossy: false,
        }));
    }

    /// Handles a read replica's request to use this node as its source. The replica is not a
    /// member, so it is excluded from all other membership traffic.
    fn answer_reader(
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
        self.connected_since.remove(reader);
        self.forget_comparison(reader);
        self.to_tell.remove(reader);
        let may_feed = self.joined && !self.left && self.is_current;
        let takes = may_feed && self.seats.ask(now, reader, address)?;
        let alive = self.states.iter().filter(|(.., state)| state.is_alive());
        let address = |node: &NodeId| self.roster.get(node).map(|entry| entry.address.clone());
        let alive = alive.filter_map(|(node, ..)| Some((node.clone(), address(node)?)));
        let members: Vec<(NodeId, String)> = alive.collect();
        let own = members.iter().find(|(node, _)| *node == self.own).cloned();
        let others = self.seats.others(reader, &members);
        let answer = Answer {
            takes,
            heard: Duration::ZERO,
            others: own.into_iter().chain(others).collect(),
        };
        self.messages.push_back(Message {
            to: reader.clone(),
            bytes: answer.encode().into(),
            lossy: true,
        });
        Ok(())
    }

    fn generation(&self) -> u64 {
        self.foca.identity().generation
    }

    fn tell(&mut self, peer: &NodeId) {
        let Some(due) = self.to_tell.remove(peer) else {
            return;
        };
        // Include members that are down. Otherwise, a new node would compute majorities without
        // them.
        let told: Vec<Told> = self
            .states
            .iter()
            .filter(|(node, ..)| due.contains(node))
            .filter(|(.., state)| {
                *state != MemberState::Down || holds!("joiner-learns-down-members")
            })
            .filter_map(|(node, _, state)| {
                Some(Told {
                    node: node.clone(),
                    entry: self.roster.get(node)?.clone(),
                    answers: state.is_alive(),
                })
            })
            .collect();
        for part in roster::messages(&told) {
            let mut w = Writer::new();
            w.byte(if self.joined { ROSTER } else { NEWCOMER });
            roster::encode(part, &mut w);
            self.messages.push_back(Message {
                to: peer.clone(),
                bytes: Bytes::from(w.finish()),
                lossy: false,
            });
        }
    }
}

impl Membership for Swim {
    fn members(&self) -> Vec<Member> {
        let member = |(node, generation, state): &(NodeId, u64, MemberState)| {
            let entry = self.roster.get(node)?;
            let member = Member::new(node.clone(), entry.address.clone(), *generation, *state);
            let may_return = entry.gone == Some(Gone::Removed);
            let region = self.regions.get(node).cloned();
            Some(Member {
                may_return,
                region,
                ..member
            })
        };
        self.states.iter().filter_map(member).collect()
    }

    fn readers(&self) -> Vec<FedReader> {
        self.seats.list()
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn handle_connected(&mut self, now: Time, node: &NodeId) {
        self.connected.insert(node.clone());
        self.connected_since.insert(node.clone(), now);
        self.before.remove(node);
        self.tell_region(node);
        self.introduce(now, node);
        let entry = self.roster.get(node).filter(|entry| entry.gone.is_none());
        if let Some(generation) = entry.map(|entry| entry.generation) {
            let mut states = self.states.iter().filter(|(other, ..)| other == node);
            let is_down = states.any(|(.., state)| *state == MemberState::Down);
            self.suggest(node, generation, foca::State::Alive);
            // The node must learn that it was declared down, so that it rejoins with a new
            // generation. Announce only in that case, because the reply is a packet full of
            // members.
            if is_down {
                let node = node.clone();
                let id = SwimId { node, generation };
                debug(self.foca.announce(id, &mut self.runtime));
            }
        }
        let readers: Vec<Bytes> = self.seats.all().collect();
        self.tell_of_readers(node, readers.into_iter());
        self.drain(now);
    }

    fn handle_disconnected(&mut self, _now: Time, node: &NodeId) {
        self.connected.remove(node);
        self.connected_since.remove(node);
        self.untold.remove(node);
        self.forget_comparison(node);
        // Track only roster nodes. Read replicas come and go under arbitrary names.
        if self.roster.get(node).is_some() {
            let members = self.states.iter().filter(|(.., state)| state.is_member());
            let members = members.map(|(node, ..)| node.clone()).collect();
            self.before.insert(node.clone(), members);
        }
        self.to_tell.remove(node);
        self.seats.leave(node);
        self.messages.retain(|message| message.to != *node);
        self.tell_readers();
    }

    fn handle_message(
        &mut self,
        now: Time,
        from: &NodeId,
        message: &[u8],
    ) -> Result<(), FrameError> {
        if self.left {
            return Ok(());
        }
        self.note_told(from, message);
        let result = match message.split_first() {
            Some((&PACKET, packet)) => self.handle_packet(from, packet),
            Some((&ROSTER, told)) => self.handle_roster(now, from, told, true),
            // Don't join through a newcomer, or two newcomers would each mistake the other for the
            // cluster.
            Some((&NEWCOMER, told)) => {
                self.handle_roster(now, from, told, !holds!("newcomers-do-not-join-each-other"))
            }
            Some((&LOOKS, address)) => self.answer_reader(now, from, address),
            Some((&SUMMARY, summary)) => self.handle_summary(now, from, summary),
            Some((&HASHES, hashes)) => self.handle_hashes(now, from, hashes),
            Some((&WHOLE, whole)) => self.handle_whole(from, whole),
            Some((&REGION, name)) => self.handle_region(from, name),
            Some((&READERS, said)) => self.seats.hear(from, said),
            Some(_) => Ok(()), // A message type from a newer version.
            None => Err(DecodeError::Invalid("membership message").into()),
        };
        self.tell_readers();
        self.drain(now);
        result
    }

    fn handle_timeout(&mut self, now: Time) {
        self.met_since.get_or_insert(now);
        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let timer = entry.remove();
            debug(self.foca.handle_timer(timer, &mut self.runtime));
            self.drain(now);
        }
        self.renew_if_due(now);
        self.compare_if_due(now);
        self.call_if_due(now);
        self.drain(now);
        for (at, node) in self.replaced() {
            if at <= now {
                tracing::warn!(node = %self.own, member = %node, "removing a member that is down and has been replaced");
                self.remove(now, &node);
            }
        }
        self.log_silent(now);
        if self.begins_at().is_some_and(|at| at <= now) {
            self.begun = true;
            self.set_joined();
        }
        if now.since(Time::ZERO) >= self.timing.remove_after {
            let then = now.before(self.timing.remove_after);
            self.give_up(then, now);
            if self.roster.forget_gone(then) {
                self.refresh_states(now);
            }
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        let timer = self.timers.keys().next().map(|(at, _)| *at);
        let replaced = self.replaced().into_iter().map(|(at, _)| at).min();
        let logged = self.silent.values().map(|silence| silence.logged).min();
        let logged = logged.map(|logged| logged + self.timing.remove_after);
        let gone = self.roster.oldest_gone();
        let gone = gone.map(|since| since + self.timing.remove_after);
        let outlived = self.outlived.map(|(due, _)| due);
        let dues = [
            timer,
            replaced,
            logged,
            gone,
            outlived,
            self.calls,
            self.compares_at,
            self.begins_at(),
        ];
        dues.into_iter().flatten().min()
    }

    fn poll_message(&mut self) -> Option<Message> {
        while self.messages.is_empty() {
            let peer = self.to_tell.keys().next().cloned()?;
            self.tell(&peer);
        }
        self.messages.pop_front()
    }

    fn has_joined(&self) -> bool {
        self.joined
    }

    fn set_current(&mut self, is_current: bool) {
        self.is_current = is_current;
    }

    fn found(&mut self) {
        self.begun |= !self.joined;
        self.set_joined();
    }

    fn has_begun(&self) -> bool {
        self.begun
    }

    fn leave(&mut self, now: Time) {
        if std::mem::replace(&mut self.left, true) {
            return;
        }
        let (own, entry) = (self.own.clone(), self.roster.get(&self.own).cloned());
        if let Some(entry) = entry {
            let gone = Some(Gone::Left);
            self.learn(now, &own, Entry { gone, ..entry }, None);
        }
        self.timers.clear();
        self.outlived = None;
        self.calls = None;
        self.compares_at = None;
        self.refresh_states(now);
    }

    fn remove(&mut self, now: Time, node: &NodeId) -> bool {
        let entry = self.roster.get(node).filter(|entry| entry.gone.is_none());
        let Some(entry) = entry.filter(|_| *node != self.own).cloned() else {
            return false;
        };
        let (generation, gone) = (entry.generation, Some(Gone::Removed));
        self.learn(now, node, Entry { gone, ..entry }, None);
        self.suggest(node, generation, foca::State::Down);
        self.drain(now);
        true
    }
}

impl fmt::Debug for Swim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Swim")
            .field("own", &self.own)
            .field("states", &self.states)
            .finish_non_exhaustive()
    }
}

/// Logs a foca error. None of these errors leaves foca in an inconsistent state.
fn debug(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "membership");
    }
}
