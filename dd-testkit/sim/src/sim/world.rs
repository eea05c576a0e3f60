//! A single simulation run: its nodes, random actions and event loop.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::kernel::{Dot, DotStore};
use crdt_core::{Context, Limits, ReplicaId, Shape};
use dd_gossip::{
    ClusterId, Config, Member, MemberState, NodeId, Region, Replica, Restored, StaticMembers, Time,
    Timing, UpdateError,
};
use dd_testkit::Rng;

use crate::oracle::Oracle;
use crate::sim::deadlines::Deadlines;
use crate::sim::disks::Disks;
use crate::sim::hostile;
use crate::sim::members::Members;
use crate::sim::network::{Arrival, Network};
use crate::sim::op::{Call, HEIR_SEQUENCE_NUMBERS, Op, runs_of};
use crate::sim::owned::Owned;
use crate::sim::pressure;
use crate::sim::quorum::{Quorum, View, majority};
use crate::sim::readers::Reader;
use crate::sim::versions::Versions;
use crate::sim::{Options, Tally, backlogs};

/// Maximum number of old snapshots kept per node.
const SNAPSHOTS: usize = 4;
/// Number of restart rounds after convergence, in runs that continue past it.
const ROUNDS: usize = 3;

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) options: Options,
    pub(super) now: Time,
    pub(super) network: Network,
    pub(super) nodes: Vec<Node>,
    pub(super) oracle: Oracle,
    /// The events of each multi-key transaction, limited to those the oracle knows.
    pub(super) transactions: Vec<Vec<Dot>>,
    pub(super) quorum: Quorum,
    pub(super) tally: Tally,
    /// The events covered by each seal, which is a compact context entry that stands for a node's
    /// dead incarnations. The key is the last such incarnation and the seal's digest. The digest is
    /// needed because the same incarnation can be sealed differently if all nodes lose the first
    /// seal and only an older snapshot remains.
    pub(super) sealed: BTreeMap<(ReplicaId, u64), Context>,
    /// The hostile peer's RNG, if this run has one. Like the other optional features, it uses a
    /// separate RNG so that it does not affect the rest of the run.
    pub(super) hostile: Option<Rng>,
    pub(super) hostile_done: hostile::Outcome,
    /// Key expiry state, if enabled.
    pub(super) deadlines: Option<Deadlines>,
    /// Decides when nodes are short of memory, if enabled.
    pub(super) pressure: Option<Rng>,
    /// Dynamic membership state, if enabled.
    pub(super) members: Option<Members>,
    pub(super) owned: Option<Owned>,
    pub(super) versions: Option<Versions>,
    pub(super) disks: Option<Disks>,
    /// Number of regions, if enabled.
    pub(super) regions: Option<usize>,
    /// The read replica, if enabled.
    pub(super) reader: Option<Reader>,
    /// Whether all writes target one counter, which makes otherwise rare cases frequent.
    pub(super) one_counter: bool,
    /// Whether links stall in the middle of a push.
    has_stalls: bool,
    /// Whether the run continues after convergence.
    continues_after_convergence: bool,
}

pub(super) struct Node {
    pub(super) id: NodeId,
    /// `None` while the process is down.
    pub(super) replica: Option<Replica>,
    /// The state at the time the last process exited.
    pub(super) last: DotStore,
    pub(super) incarnation: u64,
    pub(super) lost: bool,
    /// Whether the replica is waiting to be reset.
    pub(super) damaged: bool,
    pub(super) snapshots: Vec<DotStore>,
    /// The state recovered from disk for the next process.
    pub(super) restored: Option<Restored>,
    pub(super) checked: Context,
    /// The causal context at the last check (`checked`), with the events of dead incarnations
    /// listed explicitly instead of summarized by seals.
    pub(super) full: Context,
    pub(super) wall_offset: i64,
    pub(super) wall_drift: i64,
    pub(super) timer: Option<Time>,
    pub(super) forgotten: u64,
}

impl Node {
    /// Returns the replica if it accepts writes, which a new node only does once it is a member.
    pub(super) fn writable(&mut self) -> Option<&mut Replica> {
        self.replica.as_mut().filter(|it| !it.is_empty_candidate())
    }
}

impl World {
    pub(super) fn new(seed: u64, options: Options, has_disks: bool) -> Self {
        let mut rng = Rng::new(seed);
        let comes_and_goes = options.members && seed % 8 == 6;
        let count = 2 + rng.below(options.nodes.max(2) - 1);
        // With two nodes, losing either one leaves no majority.
        let count = if comes_and_goes { count.max(3) } else { count };
        let mut network = Network::new(count, options.lossy && rng.chance(50), &mut rng);
        let members = comes_and_goes.then(|| Members::new(seed, count, &mut network));
        let owns = options.owned && comes_and_goes;
        let nodes = (0..count).map(|at| Node {
            id: name(at),
            replica: None,
            last: DotStore::new(),
            incarnation: 0,
            lost: false,
            damaged: false,
            snapshots: Vec::new(),
            restored: None,
            checked: Context::new(),
            full: Context::new(),
            wall_offset: rng.below(7_200_000) as i64 - 3_600_000,
            wall_drift: rng.below(200) as i64 - 100,
            timer: None,
            forgotten: 0,
        });
        let nodes = nodes.collect();
        let (oracle, tally) = (Oracle::default(), Tally::default());
        let one_counter = rng.chance(20);
        Self {
            nodes,
            rng,
            options,
            now: Time::ZERO,
            network,
            oracle,
            transactions: Vec::new(),
            quorum: Quorum::default(),
            tally,
            sealed: BTreeMap::new(),
            hostile: (options.hostile && seed.is_multiple_of(8)).then(|| Rng::new(!seed)),
            hostile_done: hostile::Outcome::default(),
            deadlines: (options.deadlines && seed % 4 == 3).then(|| Deadlines::new(seed, count)),
            pressure: pressure::rng_for(seed),
            members,
            owned: owns.then(|| Owned::new(seed, count)),
            versions: (options.versions && seed % 5 == 4).then(|| Versions::new(seed, count)),
            disks: (has_disks && !comes_and_goes).then(|| Disks::new(seed, count)),
            regions: (seed % 9 == 7).then(|| 2 + seed as usize / 9 % 3),
            reader: (seed % 7 == 3).then(|| Reader::new(seed)),
            one_counter,
            has_stalls: seed % 5 == 2,
            continues_after_convergence: options.crashes && seed % 6 == 1,
        }
    }

    pub(super) fn run(mut self) -> Result<Tally, String> {
        for at in 0..self.nodes.len() {
            if self.members.as_mut().is_none_or(|m| m.runs_initially(at)) {
                self.start(at, DotStore::new())?;
            }
        }
        for _ in 0..self.rng.below(self.options.steps) + self.options.steps / 4 {
            self.step()?;
            if self.has_stalls && self.rng.chance(10) {
                self.stall_a_push()?;
            }
            self.attack()?;
            self.maybe_change_deadline()?;
            self.maybe_change_pressure()?;
            self.maybe_use_newer_feature()?;
            self.write_owned()?;
            self.churn_members()?;
            self.commit_to_disks();
            self.drive_reader()?;
            let wait = [0, 0, 200, 2_000, 30_000, 400_000][self.rng.below(6)];
            let wait = Duration::from_micros(self.rng.below(wait + 1) as u64);
            self.pass(wait)?;
        }
        self.heal()?;
        if self.continues_after_convergence {
            self.continue_after_sealing()?;
        }
        for at in 0..self.nodes.len() {
            if let Some(replica) = self.nodes[at].replica.take() {
                self.count(&replica);
            }
        }
        self.tally.runs = 1;
        if let Some(disks) = &self.disks {
            disks.count(&mut self.tally);
        }
        self.tally.events = self.oracle.len() as u64;
        self.tally.frames = self.network.sent;
        self.tally.frames_lost = self.network.lost;
        self.tally.frames_duplicated = self.network.duplicated;
        self.tally.frames_reordered = self.network.reordered;
        self.tally.simulated_seconds = self.now.since_start().as_secs();
        self.tally.hostile_frames = self.hostile_done.frames;
        self.tally.hostile_frames_refused = self.hostile_done.refused;
        self.tally.trace = self.network.trace.hash();
        Ok(self.tally)
    }

    /// Continues the simulation after all dead incarnations are sealed. Nodes take over the counter
    /// totals of their earlier incarnations while other nodes remove the counter.
    fn continue_after_sealing(&mut self) -> Result<(), String> {
        self.one_counter = true;
        for _ in 0..ROUNDS {
            for at in 0..self.nodes.len() {
                let op = Op::count_or_remove(&mut self.rng, 30);
                self.call(at, op)?;
            }
            self.pass(Duration::from_secs(1))?;
            let at = self.rng.below(self.nodes.len());
            self.crash(at);
            self.heal()?;
            for _ in 0..self.options.steps / 6 {
                let at = self.rng.below(self.nodes.len());
                if self.rng.chance(30) {
                    self.step()?;
                } else {
                    let op = Op::count_or_remove(&mut self.rng, 10);
                    self.call(at, op)?;
                }
                self.commit_to_disks();
                let wait = Duration::from_micros(self.rng.below(3_000) as u64);
                self.pass(wait)?;
            }
        }
        self.heal()
    }

    // -- actions ----------------------------------------------------------------------------------

    fn step(&mut self) -> Result<(), String> {
        let at = self.rng.below(self.nodes.len());
        let to = (at + 1 + self.rng.below(self.nodes.len() - 1)) % self.nodes.len();
        match self.rng.below(100) {
            0..=64 => {
                for _ in 0..1 + self.rng.below(4) {
                    if self.rng.chance(20) {
                        self.transaction(at)?;
                    } else {
                        self.local(at)?;
                    }
                }
                let (majority, changes) = (self.majority(to), self.changes(to));
                if let Some(replica) = &mut self.nodes[to].replica
                    && self.rng.chance(30)
                {
                    self.quorum.read(to, replica, majority, changes);
                    self.pump(to, "a majority read")?;
                }
            }
            65..=72 => {
                let busiest = self.network.busiest().filter(|_| self.rng.chance(50));
                let (a, b) = busiest.unwrap_or((at, to));
                self.break_connection(a, b);
            }
            73..=82 => self.restore_connection(at, to),
            83..=84 => {
                let both = self.rng.chance(50);
                self.network.link(at, to).silent = true;
                self.network.link(to, at).silent |= both;
                self.tally.one_way_partitions += u64::from(!both);
                self.tally.partitions += u64::from(both);
            }
            85..=86 => {
                self.network.link(at, to).silent = false;
                self.network.link(to, at).silent = false;
            }
            87..=89 => self.snapshot(at),
            90..=92 if self.options.crashes => self.crash(at),
            93..=97 if self.options.crashes => self.restart_node(at)?,
            98 if self.options.losses => self.lose(at),
            99 => {
                let hours = self.rng.below(20_000) as i64 - 10_000;
                self.nodes[at].wall_offset += hours * 3_600_000;
                self.tally.clock_jumps += 1;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn local(&mut self, at: usize) -> Result<(), String> {
        let op = if self.one_counter {
            Op::on_shared_counter(&mut self.rng)
        } else {
            Op::random(&mut self.rng)
        };
        self.call(at, op)
    }

    fn call(&mut self, at: usize, op: Op) -> Result<(), String> {
        let (now, wall) = (self.now, self.wall(at));
        let Some(replica) = self.nodes[at].writable() else {
            return Ok(());
        };
        if self.deadlines.is_some() {
            let before = replica.state();
            op.run(&mut Call { replica, now, wall })
                .map_err(|error| format!("{op:?} was rejected: {error}"))?;
            if !self.record_new_events(at, &before)?.is_empty() {
                self.promise(at);
            }
            return self.pump(at, &format!("{op:?}"));
        }
        let id = replica.replica_id();
        let bare = replica.state().context().clone();
        let footprint = op.footprint();
        let runs = runs_of(id.node(), replica.state().root().get(&footprint.path));
        let mut call = Call { replica, now, wall };
        op.run(&mut call)
            .map_err(|error| format!("{op:?} was rejected: {error}"))?;
        let state = replica.state();
        let made = state.context().max(id) - bare.max(id);
        if made > 0 {
            let dot = Dot::new(id, bare.max(id) + made);
            let place = state.root().get(&footprint.path);
            let event = footprint.event(self.unsealed(&bare)?, dot, place);
            if made == HEIR_SEQUENCE_NUMBERS {
                self.tally.inherited += 1;
                self.oracle.record_heir(dot, event, &runs);
            } else {
                self.oracle.record(dot, event);
            }
            self.promise(at);
        }
        self.pump(at, &format!("{op:?}"))
    }

    /// Occasionally starts a majority confirmation of the writes of node `at`.
    fn promise(&mut self, at: usize) {
        if self.rng.chance(30) {
            let (majority, changes) = (self.majority(at), self.changes(at));
            if let Some(replica) = &mut self.nodes[at].replica {
                self.quorum.write(at, replica, majority, changes);
            }
        }
    }

    /// Runs several operations in one transaction. Occasionally aborts it and checks that it left
    /// no trace.
    fn transaction(&mut self, at: usize) -> Result<(), String> {
        let ops = Op::transaction(&mut self.rng);
        let gives_up = self.rng.chance(10);
        let (now, wall) = (self.now, self.wall(at));
        let Some(replica) = self.nodes[at].writable() else {
            return Ok(());
        };
        let id = replica.replica_id();
        let before = replica.state();
        // Expiry records are events too, so with deadlines enabled we read the events from the
        // state.
        let has_deadlines = self.deadlines.is_some();
        let mut seen = before.context().clone();
        let mut events = Vec::new();
        let outcome = replica.transaction::<(), UpdateError>(now, wall, |tx| {
            for op in &ops {
                let footprint = op.footprint();
                let key = footprint.path[0].clone();
                let shape = footprint.path.get(1).and_then(|name| Shape::parse(name));
                let runs = {
                    let value = shape.as_ref().and_then(|shape| tx.value(&key, shape));
                    runs_of(
                        id.node(),
                        value.and_then(|value| value.get(&footprint.path[2..])),
                    )
                };
                let made = tx.events();
                op.run(tx)?;
                let more = if has_deadlines { 0 } else { tx.events() - made };
                if more > 0 {
                    let dot = Dot::new(id, seen.max(id) + more);
                    let value = shape.and_then(|shape| tx.value(&key, &shape));
                    let place = value.and_then(|value| value.get(&footprint.path[2..]));
                    let runs = if more == HEIR_SEQUENCE_NUMBERS {
                        runs
                    } else {
                        Vec::new()
                    };
                    events.push((dot, footprint.event(seen.clone(), dot, place), runs));
                    seen.insert_range(id, seen.max(id) + 1, dot.seq);
                }
            }
            // Abort the transaction by returning an arbitrary error.
            if gives_up {
                Err(UpdateError::Key(0))
            } else {
                Ok(())
            }
        });
        if gives_up || outcome.is_err() {
            // An aborted transaction must change nothing. Deadlines are the exception, because
            // after a clock jump the replica corrects them before it starts the transaction.
            let is_unchanged =
                replica.state() == before || self.only_wrote_deadlines(at, &before)?;
            if outcome != Err(UpdateError::Key(0)) || !is_unchanged {
                return Err(format!("{ops:?} should have been aborted: {outcome:?}"));
            }
            return Ok(());
        }
        let dots: Vec<Dot> = if has_deadlines {
            let made = self.record_new_events(at, &before)?;
            made.into_iter().map(|(dot, ..)| dot).collect()
        } else if *replica.state().context() != seen {
            return Err(format!("{ops:?} created different events than it reported"));
        } else {
            events.iter().map(|event| event.0).collect()
        };
        if dots.len() > 1 {
            self.tally.transactions += 1;
            self.transactions.push(dots);
        }
        for (dot, mut event, runs) in events {
            event.seen = self.unsealed(&event.seen)?;
            if runs.is_empty() {
                self.oracle.record(dot, event);
            } else {
                self.tally.inherited += 1;
                self.oracle.record_heir(dot, event, &runs);
            }
        }
        self.pump(at, &format!("{ops:?}"))
    }

    /// Occasionally has the hostile peer attack a random node.
    fn attack(&mut self) -> Result<(), String> {
        let Some(rng) = &mut self.hostile else {
            return Ok(());
        };
        if !rng.chance(5) {
            return Ok(());
        }
        let at = rng.below(self.nodes.len());
        if let Some(replica) = &mut self.nodes[at].replica {
            let attacked = hostile::attack(replica, self.now, rng);
            self.hostile_done += attacked.map_err(|what| format!("node {at}: {what}"))?;
            self.pump(at, "an attack")?;
        }
        Ok(())
    }

    /// Returns the majority size as seen by node `at`.
    fn majority(&self, at: usize) -> usize {
        match (&self.members, &self.nodes[at].replica) {
            (Some(_), Some(replica)) => majority(replica.nodes()),
            _ => majority(self.nodes.len()),
        }
    }

    fn changes(&self, at: usize) -> (u64, u64) {
        let members = self.members.as_ref();
        members.map_or((0, 0), |members| members.changes(at))
    }

    pub(super) fn break_connection(&mut self, a: usize, b: usize) {
        if self.network.disconnect(self.now, a, b, &mut self.rng) {
            self.tally.connections_broken += 1;
        }
    }

    pub(super) fn restore_connection(&mut self, a: usize, b: usize) {
        if self.would_connect(a, b) && !self.network.is_connected(a, b) {
            // Connect only after any delayed notification of the previous disconnect.
            self.network
                .connect(self.now + Duration::from_millis(301), a, b);
        }
    }

    pub(super) fn restore_connections(&mut self) {
        for a in 0..self.nodes.len() {
            (0..a).for_each(|b| self.restore_connection(a, b));
        }
    }

    fn commit_to_disks(&mut self) {
        let Some(disks) = &mut self.disks else { return };
        for (at, node) in self.nodes.iter_mut().enumerate() {
            if let Some(replica) = &mut node.replica {
                disks.commit(self.now, at, replica);
            }
        }
    }

    fn snapshot(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        if let Some(replica) = &node.replica {
            if node.snapshots.len() == SNAPSHOTS {
                let old = self.rng.below(SNAPSHOTS);
                node.snapshots.remove(old);
            }
            node.snapshots.push(replica.state());
        }
    }

    fn crash(&mut self, at: usize) {
        if self.runs(at) {
            self.tally.crashes += 1;
            self.end_process(at);
        }
    }

    pub(super) fn end_process(&mut self, at: usize) {
        if let Some(replica) = self.nodes[at].replica.take() {
            self.count(&replica);
            self.nodes[at].last = replica.state();
        }
        self.nodes[at].damaged = false;
        if let Some(members) = &mut self.members {
            members.end(at);
        }
        if let Some(owned) = &mut self.owned {
            owned.end(at);
        }
        self.process_ended();
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            self.network.disconnect(self.now, at, other, &mut self.rng);
        }
    }

    pub(super) fn restart_node(&mut self, at: usize) -> Result<(), String> {
        let left = self.members.as_ref();
        let left = left.is_some_and(|members| members.is_permanently_gone(at));
        if self.runs(at) || self.nodes[at].lost || left {
            return Ok(());
        }
        if let Some(disks) = &mut self.disks {
            let restored = disks.read(at, &self.nodes[at].id)?;
            let state = restored.as_ref().map(Restored::state).unwrap_or_default();
            self.nodes[at].restored = restored;
            return self.start(at, state);
        }
        let kept = if self.members.is_some() { 1 } else { 3 };
        let state = match self.rng.below(kept) {
            0 => {
                self.tally.returns_empty += 1;
                DotStore::new()
            }
            1 => {
                self.tally.returns_from_old_snapshot += 1;
                self.rng
                    .pick(&self.nodes[at].snapshots)
                    .cloned()
                    .unwrap_or_default()
            }
            _ => {
                self.tally.returns_as_it_was += 1;
                self.nodes[at].last.clone()
            }
        };
        self.start(at, state)
    }

    fn lose(&mut self, at: usize) {
        if self.remaining_node_count() > 2 && self.rng.chance(30) {
            self.crash(at);
            self.nodes[at].lost = true;
            self.tally.nodes_lost += 1;
        }
    }

    pub(super) fn start(&mut self, at: usize, state: DotStore) -> Result<(), String> {
        self.choose_version(at);
        if self.members.is_some() {
            return self.join(at);
        }
        self.start_replica(at, state)?;
        for other in 0..self.nodes.len() {
            if other != at && self.rng.chance(80) {
                self.restore_connection(at, other);
            }
        }
        self.pump(at, "start")
    }

    /// Returns the replica id for `incarnation` of node `at`. With dynamic membership or regions,
    /// the id is derived from the node's name, because both features use it to identify the node.
    pub(super) fn id(&self, at: usize, incarnation: u64) -> ReplicaId {
        match self.members.is_some() || self.regions.is_some() {
            true => self.nodes[at].id.incarnation(incarnation, 0),
            false => ReplicaId::new(at as u64 + 1, incarnation),
        }
    }

    pub(super) fn start_replica(&mut self, at: usize, state: DotStore) -> Result<(), String> {
        let incarnation = self.nodes[at].incarnation + 1;
        let chunk = [64, 100, 300, dd_gossip::MAX_CHUNK][self.rng.below(4)];
        let nonce = self.rng.next_u64();
        let shared = [1, 5, dd_gossip::MIN_SHARED][(nonce % 3) as usize];
        let part = [1, 200, dd_gossip::MAX_PART][(nonce / 3 % 3) as usize];
        let replica = self.id(at, incarnation);
        let bootstrap = self.members.as_ref().is_some_and(Members::is_founding);
        let peers: Vec<NodeId> = self.nodes.iter().map(|node| node.id.clone()).collect();
        let addresses = peers.iter().map(|peer| (peer.clone(), String::new()));
        let listed = StaticMembers::new(name(at), addresses);
        let config = Config {
            cluster: "sim"
                .parse::<ClusterId>()
                .map_err(|error| error.to_string())?,
            node: self.nodes[at].id.clone(),
            replica,
            nonce,
            seed: nonce,
            peers,
            bootstrap,
            timing: self.timing(),
            limits: Limits::default(),
            chunk,
            shared,
            part,
        };
        let full = self.unsealed(state.context())?;
        let node = &mut self.nodes[at];
        node.incarnation = incarnation;
        node.checked = state.context().clone();
        node.full = full;
        node.timer = None;
        node.forgotten = 0;
        let membership = self
            .members
            .as_ref()
            .and_then(|members| members.service(at));
        let mut replica = match node.restored.take() {
            // A state that was saved in memory, which only a custom driver starts from.
            None if !state.context().is_empty() => {
                Replica::restore(config, state.clone(), self.now)
            }
            restored => Replica::start(config, membership.unwrap_or(&listed), restored, self.now),
        };
        replica.set_backlog_limits(backlogs::limits(nonce));
        match nonce / 9 % 4 {
            0 => replica.disable_event_logs(),
            // Like a custom driver, which only sends its features once it has a reason to.
            1 => {}
            _ => replica.advertise_app_feature(),
        }
        if let Some(disks) = &mut self.disks {
            disks.adopt(self.now, at, &mut replica);
        }
        self.nodes[at].replica = Some(replica);
        self.assign_regions(at, &[]);
        match self.owned {
            Some(_) => self.record_automatic_changes(at, &state),
            None => Ok(()),
        }
    }

    /// Returns the region of node `at`, if any. With more than two regions, nodes in the last one
    /// have no region and count as close to all nodes.
    pub(super) fn region(&self, at: usize) -> Option<Region> {
        let regions = self.regions?;
        let is_in_one = regions == 2 || at % regions + 1 < regions;
        is_in_one.then(|| format!("r{}", at % regions).parse().ok())?
    }

    /// Gives the replica a static member list with regions, in runs without dynamic membership.
    /// The `lost` nodes are down.
    pub(super) fn assign_regions(&mut self, at: usize, lost: &[usize]) {
        if self.regions.is_none() || self.members.is_some() {
            return;
        }
        let member = |at: usize| {
            let state = match lost.contains(&at) {
                true => MemberState::Down,
                false => MemberState::Up,
            };
            Member::new(name(at), String::new(), 1, state).in_region(self.region(at))
        };
        let members: Vec<Member> = (0..self.nodes.len()).map(member).collect();
        if let Some(replica) = &mut self.nodes[at].replica {
            replica.set_members(self.now, &members);
        }
    }

    fn timing(&mut self) -> Timing {
        let standard = Timing::default();
        // Pick how long tombstones are kept for absent peers. The short values force
        // reconciliations.
        let away = Duration::from_secs([1, 5, 3600][self.rng.below(3)]);
        // Pick how often to try sealing dead incarnations. The short values make the protocol's
        // rounds overlap with disconnects, restarts and writes.
        let seal = Duration::from_millis([200, 500, 10_000, 60_000][self.rng.below(4)]);
        let (members, owned) = (&mut self.members, &mut self.owned);
        Timing {
            away: members
                .as_ref()
                .map_or(away, |members| members.limit_away(away)),
            seal: members.as_mut().map_or(seal, Members::seal),
            orphaned: owned.as_mut().map_or(standard.orphaned, Owned::orphaned),
            ..standard
        }
    }

    pub(super) fn wall(&self, at: usize) -> u64 {
        let node = &self.nodes[at];
        let since = self.now.since_start().as_millis() as i64;
        let drifted = since + since * node.wall_drift / 1000;
        (1_700_000_000_000 + drifted + node.wall_offset) as u64
    }

    // -- time -------------------------------------------------------------------------------------

    pub(super) fn pass(&mut self, wait: Duration) -> Result<(), String> {
        let until = self.now + wait;
        while let Some((at, node, arrival)) = self.network.next(until) {
            self.now = self.now.max(at);
            self.arrive(node, arrival)?;
        }
        self.now = until;
        Ok(())
    }

    fn arrive(&mut self, at: usize, arrival: Arrival) -> Result<(), String> {
        let now = self.now;
        let peer = match &arrival {
            Arrival::Connected { with, .. } | Arrival::Disconnected { with } => Some(*with),
            Arrival::Frame { from, .. } | Arrival::Packet { from, .. } => Some(*from),
            Arrival::Timer | Arrival::MemberTimer => None,
        };
        let peer_id = peer.map(|peer| self.nodes[peer].id.clone());
        let current = peer.map_or(0, |peer| self.network.link(at, peer).connection);
        self.update_wall_clock(at);
        if self.handle_membership_arrival(at, &arrival, current)? {
            return Ok(());
        }
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        let before = self.owned.is_some().then(|| replica.state());
        match (arrival, peer_id) {
            (Arrival::Connected { connection, .. }, Some(id)) if connection == current => {
                replica.handle_connected(now, &id);
            }
            (Arrival::Disconnected { .. }, Some(id)) => replica.handle_disconnected(now, &id),
            (
                Arrival::Frame {
                    connection, frame, ..
                },
                Some(id),
            ) if connection == current => {
                replica
                    .handle_frame(now, &id, &frame)
                    .map_err(|error| format!("node {at} rejected a frame from {id}: {error}"))?;
            }
            (Arrival::Timer, _) => {
                if self.nodes[at].timer != Some(now) {
                    return Ok(()); // superseded by a newer timer
                }
                self.nodes[at].timer = None;
                self.timeout(at)?;
            }
            _ => {}
        }
        if let Some(before) = before {
            self.record_automatic_changes(at, &before)?;
        }
        self.pump(at, "input")?;
        self.report_if_candidate(at)?;
        // A delivered frame frees space in the sender's window.
        if let Some(peer) = peer {
            self.pump(peer, "a link becoming writable")?;
        }
        Ok(())
    }

    /// Drains a replica's outgoing frames and events, then checks its state.
    pub(super) fn pump(&mut self, at: usize, after: &str) -> Result<(), String> {
        let now = self.now;
        let others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != at).collect();
        for to in others {
            let id = self.nodes[to].id.clone();
            while self.network.has_room(at, to) {
                let Some(replica) = &mut self.nodes[at].replica else {
                    return Ok(());
                };
                let Some(frame) = replica.poll_transmit(now, &id) else {
                    break;
                };
                self.network.send(now, at, to, frame, &mut self.rng);
            }
        }
        let changes = self.changes(at);
        let Some(replica) = &mut self.nodes[at].replica else {
            return Ok(());
        };
        let mut damaged = false;
        while let Some(event) = replica.poll_event() {
            damaged |= matches!(event, dd_gossip::Event::Damaged(_));
            if let dd_gossip::Event::Diverged(peer) = event {
                return Err(format!(
                    "at {now:?}: node {at} reports that {peer} has diverged after {after}"
                ));
            }
        }
        let done = self.quorum.poll_barriers(at, replica, changes)?;
        self.tally.majority_writes += done.writes;
        self.tally.majority_reads += done.reads;
        let due = replica.poll_timeout().max(now + Duration::from_micros(1));
        if self.nodes[at].timer.is_none_or(|timer| timer > due) {
            self.nodes[at].timer = Some(due);
            self.network.schedule(due, at, Arrival::Timer);
        }
        if done.writes > 0 {
            self.evaluate_new_guarantees()?;
        }
        self.check(at, after)?;
        self.repair(at, damaged)
    }

    /// Re-evaluates the quorum guarantees after a process exits.
    pub(super) fn process_ended(&mut self) {
        let running = self.nodes.iter().filter_map(|node| node.replica.as_ref());
        let views: Vec<View<'_>> = match &self.members {
            Some(members) => members.views(&self.nodes),
            None => Vec::new(),
        };
        self.quorum.ended(running, &views);
    }

    pub(super) fn count(&mut self, replica: &Replica) {
        let counts = replica.counts();
        self.tally.exchanges_done += counts.exchanges_received;
        self.tally.shares_done += counts.shares_received;
        self.tally.flushes_done += counts.flushes_received;
        self.tally.comparisons_done += counts.comparisons_received;
        self.tally.exchanges_cut += counts.exchanges_cut;
        self.tally.comparisons_cut += counts.comparisons_cut;
        self.tally.ranges_compared += counts.ranges_compared;
        self.tally.sessions_broken += counts.sessions_broken;
        self.tally.records_forgotten += counts.records_forgotten;
        self.tally.transactions_forgotten += counts.transactions_forgotten;
        self.tally.later_frames_passed_over += counts.received.unknown.frames;
    }
}

pub(super) fn name(at: usize) -> NodeId {
    format!("n{at}").parse().expect("the node name is valid")
}
