//! Runs many [`Swim`] instances in virtual time over a lossy network, to measure membership
//! behaviour.
//!
//! The nodes have no replicas, so this module makes up their [store reports](StoreReport). A
//! candidate has the data as soon as it is connected to a member, and the seeds lead nowhere in
//! particular, as on a transport that can't check them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dd_gossip::{
    Member, MemberState, Membership, Message, NodeId, NodeState, Region, Stage, StoreReport, Swim,
    SwimTiming, Time,
};

use crate::Rng;

/// How long after a change the stores report it.
const REPORT_DELAY: Duration = Duration::from_millis(25);

/// What we have last seen of a node.
#[derive(Clone, Debug, Default)]
struct Observed {
    version: Option<u64>,
    state: NodeState,
    states: BTreeMap<NodeId, MemberState>,
    /// The nodes in `states` that count as members.
    members: BTreeSet<usize>,
    /// Whether it has been a candidate, and has not earned its vote since.
    lacks_vote: bool,
    seeds_checked_at: Time,
}

/// A set of [`Swim`] nodes and the connections between them.
#[derive(Debug)]
pub struct Members {
    rng: Rng,
    timing: SwimTiming,
    now: Time,
    nodes: Vec<Option<Swim>>,
    lives: u64,
    /// Connected pairs, lower index first.
    connections: BTreeSet<(usize, usize)>,
    arrivals: BTreeMap<(Time, u64), (usize, Message)>,
    order: u64,
    /// Loss rate of unreliable packets, in percent.
    pub loss: usize,
    /// The links, as (from, to), that lose every message although they stay connected.
    pub silent: BTreeSet<(usize, usize)>,
    /// The minimum cluster size that nodes are started with.
    pub of_nodes: Option<usize>,
    /// Assigns a region to each node when it starts.
    pub region_of: fn(usize) -> Option<Region>,
    /// Changes the settings of each node when it starts.
    #[doc(hidden)]
    pub configure: fn(Swim) -> Swim,
    /// Returns the delay of a reliable message, or `None` if its receiver ignores it.
    #[doc(hidden)]
    pub delay_of: fn(&[u8]) -> Option<Duration>,
    /// Number of packets sent, and their total size in bytes.
    pub sent: (u64, u64),
    last: Vec<Observed>,
    /// When all stores report next.
    report_at: Option<Time>,
    /// Log of view changes, as (time, observer, member, new state).
    pub changes: Vec<(Time, usize, NodeId, MemberState)>,
}

impl Members {
    /// Creates `count` nodes, none of them running.
    pub fn new(count: usize, timing: SwimTiming, seed: u64) -> Self {
        Self {
            rng: Rng::new(seed),
            timing,
            now: Time::ZERO,
            nodes: (0..count).map(|_| None).collect(),
            lives: 0,
            connections: BTreeSet::new(),
            arrivals: BTreeMap::new(),
            order: 0,
            loss: 0,
            silent: BTreeSet::new(),
            of_nodes: None,
            region_of: |_| None,
            configure: |swim| swim,
            delay_of: |_| Some(Duration::from_millis(25)),
            sent: (0, 0),
            last: vec![Default::default(); count],
            report_at: None,
            changes: Vec::new(),
        }
    }

    /// Returns the name of node `at`.
    pub fn name(at: usize) -> NodeId {
        format!("n{at}").parse().expect("the node name is valid")
    }

    fn number(name: &NodeId) -> Option<usize> {
        name.as_str().strip_prefix('n')?.parse().ok()
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Starts a new incarnation of node `at`, with no connections.
    pub fn start(&mut self, at: usize, founds: bool) {
        self.lives += 1;
        self.start_as(at, founds, self.lives);
    }

    /// Starts node `at` with the given `generation`.
    pub fn start_as(&mut self, at: usize, founds: bool, generation: u64) {
        let seed = self.rng.next_u64();
        let address = format!("host{at}:7400");
        let mut swim = Swim::new(
            Self::name(at),
            address,
            generation,
            founds,
            self.timing,
            seed,
        );
        if let Some(nodes) = self.of_nodes {
            swim = swim.of_nodes(nodes);
        }
        swim = (self.configure)(swim);
        self.nodes[at] = Some(swim.in_region((self.region_of)(at)));
        (self.last[at].version, self.last[at].lacks_vote) = (None, false);
        self.pump(at);
    }

    /// Kills node `at` without a graceful leave.
    pub fn kill(&mut self, at: usize) {
        for other in 0..self.nodes.len() {
            self.disconnect(at, other);
        }
        self.nodes[at] = None;
    }

    /// Connects `a` and `b` if both are running.
    pub fn connect(&mut self, a: usize, b: usize) {
        let runs = self.nodes[a].is_some() && self.nodes[b].is_some();
        if a != b && runs && self.connections.insert((a.min(b), a.max(b))) {
            self.report_soon();
            for (x, y) in [(a, b), (b, a)] {
                let (now, name) = (self.now, Self::name(y));
                if let Some(swim) = &mut self.nodes[x] {
                    swim.handle_connected(now, &name);
                }
                self.pump(x);
            }
        }
    }

    /// Connects each running node to the members it knows, as a transport would.
    pub fn connect_known(&mut self) {
        for a in 0..self.nodes.len() {
            let known: BTreeSet<NodeId> = self.members(a).into_iter().map(|m| m.node).collect();
            for b in 0..self.nodes.len() {
                if known.contains(&Self::name(b)) {
                    self.connect(a, b);
                }
            }
        }
    }

    /// Breaks the connection between `a` and `b`.
    pub fn disconnect(&mut self, a: usize, b: usize) {
        if self.connections.remove(&(a.min(b), a.max(b))) {
            self.report_soon();
            for (x, y) in [(a, b), (b, a)] {
                let (now, name) = (self.now, Self::name(y));
                if let Some(swim) = &mut self.nodes[x] {
                    swim.handle_disconnected(now, &name);
                }
                self.pump(x);
            }
        }
    }

    /// Runs `call` on the membership of node `at`. Returns `None` if the node is not running.
    pub fn with<R>(&mut self, at: usize, call: impl FnOnce(&mut Swim, Time) -> R) -> Option<R> {
        let now = self.now;
        let result = self.nodes[at].as_mut().map(|swim| call(swim, now));
        self.pump(at);
        result
    }

    /// Returns the member list of node `at`, which is empty if it is not running.
    pub fn members(&self, at: usize) -> Vec<Member> {
        self.nodes[at]
            .as_ref()
            .map(Membership::members)
            .unwrap_or_default()
    }

    /// Returns the state of node `of` as seen by node `at`.
    pub fn state(&self, at: usize, of: usize) -> Option<MemberState> {
        let name = Self::name(of);
        let all = self.members(at);
        all.iter().find(|m| m.node == name).map(|m| m.state)
    }

    /// Advances time by `wait`.
    pub fn pass(&mut self, wait: Duration) {
        let until = self.now + wait;
        loop {
            let arrival = self.arrivals.keys().next().map(|(at, _)| *at);
            let timer = (0..self.nodes.len())
                .filter_map(|at| Some((self.due(at)?, at)))
                .min();
            let dues = [arrival, timer.map(|(due, _)| due), self.report_at];
            let Some(due) = dues.into_iter().flatten().min().filter(|due| *due <= until) else {
                break;
            };
            self.now = self.now.max(due);
            if arrival == Some(due) {
                if let Some((_, (to, message))) = self.arrivals.pop_first() {
                    self.arrive(to, &message);
                }
            } else if self.report_at.take_if(|at| *at == due).is_some() {
                self.report();
            } else if let Some((_, at)) = timer {
                self.run_timers(at);
            }
        }
        self.now = until;
    }

    fn due(&self, at: usize) -> Option<Time> {
        let dues = [
            self.nodes[at].as_ref()?.poll_timeout(),
            self.seed_check_at(at),
        ];
        dues.into_iter().flatten().min()
    }

    fn seed_check_at(&self, at: usize) -> Option<Time> {
        let last = &self.last[at];
        Some(last.seeds_checked_at + last.state.seed_check_interval?)
    }

    fn run_timers(&mut self, at: usize) {
        if self.seed_check_at(at).is_some_and(|due| due <= self.now) {
            self.last[at].seeds_checked_at = self.now;
            self.with(at, |swim, now| swim.handle_seed_check(now, None));
        } else {
            self.with(at, |swim, now| swim.handle_timeout(now));
        }
    }

    fn report_soon(&mut self) {
        self.report_at.get_or_insert(self.now + REPORT_DELAY);
    }

    /// Gives each running node the report that its store would make.
    fn report(&mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].is_none() {
                continue;
            }
            let own = &self.last[at];
            let peers =
                Vec::from_iter((0..self.nodes.len()).filter(|it| self.is_connected(at, *it)));
            let is_member = |it: &usize| {
                own.members.contains(it) && self.last[*it].state.stage == Stage::Member
            };
            let members = || peers.iter().copied().chain([at]).filter(is_member);
            let voters = Vec::from_iter(members().filter(|it| !self.last[*it].lacks_vote));
            let listing = members().filter(|it| *it != at && self.last[*it].members == own.members);
            let report = StoreReport {
                voters: voters.iter().copied().map(Self::name).collect(),
                compatible: peers.iter().copied().map(Self::name).collect(),
                has_loaded: members().any(|it| it != at),
                listed_by: listing.map(Self::name).collect(),
                prepared_removal: own.state.pending_removal,
                ..StoreReport::default()
            };
            // A vote takes a voter from every possible majority, or all members.
            let size = own.members.len();
            let may_vote = 2 * voters.len() >= size || members().count() == size;
            let earns_vote = own.lacks_vote && is_member(&at) && may_vote;
            if earns_vote || matches!(own.state.stage, Stage::Loading | Stage::Announced) {
                self.report_soon();
            }
            self.last[at].lacks_vote &= !earns_vote;
            self.with(at, |swim, now| swim.handle_store_report(now, report));
        }
    }

    fn is_connected(&self, a: usize, b: usize) -> bool {
        self.connections.contains(&(a.min(b), a.max(b)))
    }

    fn arrive(&mut self, to: usize, message: &Message) {
        // While a message is in flight, its `to` field holds the sender.
        let from = message.to.clone();
        if Self::number(&from).is_some_and(|at| self.is_connected(at, to)) {
            let handled = self.with(to, |swim, now| {
                swim.handle_message(now, &from, &message.bytes)
            });
            assert!(
                handled.is_none_or(|handled| handled.is_ok()),
                "a valid message was rejected"
            );
        }
    }

    /// Records what has changed on node `at`.
    fn observe(&mut self, at: usize) {
        let (Some(swim), last) = (&self.nodes[at], &mut self.last[at]) else {
            return;
        };
        let (version, state) = (Some(swim.version()), swim.state());
        if (last.version, last.state) == (version, state) {
            return;
        }
        let members = swim.members().into_iter();
        let states: BTreeMap<_, _> = members.map(|member| (member.node, member.state)).collect();
        for (node, state) in &states {
            if last.states.get(node) != Some(state) {
                self.changes.push((self.now, at, node.clone(), *state));
            }
        }
        let members = states.iter().filter(|(_, state)| state.is_member());
        last.members = members.filter_map(|(node, _)| Self::number(node)).collect();
        last.lacks_vote |= matches!(state.stage, Stage::Loading | Stage::Announced);
        (last.version, last.state, last.states) = (version, state, states);
        self.report_soon();
    }

    fn pump(&mut self, at: usize) {
        let Some(swim) = &mut self.nodes[at] else {
            return;
        };
        let mut out = Vec::new();
        while let Some(message) = swim.poll_message() {
            out.push(message);
        }
        self.observe(at);
        for message in out {
            self.sent.0 += 1;
            self.sent.1 += message.bytes.len() as u64;
            let Some(to) = Self::number(&message.to) else {
                continue;
            };
            if message.lossy && self.rng.chance(self.loss) || self.silent.contains(&(at, to)) {
                continue;
            }
            let delay = Duration::from_micros(1_000 + self.rng.below(20_000) as u64);
            self.order += 1;
            // Reliable messages are also delivered in order.
            let due = if message.lossy {
                self.now + delay
            } else if let Some(delay) = (self.delay_of)(&message.bytes) {
                self.now + delay
            } else {
                continue;
            };
            let message = Message {
                to: Self::name(at),
                ..message
            };
            self.arrivals.insert((due, self.order), (to, message));
        }
    }
}
