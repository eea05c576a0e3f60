//! A virtual-time network with per-link delays, and one link of limited bandwidth. Each node runs membership and a replica.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    Member, Membership, NodeId, NodeState, Replica, Time, membership_frame, membership_message,
};

use crate::REPORT_INTERVAL;
use crate::measure::bottleneck::Bottleneck;

/// A member list that never changes.
#[derive(Debug)]
pub(crate) struct FixedMembers(pub(crate) Vec<Member>);

impl Membership for FixedMembers {
    fn state(&self) -> NodeState {
        NodeState::default()
    }

    fn members(&self) -> Vec<Member> {
        self.0.clone()
    }

    fn version(&self) -> u64 {
        0
    }
}

/// A running node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) replica: Replica,
    membership: Box<dyn Membership>,
    /// Indexes of the connected nodes.
    pub(crate) links: BTreeSet<usize>,
    version: Option<(u64, NodeState)>,
    /// When the node's timer fires.
    due: Option<Time>,
    /// From when the next input makes the replica report to the membership service.
    report_at: Time,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Timer,
    /// A connection to the node with this index was established.
    Connected(usize),
    Frame(usize, Bytes),
    /// A frame of the node has left over the bottleneck, in this direction.
    Sent(usize),
}

/// A frame that was delivered to a node.
pub(crate) struct Delivery<'a> {
    pub(crate) now: Time,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) frame: &'a Bytes,
    /// The receiving replica, after it handled the frame.
    pub(crate) replica: &'a Replica,
}

/// The nodes and the frames in flight between them.
pub(crate) struct WanNetwork {
    pub(crate) now: Time,
    pub(crate) nodes: Vec<Node>,
    names: Vec<NodeId>,
    numbers: HashMap<NodeId, usize>,
    /// Returns the one-way delay between two nodes.
    pub(crate) delay: Box<dyn FnMut(usize, usize) -> Duration>,
    /// Arrival time of the last packet on each link, used to keep packets in order.
    last: HashMap<(usize, usize), Time>,
    events: BinaryHeap<Reverse<(Time, u64, usize, Event)>>,
    order: u64,
    /// Pairs that are connecting or connected.
    dialled: BTreeSet<(usize, usize)>,
    /// Nodes that are partitioned from the rest.
    cut_off: BTreeSet<usize>,
    /// By default, all nodes are on one side of it.
    pub(crate) bottleneck: Bottleneck,
    /// The node whose process is suspended, and the events that wait for it.
    paused: Option<usize>,
    postponed: Vec<Event>,
}

impl WanNetwork {
    /// Creates an empty network whose one-way delays are given by `delay`. Node names serve as
    /// addresses.
    pub(crate) fn new(delay: impl FnMut(usize, usize) -> Duration + 'static) -> Self {
        Self {
            now: Time::ZERO,
            nodes: Vec::new(),
            names: Vec::new(),
            numbers: HashMap::new(),
            delay: Box::new(delay),
            last: HashMap::new(),
            events: BinaryHeap::new(),
            order: 0,
            dialled: BTreeSet::new(),
            cut_off: BTreeSet::new(),
            bottleneck: Bottleneck::new(usize::MAX, Duration::ZERO, 1),
            paused: None,
            postponed: Vec::new(),
        }
    }

    /// Starts a node that dials `seeds`, and returns its index.
    pub(crate) fn start(
        &mut self,
        replica: Replica,
        membership: Box<dyn Membership>,
        seeds: impl IntoIterator<Item = usize>,
    ) -> Result<usize, String> {
        let (at, name) = (self.nodes.len(), replica.node().clone());
        self.numbers.insert(name.clone(), at);
        self.names.push(name);
        self.nodes.push(Node {
            replica,
            membership,
            links: BTreeSet::new(),
            version: None,
            due: None,
            report_at: Time::ZERO,
        });
        for seed in seeds {
            self.dial(at, seed);
        }
        self.pump(at)?;
        Ok(at)
    }

    /// Returns the node that the read replica `at` replicates from.
    pub(crate) fn source(&self, at: usize) -> Option<usize> {
        let members = self.nodes[at].membership.members();
        let mut others = members.iter().filter(|other| other.node != self.names[at]);
        let source = others.find(|other| other.state.is_alive())?;
        self.numbers.get(&source.node).copied()
    }

    /// Replaces the membership of node `at` with a fixed list.
    pub(crate) fn set_members(&mut self, at: usize, members: Vec<Member>) -> Result<(), String> {
        let node = &mut self.nodes[at];
        (node.membership, node.version) = (Box::new(FixedMembers(members)), None);
        self.pump(at)
    }

    /// Suspends the process of `node`, and resumes any that was suspended. Frames for a suspended
    /// process wait at their senders.
    pub(crate) fn pause(&mut self, node: Option<usize>) -> Result<(), String> {
        let Some(resumed) = std::mem::replace(&mut self.paused, node) else {
            return Ok(());
        };
        for event in std::mem::take(&mut self.postponed) {
            self.push(self.now, resumed, event);
        }
        for at in 0..self.nodes.len() {
            for frame in self.bottleneck.take_queue(at, resumed) {
                self.send(at, resumed, frame);
            }
            self.pump(at)?;
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: usize, frame: Bytes) {
        let direction = self.bottleneck.direction(from, to);
        if direction.is_some() || self.paused == Some(to) {
            self.bottleneck.enqueue(from, to, frame);
        } else {
            let arrives = self.arrival(self.now, from, to);
            self.push(arrives, to, Event::Frame(from, frame));
        }
        if let Some(direction) = direction {
            self.send_across(direction);
        }
    }

    /// Puts the next frame on the bottleneck, if `direction` is free.
    fn send_across(&mut self, direction: usize) {
        if let Some(it) = self.bottleneck.send(direction, self.paused) {
            let left = self.now + it.time;
            let arrives = self.arrival(left, it.from, it.to);
            self.push(left, it.from, Event::Sent(direction));
            self.push(arrives, it.to, Event::Frame(it.from, it.frame));
        }
    }

    fn push(&mut self, at: Time, to: usize, event: Event) {
        self.order += 1;
        self.events.push(Reverse((at, self.order, to, event)));
    }

    /// Computes the arrival time of a packet sent at `leaves`.
    fn arrival(&mut self, leaves: Time, from: usize, to: usize) -> Time {
        let arrives = leaves + (self.delay)(from, to);
        let last = self.last.entry((from, to)).or_default();
        *last = arrives.max(*last);
        *last
    }

    /// Starts a handshake, which takes one round trip plus a final one-way message.
    fn dial(&mut self, from: usize, to: usize) {
        let is_new = from != to && !self.nodes[from].links.contains(&to);
        let is_cut = self.cut_off.contains(&from) != self.cut_off.contains(&to);
        if is_new && !is_cut && self.dialled.insert((from.min(to), from.max(to))) {
            let asked = self.arrival(self.now, from, to);
            let answered = self.arrival(asked, to, from);
            let confirmed = self.arrival(answered, from, to);
            self.push(answered, from, Event::Connected(to));
            self.push(confirmed, to, Event::Connected(from));
        }
    }

    /// Closes a connection on both sides immediately.
    fn disconnect(&mut self, a: usize, b: usize) -> Result<(), String> {
        self.dialled.remove(&(a.min(b), a.max(b)));
        for (x, y) in [(a, b), (b, a)] {
            if self.nodes[x].links.remove(&y) {
                self.bottleneck.take_queue(x, y);
                let (now, name) = (self.now, &self.names[y]);
                let node = &mut self.nodes[x];
                node.replica.handle_disconnected(now, name);
                node.membership.handle_disconnected(now, name);
                self.pump(x)?;
            }
        }
        Ok(())
    }

    /// Partitions `nodes` from the rest.
    pub(crate) fn cut_off(&mut self, nodes: BTreeSet<usize>) -> Result<(), String> {
        self.cut_off = nodes;
        for (a, b) in self.cuts() {
            self.disconnect(a, b)?;
        }
        Ok(())
    }

    /// Heals the partition and redials immediately.
    pub(crate) fn heal(&mut self) {
        let cuts = self.cuts();
        self.cut_off.clear();
        for (a, b) in cuts {
            self.dial(a, b);
        }
    }

    /// Returns the pairs of nodes that the partition separates.
    fn cuts(&self) -> Vec<(usize, usize)> {
        let others = (0..self.nodes.len()).filter(|at| !self.cut_off.contains(at));
        let pairs = others.flat_map(|at| self.cut_off.iter().map(move |other| (at, *other)));
        pairs.collect()
    }

    /// Runs `act` on the replica of node `at`, then sends any resulting frames.
    pub(crate) fn with<R>(
        &mut self,
        at: usize,
        act: impl FnOnce(&mut Replica, Time) -> R,
    ) -> Result<R, String> {
        let result = act(&mut self.nodes[at].replica, self.now);
        self.pump(at)?;
        Ok(result)
    }

    /// Advances time to `end`, calling `on_delivery` for every delivered frame.
    pub(crate) fn run_until(
        &mut self,
        end: Time,
        mut on_delivery: impl FnMut(Delivery<'_>),
    ) -> Result<(), String> {
        while let Some(Reverse((at, ..))) = self.events.peek()
            && *at <= end
        {
            let Some(Reverse((now, _, to, event))) = self.events.pop() else {
                break;
            };
            self.now = now;
            let node = &mut self.nodes[to];
            match event {
                Event::Sent(direction) => {
                    self.bottleneck.release(direction);
                    self.send_across(direction);
                }
                event if self.paused == Some(to) => self.postponed.push(event),
                Event::Timer => {
                    if node.due.take_if(|due| *due <= now).is_none() {
                        continue;
                    }
                    if node.replica.poll_timeout() <= now {
                        node.replica.handle_timeout(now);
                    }
                    node.membership.handle_timeout(now);
                }
                Event::Connected(from) => {
                    // The connection was closed during the handshake.
                    if !self.dialled.contains(&(from.min(to), from.max(to))) {
                        continue;
                    }
                    node.links.insert(from);
                    node.replica.handle_connected(now, &self.names[from]);
                    node.membership.handle_connected(now, &self.names[from]);
                }
                Event::Frame(from, frame) => {
                    if !node.links.contains(&from) {
                        continue;
                    }
                    let name = &self.names[from];
                    let handled = match membership_message(&frame) {
                        Some(message) => message.and_then(|message| {
                            node.membership.handle_message(now, name, &message)
                        }),
                        None => node.replica.handle_frame(now, name, &frame),
                    };
                    handled.map_err(|error| format!("{}: {error}", self.names[to]))?;
                    on_delivery(Delivery {
                        now,
                        from,
                        to,
                        frame: &frame,
                        replica: &node.replica,
                    });
                }
            }
            self.pump(to)?;
        }
        self.now = self.now.max(end);
        Ok(())
    }

    /// Returns the index of `peer`, if node `at` is connected to it.
    fn connection(&self, at: usize, peer: &NodeId) -> Option<usize> {
        let to = self.numbers.get(peer).copied();
        to.filter(|to| self.nodes[at].links.contains(to))
    }

    /// Sends a node's pending frames, and opens and closes connections as its membership requests.
    fn pump(&mut self, at: usize) -> Result<(), String> {
        if self.paused == Some(at) {
            return Ok(());
        }
        let now = self.now;
        let node = &mut self.nodes[at];
        let mut sent = Vec::new();
        node.membership.set_current(node.replica.is_current());
        if node.replica.is_candidate() || node.report_at <= now {
            node.report_at = now + REPORT_INTERVAL;
            let report = node.replica.report_for_membership();
            node.membership.handle_store_report(now, report);
        }
        while let Some(message) = node.membership.poll_message() {
            sent.push((message.to, membership_frame(&message.bytes)));
        }
        let unwanted: Vec<NodeId> =
            std::iter::from_fn(|| node.membership.poll_unwanted()).collect();
        let mut members = Vec::new();
        let version = (node.membership.version(), node.membership.state());
        if node.version.replace(version) != Some(version) {
            members = node.replica.handle_membership(now, &*node.membership);
        }
        while node.replica.poll_event().is_some() {}
        let ready: Vec<NodeId> = node.replica.ready_peers().cloned().collect();
        for (to, frame) in sent {
            if let Some(to) = self.connection(at, &to) {
                self.send(at, to, frame);
            }
        }
        for peer in ready {
            while let Some(to) = self.connection(at, &peer)
                && self.bottleneck.has_room(at, to)
                && let Some(frame) = self.nodes[at].replica.poll_transmit(now, &peer)
            {
                self.send(at, to, frame);
            }
        }
        let node = &mut self.nodes[at];
        // The next candidate's turn depends on a report.
        let report_at = node.replica.has_successor().then_some(node.report_at);
        let timers = [node.membership.poll_timeout(), report_at]
            .into_iter()
            .flatten();
        let due = timers.fold(node.replica.poll_timeout(), Time::min);
        // Set the timer strictly in the future, because a replica does not send a frame that is due
        // until time has advanced.
        let due = due.max(now + Duration::from_micros(10));
        let is_earlier = node.due.is_none_or(|set| due < set);
        if is_earlier {
            node.due = Some(due);
            self.push(due, at, Event::Timer);
        }
        for member in members {
            let known = self.numbers.get(&member.node).copied();
            if let Some(to) = known.filter(|_| member.state.is_member()) {
                self.dial(at, to);
            }
        }
        for node in unwanted {
            if let Some(&to) = self.numbers.get(&node) {
                self.disconnect(at, to)?;
            }
        }
        Ok(())
    }
}
