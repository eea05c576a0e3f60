//! A perfect network of replicas in virtual time. Frames arrive instantly and in order, unless a
//! link is paused in that direction.

mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};
use std::time::Duration;

use bytes::Bytes;
use crdt_core::Crdt;
use dd_gossip::{Config, FrameError, NodeId, Replica, Time};

pub use replicas::{
    WALL, assert_invariants, cluster, config, incarnation, node, replica_id, restarted, write,
};

/// A delivered frame.
#[derive(Clone, Debug, PartialEq)]
pub struct Sent {
    pub at: Time,
    pub from: NodeId,
    pub to: NodeId,
    pub frame: Bytes,
}

/// Replicas, indexed by name, and the links between them.
#[derive(Debug, Default)]
pub struct Net {
    pub now: Time,
    replicas: BTreeMap<NodeId, Replica>,
    /// Open connections, with one entry per direction.
    links: BTreeSet<(NodeId, NodeId)>,
    /// Paused directions, in which no frames are sent.
    held_up: BTreeSet<(NodeId, NodeId)>,
    /// The direction that last delivered a frame, for round-robin scheduling.
    last: Option<(NodeId, NodeId)>,
    /// The log of delivered frames.
    pub sent: Vec<Sent>,
    skips_log: bool,
}

impl Net {
    /// Creates unconnected replicas that have each other as peers.
    pub fn of(names: &[&str]) -> Self {
        let configs = names.iter().map(|name| config(name, names));
        Self::with(configs.collect())
    }

    pub fn with(configs: Vec<Config>) -> Self {
        let mut net = Self::default();
        for config in configs {
            net.put(Replica::new(config, net.now));
        }
        net
    }

    /// Stops logging frames in [`sent`](Self::sent), which would keep all traffic in memory.
    #[must_use]
    pub fn without_log(mut self) -> Self {
        self.skips_log = true;
        self
    }

    /// Returns the replicas in the order of their names.
    pub fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.replicas.values()
    }

    /// Like [`of`](Self::of), but also connects all pairs and lets the network settle.
    pub fn mesh(names: &[&str]) -> Self {
        let mut net = Self::of(names);
        net.connect_all();
        net
    }

    /// Connects all pairs of replicas and lets the network settle.
    pub fn connect_all(&mut self) {
        self.connect_all_but("");
    }

    /// Like [`connect_all`](Self::connect_all), but leaves out the replica named `one`.
    pub fn connect_all_but(&mut self, one: &str) {
        let nodes = self.replicas.keys().filter(|node| node.as_str() != one);
        let nodes: Vec<NodeId> = nodes.cloned().collect();
        for (at, a) in nodes.iter().enumerate() {
            for b in &nodes[at + 1..] {
                self.connect(a.as_str(), b.as_str());
            }
        }
        self.settle();
    }

    /// Adds `replica`. If one of the same name exists, disconnects and replaces it.
    pub fn put(&mut self, replica: Replica) {
        let name = replica.node().clone();
        let others: Vec<NodeId> = self.replicas.keys().cloned().collect();
        for other in &others {
            self.disconnect(name.as_str(), other.as_str());
        }
        self.replicas.insert(name, replica);
    }

    /// Replaces the replica of the same name but keeps its connections, as a reset does.
    pub fn reset_to(&mut self, replica: Replica) {
        let (name, now) = (replica.node().clone(), self.now);
        self.replicas.insert(name.clone(), replica);
        for (_, to) in self.links.iter().filter(|(from, _)| *from == name) {
            let replica = self
                .replicas
                .get_mut(&name)
                .expect("the replica was just inserted");
            replica.handle_connected(now, to);
        }
    }

    pub fn take(&mut self, name: &str) -> Replica {
        let others: Vec<NodeId> = self.replicas.keys().cloned().collect();
        for other in &others {
            self.disconnect(name, other.as_str());
        }
        self.replicas.remove(&node(name)).expect("replica exists")
    }

    pub fn connect(&mut self, a: &str, b: &str) {
        let now = self.now;
        let (a, b) = (node(a), node(b));
        for (from, to) in [(&a, &b), (&b, &a)] {
            if self.links.insert((from.clone(), to.clone())) {
                self[from.as_str()].handle_connected(now, to);
            }
        }
    }

    pub fn disconnect(&mut self, a: &str, b: &str) {
        let now = self.now;
        let (a, b) = (node(a), node(b));
        for (from, to) in [(&a, &b), (&b, &a)] {
            if self.links.remove(&(from.clone(), to.clone())) {
                self[from.as_str()].handle_disconnected(now, to);
            }
        }
    }

    /// Pauses sending from `from` to `to` until [`release`](Self::release) is called.
    pub fn pause_link(&mut self, from: &str, to: &str) {
        self.held_up.insert((node(from), node(to)));
    }

    pub fn release(&mut self, from: &str, to: &str) {
        self.held_up.remove(&(node(from), node(to)));
    }

    /// Takes the next frame from `from` to `to` without delivering it.
    pub fn poll(&mut self, from: &str, to: &str) -> Option<Bytes> {
        let now = self.now;
        self[from].poll_transmit(now, &node(to))
    }

    /// Delivers `frame` and asserts that it is accepted.
    pub fn deliver(&mut self, from: &str, to: &str, frame: &Bytes) {
        let result = self.try_deliver(from, to, frame);
        assert_eq!(result, Ok(()), "from {from} to {to}");
    }

    /// Delivers `frame`, and returns the receiver's error if it is rejected.
    pub fn try_deliver(&mut self, from: &str, to: &str, frame: &Bytes) -> Result<(), FrameError> {
        let (at, from) = (self.now, node(from));
        self[to].handle_frame(at, &from, frame)?;
        if !self.skips_log {
            self.sent.push(Sent {
                at,
                from,
                to: node(to),
                frame: frame.clone(),
            });
        }
        Ok(())
    }

    /// Delivers one frame on the next link that has any. Returns `None` if there is none.
    pub fn deliver_one(&mut self) -> Option<Sent> {
        let open: Vec<_> = self.links.difference(&self.held_up).collect();
        let next = open.partition_point(|link| self.last.as_ref() >= Some(*link));
        let sent = open[next..]
            .iter()
            .chain(&open[..next])
            .find_map(|(from, to)| {
                Some(Sent {
                    frame: self.replicas.get_mut(from)?.poll_transmit(self.now, to)?,
                    at: self.now,
                    from: from.clone(),
                    to: to.clone(),
                })
            })?;
        self.last = Some((sent.from.clone(), sent.to.clone()));
        self.deliver(sent.from.as_str(), sent.to.as_str(), &sent.frame);
        Some(sent)
    }

    /// Delivers frames until none are left, without advancing time.
    pub fn settle(&mut self) {
        for _ in 0..1_000_000 {
            if self.deliver_one().is_none() {
                return;
            }
        }
        panic!("the replicas never settled");
    }

    /// Advances time by `span`, firing each timer at its deadline.
    pub fn run(&mut self, span: Duration) {
        let end = self.now + span;
        self.settle();
        let mut at_once = 0;
        while let Some(next) = self.replicas.values().map(Replica::poll_timeout).min() {
            if next > end {
                break;
            }
            at_once = if next > self.now { 0 } else { at_once + 1 };
            assert!(at_once < 100, "a timer keeps firing without time advancing");
            self.now = self.now.max(next);
            let now = self.now;
            for replica in self.replicas.values_mut() {
                if replica.poll_timeout() <= now {
                    replica.handle_timeout(now);
                }
            }
            self.settle();
        }
        self.now = end;
    }

    pub fn run_millis(&mut self, millis: u64) {
        self.run(Duration::from_millis(millis));
    }

    /// Runs for two minutes, then asserts that all replicas are equal.
    pub fn converge(&mut self) {
        self.run(Duration::from_secs(120));
        self.assert_equal();
    }

    pub fn assert_equal(&mut self) {
        let mut first: Option<(NodeId, _, _)> = None;
        for (name, replica) in &mut self.replicas {
            assert_invariants(replica);
            let status = replica.status();
            let state = replica.state();
            let found = (status.context, status.fingerprint);
            let live = state.root().clone();
            match &first {
                None => first = Some((name.clone(), found, live)),
                Some((other, expected, tree)) => {
                    assert_eq!(&found, expected, "{other} and {name}");
                    assert_eq!(&live, tree, "{other} and {name}");
                }
            }
        }
    }

    pub fn write<T: Crdt>(&mut self, name: &str, key: &str, change: impl FnOnce(&mut T::Edit<'_>)) {
        let now = self.now;
        write::<T>(&mut self[name], now, key, change);
    }

    pub fn delete(&mut self, name: &str, key: &str) -> bool {
        let now = self.now;
        self[name].delete(now, key.as_bytes()).expect("valid key")
    }

    /// Returns the frames from `from` to `to`, starting at index `since` of the log.
    pub fn frames(&self, since: usize, from: &str, to: &str) -> Vec<Bytes> {
        let (from, to) = (node(from), node(to));
        self.sent[since..]
            .iter()
            .filter(|sent| sent.from == from && sent.to == to)
            .map(|sent| sent.frame.clone())
            .collect()
    }
}

impl Index<&str> for Net {
    type Output = Replica;

    fn index(&self, name: &str) -> &Replica {
        &self.replicas[&node(name)]
    }
}

impl IndexMut<&str> for Net {
    fn index_mut(&mut self, name: &str) -> &mut Replica {
        self.replicas.get_mut(&node(name)).expect("replica exists")
    }
}
