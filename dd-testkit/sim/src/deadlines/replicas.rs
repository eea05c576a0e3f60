//! Real replicas in virtual time. Frames are held back until the history lets the nodes sync.

use std::time::Duration;

use crdt_core::{Name, OrSet, ReplicaId, Shape};
use dd_gossip::{Config, Member, MemberState, NodeId, Replica, Time, Transaction, UpdateError};
use dd_testkit::net::{Net, node};

use crate::deadlines::world::{Command, State};

/// Duration of one step, which is longer than a sync takes.
const STEP_DURATION: Duration = Duration::from_secs(10);
/// Maximum time for connected nodes to sync completely.
const SYNC_TIMEOUT: Duration = Duration::from_secs(9);
const SLICE: Duration = Duration::from_millis(500);
/// Initial wall clock time, in milliseconds.
const START_WALL_MILLIS: u64 = 1_700_000_000_000;
const NAMES: [&str; 3] = ["a", "b", "c"];
const KEY: &[u8] = b"k";

type Value = OrSet<u64>;

/// The replicas of one cluster.
pub(super) struct Replicas {
    net: Net,
    nodes: usize,
    skew: i64,
    /// The virtual time that the history has reached, at `STEP_DURATION` per step.
    due: Time,
    partitioned: Option<usize>,
    /// Counter for generating unique set elements.
    elements: u64,
}

fn name(at: usize) -> NodeId {
    node(NAMES[at])
}

fn millis(steps: u64) -> u64 {
    steps * STEP_DURATION.as_millis() as u64
}

impl Replicas {
    /// Creates `nodes` replicas. The first one's clock is off by `skew` steps.
    pub(super) fn new(nodes: usize, skew: i64) -> Self {
        let config = |at| {
            let number = at as u64 + 1;
            Config {
                peers: (0..nodes).map(name).collect(),
                bootstrap: true,
                ..Config::new(
                    "keys".parse().expect("the cluster name is valid"),
                    name(at),
                    ReplicaId::new(number, 1),
                    number,
                )
            }
        };
        let mut all = Self {
            net: Net::with((0..nodes).map(config).collect()).without_log(),
            nodes,
            skew: skew * STEP_DURATION.as_millis() as i64,
            due: Time::ZERO,
            partitioned: None,
            elements: 0,
        };
        all.cut(None);
        // Set a TTL on an unrelated key, because a store only starts to track key lifetimes once
        // some key has had one.
        let (now, wall) = (all.net.now, all.wall(0));
        let ends = |tx: &mut Transaction<'_>| {
            tx.edit::<Value>(b"other").insert(&0);
            Ok::<_, UpdateError>(tx.expire_at(b"other", Some(wall + 1)))
        };
        let first = all.net[NAMES[0]].update_keys(now, wall, ends);
        first.expect("a small value is within the limits");
        // Let the nodes learn each other's clocks.
        all.run(all.net.now + 6 * STEP_DURATION, &|_, _| true);
        all.due = all.net.now;
        all
    }

    fn wall(&self, at: usize) -> u64 {
        let wall = START_WALL_MILLIS + self.net.now.since_start().as_millis() as u64;
        wall.saturating_add_signed(if at == 0 { self.skew } else { 0 })
    }

    fn is_connected(&self, a: usize, b: usize) -> bool {
        self.partitioned
            .is_none_or(|partitioned| (a == partitioned) == (b == partitioned))
    }

    /// Advances time to `until`, delivering frames between the pairs that `hear` allows.
    fn run(&mut self, until: Time, hear: &impl Fn(usize, usize) -> bool) {
        for (a, b) in self.pairs() {
            let set = if hear(a, b) {
                Net::release
            } else {
                Net::pause_link
            };
            set(&mut self.net, NAMES[a], NAMES[b]);
            set(&mut self.net, NAMES[b], NAMES[a]);
        }
        loop {
            self.net.settle();
            let next = self.net.replicas().map(Replica::poll_timeout).min();
            let next = next.unwrap_or(until).max(self.net.now);
            if next > until {
                break;
            }
            let now = next + Duration::from_micros(1);
            self.set_clocks(now);
            for name in &NAMES[..self.nodes] {
                self.net[*name].handle_timeout(now);
            }
        }
        self.set_clocks(self.net.now.max(until));
    }

    /// Advances virtual time to `now`, and each node's wall clock with it.
    fn set_clocks(&mut self, now: Time) {
        self.net.now = now;
        for (at, name) in NAMES[..self.nodes].iter().enumerate() {
            let wall = self.wall(at);
            self.net[*name].set_wall(now, wall);
        }
    }

    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        (1..self.nodes).flat_map(|a| (0..a).map(move |b| (a, b)))
    }

    fn are_equal(&self, hear: &impl Fn(usize, usize) -> bool) -> bool {
        let mut in_touch = self
            .pairs()
            .filter(|(a, b)| self.is_connected(*a, *b) && hear(*a, *b));
        in_touch.all(|(a, b)| self.net[NAMES[a]].context() == self.net[NAMES[b]].context())
    }

    fn exchange(&mut self, hear: &impl Fn(usize, usize) -> bool) {
        let end = self.net.now + SYNC_TIMEOUT;
        while self.net.now < end {
            self.run(self.net.now + SLICE, hear);
            if self.are_equal(hear) {
                break;
            }
        }
    }

    /// Returns the state of the key on node `at`.
    pub(super) fn state(&self, at: usize) -> State {
        let replica = &self.net[NAMES[at]];
        let mut state = State {
            seen: replica.context().clone(),
            is_visible: replica.values(self.wall(at)).key(KEY).is_some(),
            has_deadline: replica.deadline(KEY).is_some(),
            ..State::default()
        };
        let all = replica.state();
        let shape = Shape::of::<Value>().name().clone();
        if let Some(key) = all.root().get(&[Name::new(KEY)]) {
            key.visit(&mut Vec::new(), &mut |path, entry| {
                if path.first() == Some(&shape) {
                    state.values.insert(entry.dot);
                } else {
                    state.has_expiry_record = true;
                }
            });
        }
        state
    }

    /// Executes `command` on node `at` and returns the reply.
    ///
    /// `Add` and `Incr` return the size of the value. `Persist` returns 1 if the key had a TTL, and
    /// the other commands return 1 if it had a value.
    pub(super) fn command(&mut self, at: usize, command: Command) -> usize {
        self.elements += 1;
        let (now, wall, element) = (self.net.now, self.wall(at), self.elements);
        let ends = |steps| Some(wall + millis(steps));
        let run = |tx: &mut Transaction<'_>| {
            let had_end = tx.values().deadline(KEY).is_some();
            let is_visible = tx.values().key(KEY).is_some();
            let replace = |tx: &mut Transaction<'_>, deadline| {
                let mut value = tx.edit::<Value>(KEY);
                value.clear();
                value.insert(&element);
                tx.begin_life(KEY, deadline);
            };
            match command {
                Command::Add | Command::Incr => {
                    let mut value = tx.edit::<Value>(KEY);
                    value.insert(&element);
                    return Ok(value.view().len());
                }
                Command::Set => replace(tx, None),
                Command::SetFor(steps) => replace(tx, ends(steps)),
                Command::Expire(steps) => drop(tx.expire_at(KEY, ends(steps))),
                Command::Persist => {
                    tx.expire_at(KEY, None);
                    return Ok(usize::from(had_end));
                }
                Command::Del => drop(tx.delete(KEY)),
                Command::Rem => {
                    let first = tx.view::<Value>(KEY).iter().next();
                    tx.edit::<Value>(KEY).remove(&first.unwrap_or_default());
                }
            }
            Ok(usize::from(is_visible))
        };
        let done = self.net[NAMES[at]].update_keys::<_, UpdateError>(now, wall, run);
        done.expect("a small value is within the limits")
    }

    /// Syncs the nodes `at` and `from`.
    pub(super) fn pull(&mut self, at: usize, from: usize) {
        self.exchange(&|a, b| (a, b) == (at, from) || (b, a) == (at, from));
    }

    /// Advances time by `steps` steps without delivering frames.
    pub(super) fn pass(&mut self, steps: u64) {
        for _ in 0..steps.min(1 << 20) {
            self.due = self.due + STEP_DURATION;
        }
        self.run(self.due.max(self.net.now), &|_, _| false);
    }

    /// Partitions the node `partitioned` from the others, or heals the partition if `None`.
    pub(super) fn cut(&mut self, partitioned: Option<usize>) {
        self.partitioned = partitioned;
        for (a, b) in self.pairs() {
            match self.is_connected(a, b) {
                true => self.net.connect(NAMES[a], NAMES[b]),
                false => self.net.disconnect(NAMES[a], NAMES[b]),
            }
        }
        let now = self.net.now;
        for (at, own) in NAMES[..self.nodes].iter().enumerate() {
            let member = |other| {
                let state = match self.is_connected(at, other) {
                    true => MemberState::Up,
                    false => MemberState::Down,
                };
                Member::new(name(other), String::new(), 1, state)
            };
            let members: Vec<Member> = (0..self.nodes).map(member).collect();
            self.net[*own].set_members(now, &members);
        }
    }

    /// Syncs all connected nodes, except those marked in `busy`.
    pub(super) fn sync(&mut self, busy: &[bool]) {
        self.exchange(&|a, b| !busy[a] && !busy[b]);
    }
}
