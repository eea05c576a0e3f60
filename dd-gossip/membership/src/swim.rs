//! SWIM-based membership, in which the nodes themselves detect which members are up, suspect or
//! down.
//!
//! The `foca` crate probes nodes and declares them down, using the intervals in [`SwimTiming`]. It
//! implements Das, Gupta and Motivala, *SWIM: Scalable Weakly-consistent Infection-style Process
//! Group Membership Protocol* (2002), including suspicion, and tolerates packet loss.
//!
//! `Swim::compute_states` derives the member states from foca's view and the
//! [roster](crate::roster), which lists the nodes that belong to the cluster. The `roster_sync`
//! module keeps the nodes' rosters in sync.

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
use dd_gossip_types::rng::{Rng, mix};
use dd_gossip_types::{FrameError, NodeId, Region, Time};
use foca::{
    AccumulatingRuntime, Codec, Foca, NoCustomBroadcast, OwnedNotification, PostcardCodec, Timer,
};

use self::down_members::Downtime;
use self::roster_sync::{COMPLETE, HASHES, SUMMARY};
use self::surplus::Surplus;
use crate::member::{Member, MemberState};
use crate::reader_slots::{FedReader, READERS, ReaderSlots, SOURCE_REQUEST, SourceResponse};
use crate::region_message::REGION;
use crate::roster::{self, Departure, Entry, Roster, RosterUpdate};
use crate::swim_id::SwimId;
use crate::swim_rng::SwimRng;
use crate::swim_timing::SwimTiming;
use crate::{Membership, Message};

/// The log target. It differs from the module path so that existing log filters keep working.
const LOG_TARGET: &str = "dd_gossip::membership::swim";

const PACKET: u8 = 0;
/// Message type: roster entries from a node that has joined the cluster.
const ROSTER: u8 = 1;
/// Message type: roster entries from a node that has not joined yet.
const NEWCOMER: u8 = 2;

/// If our generation (incarnation number) is superseded twice within this time, another process
/// probably has our name.
const NAME_CONFLICT_WINDOW: Duration = Duration::from_secs(60);

/// A membership service based on the SWIM protocol.
///
/// A node has joined once it bootstraps a cluster, or receives the member list from a node that has
/// joined. Nodes that are still looking for a cluster do not form one just by meeting each other.
/// The transport is responsible for making first contact (see
/// `Transport::seed`).
pub struct Swim {
    local: NodeId,
    timing: SwimTiming,
    roster: Roster,
    foca: Foca<SwimId, PostcardCodec, SwimRng, NoCustomBroadcast>,
    runtime: AccumulatingRuntime<SwimId>,
    timers: BTreeMap<(Time, u64), Timer<SwimId>>,
    next_timer: u64,
    connected: BTreeSet<NodeId>,
    /// When each connected node connected.
    connected_since: BTreeMap<NodeId, Time>,
    /// The connected nodes that sync rosters (membership tables) by comparing hashes. Those in
    /// `legacy_peers` run the first release, and must be sent every entry.
    hash_peers: BTreeSet<NodeId>,
    legacy_peers: BTreeSet<NodeId>,
    /// The nodes that we have asked for the membership entries we lack, and that have not sent
    /// `COMPLETE` yet.
    pending_comparisons: BTreeSet<NodeId>,
    next_comparison: Option<Time>,
    /// Rate limiter for comparing membership tables with newly connected nodes: the start of the
    /// current interval, and the number of comparisons in it.
    recent_comparisons: (Time, usize),
    rng: Rng,
    /// For each connected node, the roster entries that we still have to send it.
    unsent_entries: BTreeMap<NodeId, BTreeSet<NodeId>>,
    messages: VecDeque<Message>,
    /// The members that are down.
    down_members: BTreeMap<NodeId, Downtime>,
    /// When we last raised our generation (incarnation number) because a peer's membership table
    /// had superseded it.
    generation_raised_at: Option<Time>,
    /// A scheduled generation increase: when it is due, and the generation to exceed.
    pending_raise: Option<(Time, u64)>,
    /// When to next announce ourselves to members that are connected but marked down. We do this
    /// ourselves because foca stops announcing once it has no live members.
    next_announcement: Option<Time>,
    joined: bool,
    left: bool,
    states: Vec<(NodeId, u64, MemberState)>,
    /// The roster's change count and foca's state hash when `states` was last computed.
    states_hash: Option<(u64, u64)>,
    version: u64,
    /// The configured cluster size.
    nodes: Option<usize>,
    surplus: Surplus,
    /// For each disconnected node, the member set at the time that we lost the connection.
    members_at_disconnect: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When the set of live members last changed. `None` until we have been given the current time.
    stable_since: Option<Time>,
    /// Whether this node bootstrapped the cluster.
    bootstrapped: bool,
    only_joins: bool,
    /// The regions of this node and of the nodes that have announced one.
    regions: BTreeMap<NodeId, Region>,
    /// The connected nodes whose first reliable message, which reveals their region, is still
    /// pending.
    region_pending: BTreeSet<NodeId>,
    /// The read replicas that this node serves or knows about.
    slots: ReaderSlots,
    /// Whether this node runs a store that has caught up.
    is_current: bool,
}

impl Swim {
    /// Creates the membership service for the node `local`, with no known peers.
    ///
    /// `generation` should be greater than in any earlier run of this node, for example the wall
    /// clock time. If it is not, the node raises it when its peers report a higher one. If
    /// `bootstraps` is `true`, the node bootstraps a new cluster.
    pub fn new(
        local: NodeId,
        address: String,
        generation: u64,
        bootstraps: bool,
        timing: SwimTiming,
        seed: u64,
    ) -> Self {
        let id = SwimId {
            node: local.clone(),
            generation,
        };
        let rng = Rng::new(!seed);
        let mut roster = Roster::default();
        let entry = Entry {
            generation,
            gone: None,
            address,
        };
        roster.join(Time::ZERO, &local, entry);
        let mut swim = Self {
            foca: Foca::new(id, timing.foca(), SwimRng(Rng::new(seed)), PostcardCodec),
            local,
            timing,
            roster,
            runtime: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            next_timer: 0,
            connected: BTreeSet::new(),
            hash_peers: BTreeSet::new(),
            legacy_peers: BTreeSet::new(),
            pending_comparisons: BTreeSet::new(),
            next_comparison: None,
            recent_comparisons: (Time::ZERO, 0),
            rng,
            unsent_entries: BTreeMap::new(),
            messages: VecDeque::new(),
            down_members: BTreeMap::new(),
            generation_raised_at: None,
            pending_raise: None,
            next_announcement: None,
            joined: bootstraps,
            left: false,
            states: Vec::new(),
            states_hash: None,
            version: 0,
            nodes: None,
            surplus: Surplus::default(),
            members_at_disconnect: BTreeMap::new(),
            connected_since: BTreeMap::new(),
            stable_since: None,
            bootstrapped: bootstraps,
            only_joins: false,
            regions: BTreeMap::new(),
            region_pending: BTreeSet::new(),
            slots: ReaderSlots::default(),
            is_current: false,
        };
        swim.refresh_states(Time::ZERO);
        swim.stable_since = None;
        swim
    }

    /// Marks this node as joined, and notifies all connected nodes.
    fn set_joined(&mut self) {
        if std::mem::replace(&mut self.joined, true) {
            return;
        }
        self.version += 1;
        self.announce_joined();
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
        let mut rejoined = false;
        while let Some(notification) = self.runtime.to_notify() {
            rejoined |= matches!(notification, OwnedNotification::Rejoin(_));
        }
        if rejoined && !self.left {
            self.update_local_entry(now);
        }
        self.refresh_states(now);
        // A node without live peers announces itself. Otherwise, two nodes that have declared each
        // other down would never talk again.
        let is_isolated =
            holds!("isolated-node-announces-itself") && !self.left && self.foca.num_members() == 0;
        let should_announce = is_isolated && self.connected_and_down().next().is_some();
        self.next_announcement =
            should_announce.then(|| self.next_announcement.unwrap_or(now + self.timing.suspect));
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
    fn announce_if_due(&mut self, now: Time) {
        if self.next_announcement.take_if(|due| *due <= now).is_none() {
            return;
        }
        let down: Vec<SwimId> = self.connected_and_down().collect();
        for id in down {
            log_foca_error(self.foca.announce(id, &mut self.runtime));
        }
    }

    /// Updates our own roster entry to the current generation.
    fn update_local_entry(&mut self, now: Time) {
        let address = self
            .roster
            .get(&self.local)
            .map(|local| local.address.clone());
        let entry = Entry {
            generation: self.foca.identity().generation,
            gone: None,
            address: address.unwrap_or_default(),
        };
        let local = self.local.clone();
        self.merge_entry(now, &local, entry, None);
    }

    /// Merges `entry` into the roster and gossips it if it is new. Returns whether it was new.
    fn merge_entry(
        &mut self,
        now: Time,
        node: &NodeId,
        entry: Entry,
        from: Option<&NodeId>,
    ) -> bool {
        let abandoned = entry.gone == Some(Departure::Abandoned);
        let was_member = self.roster.get(node).is_some_and(|old| old.gone.is_none());
        let is_removal = was_member && entry.gone.is_some_and(|gone| gone != Departure::Left);
        let new = self.roster.join(now, node, entry);
        if new {
            if is_removal {
                let reported_by = from.unwrap_or(&self.local);
                tracing::warn!(target: LOG_TARGET, node = %self.local, member = %node, %reported_by, "member removed from the cluster");
            }
            // The member's state stays `Removed`, but its `may_return` flag has changed, so the
            // member list needs a new version.
            self.version += u64::from(abandoned);
            self.gossip_entry(node, from);
        }
        new
    }

    /// Announces this node's `departure`, and stops taking part in the protocol.
    fn depart(&mut self, now: Time, departure: Departure) {
        if std::mem::replace(&mut self.left, true) {
            return;
        }
        let (local, entry) = (self.local.clone(), self.roster.get(&self.local).cloned());
        if let Some(entry) = entry {
            let gone = Some(departure);
            self.merge_entry(now, &local, Entry { gone, ..entry }, None);
        }
        self.timers.clear();
        self.pending_raise = None;
        self.next_announcement = None;
        self.next_comparison = None;
        self.refresh_states(now);
    }

    /// Passes the roster's view of another node to foca.
    fn update_foca(&mut self, node: &NodeId, generation: u64, state: foca::State) {
        let node = node.clone();
        let id = SwimId { node, generation };
        let update = foca::Member::new(id, 0, state);
        let updates = [update].into_iter();
        log_foca_error(self.foca.apply_many(updates, false, &mut self.runtime));
    }

    /// Recomputes the member states, and records when members went down.
    fn refresh_states(&mut self, now: Time) {
        let hash = (self.roster.changes(), self.foca_hash());
        if self.states_hash.replace(hash) == Some(hash) {
            return;
        }
        let states = self.compute_states();
        if states == self.states {
            return;
        }
        self.version += 1;
        let down = |(node, _, state): &(NodeId, u64, MemberState)| {
            (*state == MemberState::Down).then(|| node.clone())
        };
        let down: BTreeSet<NodeId> = states.iter().filter_map(down).collect();
        self.down_members.retain(|node, _| down.contains(node));
        for node in down {
            let (since, logged) = (now, now);
            self.down_members
                .entry(node)
                .or_insert(Downtime { since, logged });
        }
        self.members_at_disconnect
            .retain(|node, _| self.roster.get(node).is_some());
        // Keep the regions of connected nodes, because a region arrives before the node's roster
        // entry.
        self.regions
            .retain(|node, _| self.roster.get(node).is_some() || self.connected.contains(node));
        let alive = |states: &[(NodeId, u64, MemberState)]| -> Vec<(NodeId, u64)> {
            let alive = states.iter().filter(|(.., state)| state.is_alive());
            alive
                .map(|(node, generation, _)| (node.clone(), *generation))
                .collect()
        };
        if alive(&states) != alive(&self.states) {
            self.stable_since = Some(now);
        }
        self.states = states;
        self.update_surplus(now);
    }

    /// Returns a hash of foca's member states. This is a cheap check for changes: it runs for every
    /// packet, and most packets change nothing.
    fn foca_hash(&self) -> u64 {
        let members = self.foca.iter_membership_state().zip(0_u64..);
        members.fold(0, |hash, (member, index)| {
            let state = match member.state() {
                foca::State::Alive => 0,
                foca::State::Suspect => 1,
                foca::State::Down => 2,
            };
            hash.wrapping_add(mix(mix(index << 2 | state) ^ member.id().generation))
        })
    }

    fn compute_states(&self) -> Vec<(NodeId, u64, MemberState)> {
        let known = self.foca.iter_membership_state();
        let known: BTreeMap<&NodeId, &foca::Member<SwimId>> =
            known.map(|member| (&member.id().node, member)).collect();
        let state = |(node, entry): (&NodeId, &Entry)| {
            let seen = known.get(node);
            // Ignore foca's state if it refers to an older generation than the roster's entry.
            let seen = seen.filter(|member| member.id().generation >= entry.generation);
            let state = match (entry.gone, seen.map(|member| member.state())) {
                (Some(Departure::Left), _) => MemberState::Left,
                (Some(Departure::Removed | Departure::Abandoned), _) => MemberState::Removed,
                (None, _) if *node == self.local => MemberState::Up,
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
                log_foca_error(other);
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
        let updates = roster::decode(bytes)?;
        self.detect_legacy_peer(from);
        if !self.roster.has_room(&updates) {
            return Err(FrameError::Limit("number of members"));
        }
        for RosterUpdate {
            node,
            entry,
            is_alive,
        } in updates
        {
            if node == self.local {
                self.handle_local_entry(now, entry);
                continue;
            }
            let (generation, gone) = (entry.generation, entry.gone.is_some());
            if self.merge_entry(now, &node, entry, Some(from)) {
                let alive = !gone && (is_alive || self.connected.contains(&node));
                let state = match alive {
                    true => foca::State::Alive,
                    false => foca::State::Down,
                };
                self.update_foca(&node, generation, state);
            }
        }
        if joined && self.joins_by_entries(from) {
            self.set_joined();
        }
        Ok(())
    }

    /// Handles a peer's roster entry for this node. If it has a higher generation, or says that we
    /// are gone, schedules a generation increase.
    fn handle_local_entry(&mut self, now: Time, entry: Entry) {
        let local = self.generation();
        let is_superseded =
            entry.generation > local || (entry.generation == local && entry.gone.is_some());
        // Without a new generation (incarnation number), a running node that was removed could
        // never rejoin.
        if self.left || !is_superseded || !holds!("removed-node-rejoins-as-new-generation") {
            return;
        }
        let due = self
            .generation_raised_at
            .map_or(now, |last| last + self.timing.probe);
        let known = self.pending_raise.map_or(0, |(_, known)| known);
        self.pending_raise = Some((due.max(now), entry.generation.max(known)));
        self.raise_generation_if_due(now);
    }

    /// Raises our generation if an increase is due. Increases are rate limited, because two
    /// processes with the same name would outbid each other endlessly.
    fn raise_generation_if_due(&mut self, now: Time) {
        let due = self.pending_raise.take_if(|(due, _)| *due <= now);
        let Some((_, generation)) = due.filter(|(_, known)| *known >= self.generation()) else {
            return;
        };
        let is_recent = |last: Time| now.since(last) < NAME_CONFLICT_WINDOW;
        if self.generation_raised_at.is_some_and(is_recent) {
            let node = &self.local;
            tracing::warn!(target: LOG_TARGET, %node, "peers again reported a newer incarnation of this node; check whether another \
                 process is running under its name");
        }
        self.generation_raised_at = Some(now);
        let id = SwimId {
            node: self.local.clone(),
            generation: generation.saturating_add(1),
        };
        log_foca_error(self.foca.change_identity(id, &mut self.runtime));
        self.update_local_entry(now);
    }

    /// Reports changes in the set of downstream read replicas to all connected nodes.
    fn report_readers(&mut self) {
        let Some(updates) = self.slots.take_updates(&self.local) else {
            return;
        };
        self.version += 1;
        for node in self.connected.clone() {
            self.send_reader_reports(&node, updates.iter().cloned());
        }
    }

    fn send_reader_reports(&mut self, to: &NodeId, messages: impl Iterator<Item = Bytes>) {
        self.messages.extend(messages.map(|bytes| Message {
            to: to.clone(),
            bytes,
            lossy: false,
        }));
    }

    /// Handles a read replica's request to use this node as its source. The replica is not a
    /// member, so it is excluded from all other membership traffic.
    fn handle_source_request(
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
        self.clear_comparison(reader);
        self.unsent_entries.remove(reader);
        let may_serve = self.joined && !self.left && self.is_current;
        let accepted = may_serve && self.slots.acquire(now, reader, address)?;
        let alive = self.states.iter().filter(|(.., state)| state.is_alive());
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

    fn generation(&self) -> u64 {
        self.foca.identity().generation
    }

    fn send_entries(&mut self, peer: &NodeId) {
        let Some(due) = self.unsent_entries.remove(peer) else {
            return;
        };
        // Include members that are down. Otherwise, a new node would compute majorities without
        // them.
        let updates: Vec<RosterUpdate> = self
            .states
            .iter()
            .filter(|(node, ..)| due.contains(node))
            .filter(|(.., state)| {
                *state != MemberState::Down || holds!("joiner-learns-down-members")
            })
            .filter_map(|(node, _, state)| {
                Some(RosterUpdate {
                    node: node.clone(),
                    entry: self.roster.get(node)?.clone(),
                    is_alive: state.is_alive(),
                })
            })
            .collect();
        for part in roster::messages(&updates) {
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
            let may_return = entry.gone == Some(Departure::Removed);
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
        self.slots.list()
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn handle_connected(&mut self, now: Time, node: &NodeId) {
        self.connected.insert(node.clone());
        self.connected_since.insert(node.clone(), now);
        self.members_at_disconnect.remove(node);
        self.send_region(node);
        self.greet(now, node);
        let entry = self.roster.get(node).filter(|entry| entry.gone.is_none());
        if let Some(generation) = entry.map(|entry| entry.generation) {
            let mut states = self.states.iter().filter(|(other, ..)| other == node);
            let is_down = states.any(|(.., state)| *state == MemberState::Down);
            self.update_foca(node, generation, foca::State::Alive);
            // If the node is marked down, announce ourselves so that it finds out and rejoins with
            // a new generation. Skip this for other nodes, because the reply is a whole packet of
            // member entries.
            if is_down {
                let node = node.clone();
                let id = SwimId { node, generation };
                log_foca_error(self.foca.announce(id, &mut self.runtime));
            }
        }
        let readers: Vec<Bytes> = self.slots.full_report().collect();
        self.send_reader_reports(node, readers.into_iter());
        self.drain(now);
    }

    fn handle_disconnected(&mut self, _now: Time, node: &NodeId) {
        self.connected.remove(node);
        self.connected_since.remove(node);
        self.region_pending.remove(node);
        self.clear_comparison(node);
        // Record the current members, but only if `node` is in the membership table. Read replicas
        // come and go under arbitrary names.
        if self.roster.get(node).is_some() {
            let members = self.states.iter().filter(|(.., state)| state.is_member());
            let members = members.map(|(node, ..)| node.clone()).collect();
            self.members_at_disconnect.insert(node.clone(), members);
        }
        self.unsent_entries.remove(node);
        self.slots.release(node);
        self.messages.retain(|message| message.to != *node);
        self.report_readers();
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
        self.check_region_announced(from, message);
        let result = match message.split_first() {
            Some((&PACKET, packet)) => self.handle_packet(from, packet),
            Some((&ROSTER, updates)) => self.handle_roster(now, from, updates, true),
            // Don't join through a newcomer (a node that has not joined yet), or two newcomers
            // would each mistake the other for the cluster.
            Some((&NEWCOMER, updates)) => {
                self.handle_roster(now, from, updates, !holds!("newcomer-roster-does-not-join"))
            }
            Some((&SOURCE_REQUEST, address)) => self.handle_source_request(now, from, address),
            Some((&SUMMARY, summary)) => self.handle_summary(now, from, summary),
            Some((&HASHES, hashes)) => self.handle_hashes(now, from, hashes),
            Some((&COMPLETE, bytes)) => self.handle_complete(from, bytes),
            Some((&REGION, name)) => self.handle_region(from, name),
            Some((&READERS, report)) => self.slots.handle_report(from, report),
            Some(_) => Ok(()), // A message type from a newer version.
            None => Err(DecodeError::Invalid("membership message").into()),
        };
        self.report_readers();
        self.drain(now);
        result
    }

    fn handle_timeout(&mut self, now: Time) {
        self.stable_since.get_or_insert(now);
        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now {
                break;
            }
            let timer = entry.remove();
            log_foca_error(self.foca.handle_timer(timer, &mut self.runtime));
            self.drain(now);
        }
        self.raise_generation_if_due(now);
        self.compare_if_due(now);
        self.announce_if_due(now);
        self.drain(now);
        for (at, node) in self.replaced() {
            if at <= now {
                tracing::warn!(target: LOG_TARGET, node = %self.local, member = %node, "removing a member that is down and has been replaced");
                self.remove(now, &node);
            }
        }
        self.log_down_members(now);
        if self.bootstrap_at().is_some_and(|at| at <= now) {
            self.bootstrapped = true;
            self.set_joined();
        }
        if now.since(Time::ZERO) >= self.timing.remove_after {
            let then = now.before(self.timing.remove_after);
            self.abandon_removed(then, now);
            if self.roster.drop_departed(then) {
                self.refresh_states(now);
            }
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        let timer = self.timers.keys().next().map(|(at, _)| *at);
        let replaced = self.replaced().into_iter().map(|(at, _)| at).min();
        let logged = self
            .down_members
            .values()
            .map(|downtime| downtime.logged)
            .min();
        let logged = logged.map(|logged| logged + self.timing.remove_after);
        let gone = self.roster.oldest_departure();
        let gone = gone.map(|since| since + self.timing.remove_after);
        let pending_raise = self.pending_raise.map(|(due, _)| due);
        let deadlines = [
            timer,
            replaced,
            logged,
            gone,
            pending_raise,
            self.next_announcement,
            self.next_comparison,
            self.bootstrap_at(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn poll_message(&mut self) -> Option<Message> {
        while self.messages.is_empty() {
            let peer = self.unsent_entries.keys().next().cloned()?;
            self.send_entries(&peer);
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
        self.bootstrapped |= !self.joined;
        self.set_joined();
    }

    fn has_begun(&self) -> bool {
        self.bootstrapped
    }

    fn leave(&mut self, now: Time) {
        self.depart(now, Departure::Left);
    }

    fn leave_as_removed(&mut self, now: Time) {
        self.depart(now, Departure::Removed);
    }

    fn remove(&mut self, now: Time, node: &NodeId) -> bool {
        let entry = self.roster.get(node).filter(|entry| entry.gone.is_none());
        let Some(entry) = entry.filter(|_| *node != self.local).cloned() else {
            return false;
        };
        let (generation, gone) = (entry.generation, Some(Departure::Removed));
        self.merge_entry(now, node, Entry { gone, ..entry }, None);
        self.update_foca(node, generation, foca::State::Down);
        self.drain(now);
        true
    }
}

impl fmt::Debug for Swim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Swim")
            .field("own", &self.local)
            .field("states", &self.states)
            .finish_non_exhaustive()
    }
}

/// Logs a foca error. None of these errors leaves foca in an inconsistent state.
fn log_foca_error(result: Result<(), foca::Error>) {
    if let Err(error) = result {
        tracing::debug!(target: LOG_TARGET, %error, "SWIM protocol error");
    }
}
