//! Measures cluster startup, including membership, until all nodes are connected and ready.

use std::time::Duration;

use dd_gossip::{Config, Replica, Swim, SwimTiming};

use super::TICK;
use crate::measure::config;
use crate::measure::distant::{Node, WanNetwork};

/// Number of seed nodes.
const SEEDS: usize = 3;
/// Time allowed for each node to become ready. They join one after another.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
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
    let mut cluster = Cluster {
        net: WanNetwork::new(|_, _| TICK),
        bytes: vec![0; nodes + 1],
    };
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

struct Cluster {
    net: WanNetwork,
    /// The bytes that each node has sent.
    bytes: Vec<usize>,
}

impl Cluster {
    fn add(&mut self, at: usize) -> Result<(), String> {
        let config = Config {
            bootstrap: at == 0,
            ..config(at, 0)?
        };
        let address = format!("10.0.{}.{}:7400", at / 250, at % 250);
        let (node, timing) = (config.node.clone(), SwimTiming::default());
        let swim = Swim::new(node, address, 1, at == 0, timing, config.nonce);
        let replica = Replica::start(config, &swim, None, self.net.now);
        self.net.start(replica, Box::new(swim), 0..SEEDS.min(at))?;
        Ok(())
    }

    /// Returns the average bytes sent by the first `nodes` nodes.
    fn sent(&self, nodes: usize) -> f64 {
        self.bytes[..nodes].iter().sum::<usize>() as f64 / nodes as f64
    }

    fn run(&mut self, span: Duration) -> Result<(), String> {
        self.net.run_until(self.net.now + span, |delivery| {
            self.bytes[delivery.from] += delivery.frame.len();
        })
    }

    fn run_until_ready(&mut self) -> Result<Duration, String> {
        let (began, all) = (self.net.now, self.net.nodes.len());
        let timeout = JOIN_TIMEOUT * all as u32;
        let is_ready = |Node { replica, .. }: &Node| {
            replica.nodes() == all && replica.is_caught_up() && replica.votes()
        };
        while self.net.now.since(began) < timeout {
            self.run(TICK * 50)?;
            if self.net.nodes.iter().all(is_ready) {
                return Ok(self.net.now.since(began));
            }
        }
        Err(format!("the cluster was not ready within {timeout:?}"))
    }
}
