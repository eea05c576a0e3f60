//! Measures cluster startup, including membership, until all nodes are connected and ready.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    Config, Membership, NodeId, Replica, Swim, SwimTiming, Time, membership_frame,
    membership_message,
};

use super::{Sent, TICK};
use crate::measure::config;

/// Number of seed nodes.
const SEEDS: usize = 3;
/// Timeout for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Length of the window for measuring traffic, both when idle and after a join.
const TRAFFIC_WINDOW: Duration = Duration::from_secs(5);

/// The cost of starting a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Started {
    /// Time until all nodes were ready.
    pub after: Duration,
    /// Average bytes sent per node during that time.
    pub bytes: f64,
    /// Average extra bytes that each existing node sent when one more node joined.
    pub joined_bytes: f64,
}

/// Starts `nodes` nodes simultaneously, then adds one more.
///
/// # Errors
///
/// Returns a message if a node fails or the cluster does not become ready.
pub fn start(nodes: usize) -> Result<Started, String> {
    let mut cluster = Cluster::default();
    for at in 0..nodes {
        cluster.add(at)?;
    }
    let after = cluster.run_until_ready()?;
    let bytes = cluster.sent(nodes);
    cluster.run(TRAFFIC_WINDOW)?;
    let before = cluster.sent(nodes);
    cluster.run(TRAFFIC_WINDOW)?;
    let idle = cluster.sent(nodes) - before;
    cluster.add(nodes)?;
    let before = cluster.sent(nodes);
    let joined_after = cluster.run_until_ready()?;
    cluster.run(TRAFFIC_WINDOW.saturating_sub(joined_after))?;
    let spans = joined_after.max(TRAFFIC_WINDOW).as_secs_f64() / TRAFFIC_WINDOW.as_secs_f64();
    Ok(Started {
        after,
        bytes,
        joined_bytes: cluster.sent(nodes) - before - idle * spans,
    })
}

struct Node {
    swim: Swim,
    /// `None` until the node has joined.
    replica: Option<Replica>,
    version: Option<u64>,
    is_connected: Vec<bool>,
    wakes_at: Time,
    bytes: u64,
}

#[derive(Default)]
struct Cluster {
    now: Time,
    nodes: Vec<Node>,
    indexes: BTreeMap<NodeId, usize>,
    frames: Vec<Sent>,
    dials: Vec<(usize, usize)>,
}

impl Cluster {
    fn add(&mut self, at: usize) -> Result<(), String> {
        let Config { node, nonce, .. } = config(at, 0)?;
        let (address, timing) = (
            format!("10.0.{}.{}:7400", at / 250, at % 250),
            SwimTiming::default(),
        );
        let swim = Swim::new(node.clone(), address, 1, at == 0, timing, nonce);
        self.indexes.insert(node, at);
        self.nodes.push(Node {
            swim,
            replica: None,
            version: None,
            is_connected: Vec::new(),
            wakes_at: self.now,
            bytes: 0,
        });
        self.dials.extend((0..SEEDS.min(at)).map(|seed| (at, seed)));
        Ok(())
    }

    /// Returns the average bytes sent by the first `nodes` nodes.
    fn sent(&self, nodes: usize) -> f64 {
        let bytes = self.nodes[..nodes].iter().map(|node| {
            let counts = node.replica.as_ref().map(Replica::counts);
            node.bytes + counts.map_or(0, |counts| counts.bytes_sent)
        });
        bytes.sum::<u64>() as f64 / nodes as f64
    }

    fn run(&mut self, span: Duration) -> Result<(), String> {
        let end = self.now + span;
        while self.now < end {
            self.step()?;
        }
        Ok(())
    }

    fn run_until_ready(&mut self) -> Result<Duration, String> {
        let began = self.now;
        while self.now.since(began) < READY_TIMEOUT {
            self.run(TICK * 50)?;
            let all = self.nodes.len();
            let is_ready = |node: &Node| {
                let is = |replica: &Replica| {
                    replica.nodes() == all && replica.is_caught_up() && replica.votes()
                };
                node.replica.as_ref().is_some_and(is)
            };
            if self.nodes.iter().all(is_ready) {
                return Ok(self.now.since(began));
            }
        }
        Err(format!(
            "the cluster was not ready within {READY_TIMEOUT:?}"
        ))
    }

    fn step(&mut self) -> Result<(), String> {
        self.now = self.now + TICK;
        let now = self.now;
        for (a, b) in std::mem::take(&mut self.dials) {
            self.connect(a, b);
            self.connect(b, a);
        }
        for (from, to, frame) in std::mem::take(&mut self.frames) {
            let (name, node) = (self.name(from)?, &mut self.nodes[to]);
            node.wakes_at = now;
            let handled = match membership_message(&frame) {
                Some(Ok(message)) => node.swim.handle_message(now, &name, &message),
                Some(Err(error)) => Err(error),
                // Drop replication frames until the node has a replica.
                None => node
                    .replica
                    .as_mut()
                    .map_or(Ok(()), |replica| replica.handle_frame(now, &name, &frame)),
            };
            handled.map_err(|error| error.to_string())?;
        }
        for at in 0..self.nodes.len() {
            if self.nodes[at].wakes_at <= now {
                self.tick(at)?;
            }
        }
        Ok(())
    }

    fn name(&self, at: usize) -> Result<NodeId, String> {
        Ok(config(at, 0)?.node)
    }

    fn connect(&mut self, at: usize, to: usize) {
        let now = self.now;
        let Ok(name) = self.name(to) else { return };
        let node = &mut self.nodes[at];
        node.is_connected
            .resize(node.is_connected.len().max(to + 1), false);
        if !std::mem::replace(&mut node.is_connected[to], true) {
            node.swim.handle_connected(now, &name);
            if let Some(replica) = &mut node.replica {
                replica.handle_connected(now, &name);
            }
            node.wakes_at = now;
        }
    }

    /// Runs one iteration of the driver loop of node `at`.
    fn tick(&mut self, at: usize) -> Result<(), String> {
        let (now, indexes) = (self.now, &self.indexes);
        let node = &mut self.nodes[at];
        if node.swim.poll_timeout().is_some_and(|due| due <= now) {
            node.swim.handle_timeout(now);
        }
        while let Some(message) = node.swim.poll_message() {
            let frame: Bytes = membership_frame(&message.bytes);
            node.bytes += frame.len() as u64;
            self.frames.push((at, indexes[&message.to], frame));
        }
        if node.version.replace(node.swim.version()) != Some(node.swim.version()) {
            let members = node.swim.members();
            for member in members.iter().filter(|member| member.state.is_member()) {
                let to = indexes[&member.node];
                let is_connected = node.is_connected.get(to) == Some(&true);
                if to != at && !is_connected {
                    self.dials.push((at, to));
                }
            }
            if node.swim.has_joined() {
                if node.replica.is_none() {
                    let config = Config {
                        bootstrap: node.swim.has_begun(),
                        ..config(at, 0)?
                    };
                    let mut replica = Replica::start(config, &node.swim, None, now);
                    let connected = indexes
                        .iter()
                        .filter(|(_, to)| node.is_connected.get(**to) == Some(&true));
                    connected.for_each(|(peer, _)| replica.handle_connected(now, peer));
                    node.replica = Some(replica);
                }
                if let Some(replica) = &mut node.replica {
                    replica.handle_membership(now, &node.swim);
                }
            }
        }
        let mut due = node.swim.poll_timeout();
        if let Some(replica) = &mut node.replica {
            if replica.poll_timeout() <= now {
                replica.handle_timeout(now);
            }
            while replica.poll_event().is_some() {}
            let ready: Vec<NodeId> = replica.ready_peers().cloned().collect();
            for peer in ready {
                while let Some(frame) = replica.poll_transmit(now, &peer) {
                    self.frames.push((at, indexes[&peer], frame));
                }
            }
            due = due.into_iter().chain([replica.poll_timeout()]).min();
        }
        node.wakes_at = due.unwrap_or(now + READY_TIMEOUT);
        Ok(())
    }
}
