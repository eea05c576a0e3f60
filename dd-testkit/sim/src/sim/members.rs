//! Dynamic membership, enabled in some runs. Each process runs its own [`Swim`] over the simulated
//! network and passes the member list to its replica, like the real driver.
//!
//! A node joins through any running node. It starts its replica once it has learned the members, or
//! in a third of the runs at once, and becomes a member when it has loaded the data. It may leave,
//! crash, be removed (explicitly or after a long downtime), and return as a new incarnation. Nodes
//! that left permanently or were lost do not return.
//!
//! A removed node never removes others. If both sides of a partition removed each other, they would
//! also declare each other's events final, and one side would lose its writes.
//!
//! Occasionally a partition outlasts the grace period in which a removed member can rejoin. Even
//! then, a member may only be reset, and lose writes, if a node was removed explicitly or the other
//! side had never heard of that member. Half of the runs have no explicit removals.

mod agreement;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::kernel::DotStore;
use dd_gossip::{
    MemberState, Membership, NodeId, NodeState, Swim, SwimTiming, Time, membership_frame,
    membership_message,
};
use dd_testkit::Rng;

use crate::sim::network::{Arrival, Network};
use crate::sim::quorum::View;
use crate::sim::world::{Node, World, name};

/// Maximum link delay. On slower links, responses would miss the probe timeouts.
pub(super) const MAX_LINK_DELAY: Duration = Duration::from_millis(20);
/// Grace period in which a removed member can rejoin. A real cluster uses one day.
const DAY: Duration = Duration::from_secs(5);
/// A longer grace period for rejoining, used instead of `DAY` in runs that remove down nodes
/// automatically. It is long enough for every removed node to return in time.
const LONG_DAY: Duration = Duration::from_secs(200);
/// Maximum time by which a partition outlasts [`DAY`], in milliseconds.
const MAX_PARTITION_EXCESS: usize = 10_000;
/// Maximum time that a node keeps running after it leaves, in milliseconds. Other nodes may delete
/// its ephemeral (owned) keys in the meantime.
const MAX_EXIT_DELAY: usize = 3_000;

pub(super) struct Members {
    rng: Rng,
    timing: SwimTiming,
    /// The configured cluster size, if any.
    configured_size: Option<usize>,
    lives: Vec<NodeMembership>,
    /// The highest SWIM generation number assigned to a process so far.
    generations: u64,
    /// Number of member list changes across all replicas.
    changes: u64,
    /// Whether every running node acts as a seed, so that a node that lost all its peers can
    /// rejoin.
    healing: bool,
    /// One side of the current partition, and the time at which it heals.
    apart: Option<(BTreeSet<usize>, Time)>,
    /// Whether down nodes are removed explicitly, possibly by mistake.
    removes: bool,
    /// Whether a replica starts before its node has joined, as after `Cluster::with_membership`.
    starts_early: bool,
}

/// The membership state of one node.
#[derive(Default)]
struct NodeMembership {
    swim: Option<Swim>,
    /// Whether the replica still has to be started.
    starts: bool,
    /// The last membership version that was handled, and the node's own state. `states` holds the
    /// members at that version.
    version: Option<(u64, NodeState)>,
    states: BTreeMap<usize, MemberState>,
    generation: u64,
    /// The members known to the replica, including itself. `changes` counts the updates to this
    /// set.
    members: BTreeSet<usize>,
    changes: u64,
    /// Reliable messages that have not been sent yet.
    waiting: BTreeMap<usize, VecDeque<Bytes>>,
    timer: Option<Time>,
    /// When the process exits, if it has left the cluster.
    ends: Option<Time>,
    /// Whether the node has left permanently.
    left_permanently: bool,
    /// Whether the node was removed while running and does not know it yet.
    removed: bool,
    /// Whether another node declared a dead incarnation's events final (sealed it) without knowing
    /// about this process, and so without consulting it.
    was_unknown_at_seal: bool,
}

impl Members {
    pub(super) fn new(seed: u64, nodes: usize, network: &mut Network) -> Self {
        let mut rng = Rng::new(seed.rotate_left(48) ^ 0x5EED);
        network.cap_delays(MAX_LINK_DELAY);
        // With a configured cluster size one below the real one, any node that stays down is
        // removed, even if it is only partitioned.
        let configured_size = (seed / 8 % 4 == 3 && nodes > 2).then_some(nodes - 1);
        let timing = SwimTiming {
            probe: Duration::from_millis(400),
            answer: Duration::from_millis(120),
            suspect: Duration::from_millis(1_500),
            gossip: Duration::from_millis(500),
            remove_after: if configured_size.is_some() {
                LONG_DAY
            } else {
                DAY
            },
        };
        let removes = rng.chance(50);
        Self {
            rng,
            timing,
            configured_size,
            lives: (0..nodes).map(|_| NodeMembership::default()).collect(),
            generations: 0,
            changes: 0,
            healing: false,
            apart: None,
            removes,
            starts_early: seed / 32 % 3 == 2,
        }
    }

    /// Decides whether node `at` runs from the start.
    pub(super) fn runs_initially(&mut self, at: usize) -> bool {
        at == 0 || self.rng.chance(60)
    }

    /// Picks the interval between attempts to declare the events of dead incarnations final. Each
    /// choice is long enough for both rounds of that protocol.
    pub(super) fn seal(&mut self) -> Duration {
        Duration::from_millis([300, 2_000, 10_000][self.rng.below(3)])
    }

    /// Limits `away` to the run's day if the cluster may end below its configured size, because it
    /// then waits that long before it seals.
    pub(super) fn limit_away(&self, away: Duration) -> Duration {
        self.configured_size.map_or(away, |_| away.min(LONG_DAY))
    }

    fn runs(&self, at: usize) -> bool {
        self.lives[at].swim.is_some()
    }

    pub(super) fn is_permanently_gone(&self, at: usize) -> bool {
        self.lives[at].left_permanently
    }

    /// Returns true if a dead incarnation's events may have been declared final without consulting
    /// node `at`, even in a run without removals. That happens if `at` has left the cluster, or was
    /// unknown to the coordinating node.
    pub(super) fn may_contradict_seal(&self, at: usize) -> bool {
        self.lives[at].ends.is_some() || self.lives[at].was_unknown_at_seal
    }

    /// Flags the running nodes that `at` does not know about. Called when `at` has declared a dead
    /// incarnation's events final, which it did without consulting them.
    pub(super) fn record_seal(&mut self, at: usize) {
        for other in 0..self.lives.len() {
            // `Left` refers to an earlier process, unless the running one has left too.
            let state = self.lives[at].states.get(&other);
            let is_unknown = self.runs(other) && state.is_none_or(|it| *it == MemberState::Left);
            self.lives[other].was_unknown_at_seal |= is_unknown;
        }
    }

    /// Returns the membership service of node `at`, if it is running.
    pub(super) fn service(&self, at: usize) -> Option<&dyn Membership> {
        Some(self.lives[at].swim.as_ref()?)
    }

    fn has_joined(&self, at: usize) -> bool {
        self.service(at)
            .is_some_and(|it| it.state().stage.has_joined())
    }

    /// Returns true if a cluster exists, meaning that at least one node has joined.
    fn is_there(&self) -> bool {
        (0..self.lives.len()).any(|at| self.has_joined(at))
    }

    fn knows(&self, at: usize, other: usize) -> bool {
        let state = self.lives[at].states.get(&other);
        state.is_some_and(|state| state.is_member())
    }

    /// Returns true if node `at` considers `other` alive.
    pub(super) fn considers_alive(&self, at: usize, other: usize) -> bool {
        let state = self.lives[at].states.get(&other);
        state.is_some_and(|state| state.is_alive())
    }

    /// Returns true if `a` and `b` would connect: one knows the other as a member, or uses it as a
    /// seed to join.
    fn would_connect(&self, a: usize, b: usize) -> bool {
        let joins = !self.has_joined(a) || !self.has_joined(b);
        // As long as some node remembers a removal, only let the removed node connect to nodes that
        // remember it, so that it learns of its removal first.
        let all = 0..self.lives.len();
        let remembers = |at: usize, b: usize| {
            let state = self.lives[at].states.get(&b);
            state.is_some_and(|state| !state.is_member())
        };
        let tells = |a: usize, b: usize| {
            let somebody = || all.clone().any(|at| at != b && remembers(at, b));
            !self.lives[b].removed || remembers(a, b) || !somebody()
        };
        let apart = self.apart.as_ref().filter(|_| !self.healing);
        if apart.is_some_and(|(side, _)| side.contains(&a) != side.contains(&b)) {
            return false;
        }
        // A node that has left is no longer reachable.
        if self.lives[a].ends.is_some() || self.lives[b].ends.is_some() {
            return false;
        }
        let known = self.knows(a, b) || self.knows(b, a);
        tells(a, b) && tells(b, a) && (joins || known || self.healing)
    }

    /// Returns the members known to replica `at`, including itself.
    pub(super) fn of(&self, at: usize) -> &BTreeSet<usize> {
        &self.lives[at].members
    }

    /// Returns the number of member list changes across all replicas, and for replica `at`.
    pub(super) fn changes(&self, at: usize) -> (u64, u64) {
        (self.changes, self.lives[at].changes)
    }

    /// Returns true if only the first process has joined so far.
    pub(super) fn is_founding(&self) -> bool {
        self.changes == 1 && self.generations == 16
    }

    /// Returns every running replica with the members it computes majorities over.
    pub(super) fn views<'w>(&'w self, nodes: &'w [Node]) -> Vec<View<'w>> {
        let view = |(node, of): (usize, &'w Node)| {
            Some(View {
                node,
                replica: of.replica.as_ref()?,
                members: self.of(node),
            })
        };
        nodes.iter().enumerate().filter_map(view).collect()
    }

    /// Clears the membership state of node `at` when its process exits.
    pub(super) fn end(&mut self, at: usize) {
        let life = &mut self.lives[at];
        *life = NodeMembership {
            changes: life.changes,
            left_permanently: life.left_permanently,
            ..NodeMembership::default()
        };
    }
}

impl World {
    /// Returns true if the process of node `at` is running, with or without a replica.
    pub(super) fn runs(&self, at: usize) -> bool {
        match &self.members {
            Some(members) => members.runs(at),
            None => self.nodes[at].replica.is_some(),
        }
    }

    /// Returns true if `a` and `b` should be connected.
    pub(super) fn would_connect(&self, a: usize, b: usize) -> bool {
        let members = self.members.as_ref();
        self.runs(a) && self.runs(b) && members.is_none_or(|members| members.would_connect(a, b))
    }

    // -- process lifecycle ------------------------------------------------------------------------

    /// Starts a process that tries to join the cluster. Its replica starts empty.
    pub(super) fn join(&mut self, at: usize) -> Result<(), String> {
        let region = self.region(at);
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        // Bootstrap the cluster if there is none yet, or if none of it is left.
        let founds = !members.is_there();
        members.generations += 16;
        let generation = match members.rng.chance(10) {
            // Simulate a clock that was set back.
            true => 1 + members.rng.below(members.generations as usize) as u64,
            false => members.generations,
        };
        let (seed, address) = (members.rng.next_u64(), format!("host{at}:7400"));
        let id = self.nodes[at].id.clone();
        let mut swim = Swim::new(id, address, generation, founds, members.timing, seed);
        if let Some(nodes) = members.configured_size {
            swim = swim.of_nodes(nodes);
        }
        members.lives[at].swim = Some(swim.in_region(region));
        members.lives[at].starts = true;
        self.tally.joins += 1;
        self.tick(at)?;
        for other in 0..self.nodes.len() {
            if other != at && self.rng.chance(80) {
                self.restore_connection(at, other);
            }
        }
        Ok(())
    }

    /// Restarts one node to bootstrap a cluster, if all running nodes are waiting to join one.
    pub(super) fn bootstrap_if_needed(&mut self) -> Result<(), String> {
        let Some(members) = self.members.as_mut().filter(|members| !members.is_there()) else {
            return Ok(());
        };
        let Some(first) = (0..members.lives.len()).find(|at| members.runs(*at)) else {
            return Ok(());
        };
        self.end_process(first);
        self.restart_node(first)
    }

    /// Lets a candidate act on what its replica has just received.
    pub(super) fn report_if_candidate(&mut self, at: usize) -> Result<(), String> {
        let replica = self.nodes[at].replica.as_ref();
        if let (Some(members), Some(replica)) = (&mut self.members, replica)
            && let Some(swim) = &mut members.lives[at].swim
            && replica.is_candidate()
        {
            swim.handle_store_report(self.now, replica.report_for_membership());
            return self.tick(at);
        }
        Ok(())
    }

    /// Passes `arrival` to the membership protocol. Returns true if the replica does not need to
    /// see it.
    pub(super) fn handle_membership_arrival(
        &mut self,
        at: usize,
        arrival: &Arrival,
        current: u64,
    ) -> Result<bool, String> {
        let now = self.now;
        let Some(members) = &mut self.members else {
            return Ok(false);
        };
        let life = &mut members.lives[at];
        let Some(swim) = &mut life.swim else {
            return Ok(true);
        };
        let mut only = false;
        match arrival {
            Arrival::Connected { with, connection } if *connection == current => {
                life.waiting.remove(with);
                swim.handle_connected(now, &name(*with));
            }
            Arrival::Disconnected { with } => {
                life.waiting.remove(with);
                swim.handle_disconnected(now, &name(*with));
            }
            Arrival::Frame {
                from,
                connection,
                frame,
            }
            | Arrival::Packet {
                from,
                connection,
                frame,
            } if *connection == current => {
                if let Some(message) = membership_message(frame) {
                    only = true;
                    let handled = message
                        .and_then(|message| swim.handle_message(now, &name(*from), &message));
                    handled.map_err(|error| {
                        format!("node {at} rejected a message from n{from}: {error}")
                    })?;
                }
            }
            Arrival::MemberTimer => {
                only = true;
                if life.timer != Some(now) {
                    return Ok(true); // superseded by a newer timer
                }
                life.timer = None;
                if let Some(replica) = &self.nodes[at].replica {
                    swim.handle_store_report(now, replica.report_for_membership());
                }
                swim.handle_timeout(now);
            }
            _ => return Ok(false),
        }
        self.tick(at)?;
        Ok(only)
    }

    /// Sends pending membership messages, and notifies the replica if the members changed.
    pub(super) fn tick(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        let life = &mut members.lives[at];
        let Some(swim) = &mut life.swim else {
            return Ok(());
        };
        while let Some(message) = swim.poll_message() {
            let Some(to) = number(&message.to) else {
                continue;
            };
            let frame = membership_frame(&message.bytes);
            if message.lossy {
                self.network
                    .send_packet(now, at, to, frame, &mut members.rng);
            } else {
                life.waiting.entry(to).or_default().push_back(frame);
            }
        }
        for (to, waiting) in &mut life.waiting {
            // Reliable messages stay queued while the link is down.
            while self.network.carries(at, *to) {
                let Some(frame) = waiting.pop_front() else {
                    break;
                };
                self.network.send_reliable(now, at, *to, frame);
            }
        }
        let version = (swim.version(), swim.state());
        let changed = life.version.replace(version) != Some(version);
        let due = swim.poll_timeout().filter(|due| {
            let timer = life.timer;
            timer.is_none_or(|timer| timer > (*due).max(now))
        });
        if let Some(due) = due {
            let due = due.max(now + Duration::from_micros(1));
            life.timer = Some(due);
            self.network.schedule(due, at, Arrival::MemberTimer);
        }
        if changed {
            self.members_changed(at)?;
        }
        Ok(())
    }

    fn members_changed(&mut self, at: usize) -> Result<(), String> {
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        let life = &mut members.lives[at];
        let Some(swim) = &life.swim else {
            return Ok(());
        };
        let all = swim.members();
        let states = all.iter().filter_map(|m| Some((number(&m.node)?, m.state)));
        let states: BTreeMap<usize, MemberState> = states.collect();
        let own = all.iter().find(|member| number(&member.node) == Some(at));
        let generation = own.map_or(0, |own| own.generation);
        let reborn = std::mem::replace(&mut life.generation, generation) != generation;
        let before = std::mem::replace(&mut life.states, states.clone());
        let of = |node: &usize| before.get(node).copied();
        for (node, state) in &states {
            let went = of(node) != Some(*state) && of(node).is_some();
            self.tally.members_down += u64::from(went && *state == MemberState::Down);
        }
        if states.get(&at) == Some(&MemberState::Up) && reborn {
            life.removed = false;
        }
        let is_member = |node: &usize| before.get(node).is_some_and(|s| s.is_member());
        let present = states.iter().filter(|(_, state)| state.is_member());
        let present: BTreeSet<usize> = present.map(|(node, _)| *node).chain([at]).collect();
        let new: Vec<usize> = present.iter().copied().filter(|n| !is_member(n)).collect();
        let has_joined = swim.state().stage.has_joined();
        let starts = (members.starts_early || has_joined) && std::mem::take(&mut life.starts);
        self.tally.early_starts += u64::from(starts && !has_joined);
        if life.members != present {
            life.members = present;
            life.changes += 1;
            members.changes += 1;
        }
        if starts {
            self.start_replica(at, DotStore::new())?;
            self.update_members(at)?;
            self.replay_connections(at);
            self.pump(at, "start")?;
        } else {
            self.update_members(at)?;
        }
        for other in new {
            if other != at && self.rng.chance(80) {
                self.restore_connection(at, other);
            }
        }
        Ok(())
    }

    /// Passes the member list to the replica, and checks that it computes majorities over that
    /// list.
    fn update_members(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let membership = self
            .members
            .as_ref()
            .and_then(|members| members.service(at));
        let (Some(replica), Some(membership)) = (&mut self.nodes[at].replica, membership) else {
            return Ok(());
        };
        let before = replica.state();
        replica.handle_membership(now, membership);
        if replica.is_caught_up() && replica.is_empty_candidate() {
            return Err(format!("node {at} is ready before it is a member"));
        }
        let counted = replica.nodes();
        let members = self.members.as_ref().map_or(0, |all| all.of(at).len());
        if counted != members {
            return Err(format!(
                "node {at} computes majorities over {counted} nodes, but has {members} members"
            ));
        }
        self.record_new_events(at, &before)?;
        self.reevaluate_guarantees();
        self.pump(at, "a membership change")
    }

    fn replay_connections(&mut self, at: usize) {
        let now = self.now;
        for other in (0..self.nodes.len()).filter(|other| *other != at) {
            if self.network.link(at, other).connection != 0
                && let Some(replica) = &mut self.nodes[at].replica
            {
                replica.handle_connected(now, &name(other));
            }
        }
    }

    /// Re-evaluates, after a membership change, which confirmed writes are still guaranteed to be
    /// visible to majority reads.
    fn reevaluate_guarantees(&mut self) {
        let Some(members) = &self.members else {
            return;
        };
        let (views, quorum) = (members.views(&self.nodes), &mut self.quorum);
        self.tally.promises_withdrawn += quorum.members_changed(&views);
    }

    /// Determines which newly confirmed writes are guaranteed to be visible to majority reads.
    pub(super) fn evaluate_new_guarantees(&mut self) -> Result<(), String> {
        match &self.members {
            None => Ok(()),
            Some(members) => self.quorum.evaluate_new(&members.views(&self.nodes)),
        }
    }

    /// Restores a replica's members and connections after a reset.
    pub(super) fn restore_after_reset(&mut self, at: usize) -> Result<(), String> {
        if let Some(members) = &mut self.members {
            members.lives[at].removed = false;
            self.update_members(at)?;
        }
        self.replay_connections(at);
        Ok(())
    }

    // -- actions ----------------------------------------------------------------------------------

    /// Occasionally makes a node join, leave or be removed, and lets time pass for others to
    /// notice.
    pub(super) fn churn_members(&mut self) -> Result<(), String> {
        let now = self.now;
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        members.apart.take_if(|(_, until)| *until <= now);
        let at = members.rng.below(members.lives.len());
        let (what, wait) = (members.rng.below(100), members.rng.below(2_000));
        let passes = members.rng.chance(25);
        match what {
            0..=7 => self.restart_node(at)?,
            8..=11 => self.leave(at)?,
            12..=17 => self.remove_down_member(at)?,
            18..=19 => self.split_cluster(),
            _ => {}
        }
        self.stop_departed_nodes(false);
        if passes {
            self.pass(Duration::from_millis(wait as u64))?;
        }
        Ok(())
    }

    /// Partitions the cluster for longer than the grace period in which a removed member can
    /// rejoin.
    fn split_cluster(&mut self) {
        let now = self.now;
        let Some(members) = self.members.as_mut().filter(|m| m.apart.is_none()) else {
            return;
        };
        let nodes = members.lives.len();
        let side: BTreeSet<usize> = (0..nodes).filter(|_| members.rng.chance(50)).collect();
        if side.is_empty() || side.len() == nodes {
            return;
        }
        let more = Duration::from_millis(members.rng.below(MAX_PARTITION_EXCESS) as u64);
        members.apart = Some((side.clone(), now + DAY + more));
        self.tally.long_cuts += 1;
        for a in &side {
            for b in (0..nodes).filter(|b| !side.contains(b)) {
                self.break_connection(*a, b);
            }
        }
    }

    fn leave(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let stay = self.remaining_node_count();
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        let left_permanently = stay > 2 && members.rng.chance(50);
        let after = Duration::from_millis(members.rng.below(MAX_EXIT_DELAY) as u64);
        let running = (0..members.lives.len()).filter(|at| members.has_joined(*at));
        let running = running.count();
        let life = &mut members.lives[at];
        let Some(swim) = life
            .swim
            .as_mut()
            .filter(|swim| swim.state().stage.has_joined())
        else {
            return Ok(());
        };
        if running < 3 || life.ends.is_some() {
            return Ok(());
        }
        swim.leave(now);
        life.ends = Some(now + after);
        life.left_permanently = left_permanently;
        self.tally.leaves += 1;
        self.tick(at)
    }

    /// Counts the nodes that have neither crashed permanently (`lost`) nor left the cluster
    /// permanently (`left_permanently`).
    pub(super) fn remaining_node_count(&self) -> usize {
        let gone = |at: usize| {
            self.members
                .as_ref()
                .is_some_and(|m| m.lives[at].left_permanently)
        };
        let nodes = self.nodes.iter().enumerate();
        nodes.filter(|(at, node)| !node.lost && !gone(*at)).count()
    }

    /// Stops the nodes that have left and are due to exit, or every node that has left if `all` is
    /// set.
    pub(super) fn stop_departed_nodes(&mut self, all: bool) {
        for at in 0..self.nodes.len() {
            let ends = self.members.as_ref().and_then(|m| m.lives[at].ends);
            if ends.is_some_and(|ends| all || ends <= self.now) {
                self.end_process(at);
            }
        }
    }

    /// Has node `at` remove a member that it considers down.
    fn remove_down_member(&mut self, at: usize) -> Result<(), String> {
        let now = self.now;
        let Some(members) = &mut self.members else {
            return Ok(());
        };
        let life = &mut members.lives[at];
        if !members.removes || life.removed || life.ends.is_some() {
            return Ok(());
        }
        let down = life.states.iter().filter(|(_, s)| **s == MemberState::Down);
        let down: Vec<usize> = down.map(|(node, _)| *node).collect();
        let whom = members.rng.pick(&down).copied();
        let (Some(whom), Some(swim)) = (whom, &mut members.lives[at].swim) else {
            return Ok(());
        };
        if swim.remove(now, &name(whom)) {
            self.tally.removals += 1;
            members.lives[whom].removed = members.lives[whom].swim.is_some();
        }
        self.tick(at)
    }
}

/// Parses a node's index from its name.
fn number(name: &NodeId) -> Option<usize> {
    name.as_str().strip_prefix('n')?.parse().ok()
}
