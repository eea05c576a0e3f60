//! Measures how writes spread from a few members to many read replicas, which also relay to each
//! other.

use std::time::Duration;

use crdt_core::{LwwRegister, ReplicaId};
use dd_gossip::{ReaderMembership, Replica, Swim, SwimTiming, Time, UpdateError};
use dd_testkit::Rng;

use crate::measure::config;
use crate::measure::distant::{Delivery, WanNetwork};

/// Size of each written value, in bytes.
const VALUE: usize = 1000;
/// Time allowed for all read replicas to find a source and catch up.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Propagation latency and traffic for read replicas.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The time each write took to reach all nodes, in ascending order.
    pub times: Vec<Duration>,
    /// Average number of times that a read replica received each event.
    pub copies: f64,
    /// Maximum number of intermediate read replicas between a read replica and a member.
    pub depth: usize,
    /// Time until every read replica had a source and the initial data.
    pub ready: Duration,
}

/// Returns the one-way delay between two nodes. It is symmetric, constant, and between `min` and
/// `max`.
fn delay(a: usize, b: usize, min: Duration, max: Duration) -> Duration {
    let pair = ((a.min(b) as u64) << 32) | a.max(b) as u64;
    let share = Rng::new(pair).below(1000) as u32;
    min + (max - min) * share / 1000
}

/// Tracks which nodes have received which writes.
struct Progress {
    all: usize,
    ids: Vec<ReplicaId>,
    /// For each node, the number of events it has from each member.
    seen: Vec<Vec<usize>>,
    /// For each member's events, the write time and the number of nodes still missing it.
    missing: Vec<Vec<(Time, usize)>>,
    /// The propagation time of each write, in order of completion.
    times: Vec<Duration>,
}

impl Progress {
    fn new(all: usize, ids: Vec<ReplicaId>) -> Self {
        Self {
            all,
            seen: vec![vec![0; ids.len()]; all],
            missing: vec![Vec::new(); ids.len()],
            times: Vec::new(),
            ids,
        }
    }

    fn wrote(&mut self, now: Time, at: usize) {
        self.seen[at][at] += 1;
        self.missing[at].push((now, self.all - 1));
    }

    fn on_delivery(&mut self, on_delivery: Delivery<'_>) {
        let (now, at, replica) = (on_delivery.now, on_delivery.to, on_delivery.replica);
        for (of, id) in self.ids.iter().enumerate() {
            let newest = replica.context().max(*id) as usize;
            for event in self.seen[at][of]..newest {
                let (written, missing) = &mut self.missing[of][event];
                *missing -= 1;
                if *missing == 0 {
                    self.times.push(now.since(*written));
                }
            }
            self.seen[at][of] = self.seen[at][of].max(newest);
        }
    }
}

/// Starts the members, and read replicas that use them as seeds.
fn start(
    members: usize,
    readers: usize,
    delays: (Duration, Duration),
) -> Result<WanNetwork, String> {
    let mut net = WanNetwork::new(move |a, b| delay(a, b, delays.0, delays.1));
    for at in 0..members + readers {
        let mut config = config(at, 0)?;
        config.peers.clear();
        let (node, seed) = (config.node.clone(), at as u64 + 1);
        let address = node.to_string();
        if at < members {
            let swim = Swim::new(node, address, seed, at == 0, SwimTiming::default(), seed);
            let replica = Replica::new(config, Time::ZERO);
            net.start(replica, Box::new(swim), 0..at.min(1))?;
        } else {
            let membership = ReaderMembership::new(node, address, seed);
            let replica = Replica::reader(config, None, Time::ZERO);
            net.start(replica, Box::new(membership), 0..members)?;
        }
    }
    Ok(net)
}

fn write(net: &mut WanNetwork, progress: &mut Progress, at: usize) -> Result<(), String> {
    let key = net.nodes[at].replica.node().clone();
    let written = net.with(at, |replica, now| {
        let wall = now.since_start().as_millis() as u64;
        let key = key.as_str().as_bytes();
        replica.update::<LwwRegister<Vec<u8>>, _, UpdateError>(now, wall, key, |register| {
            register.set(&vec![7; VALUE]);
            Ok(())
        })
    })?;
    progress.wrote(net.now, at);
    written.map_err(|error| error.to_string())
}

/// Runs `members` members that each write once per second, along with `readers` read replicas.
/// `delays` is the minimum and maximum one-way delay.
///
/// # Errors
///
/// Returns a message if a replica fails or a write does not reach all nodes.
pub fn spread(
    members: usize,
    readers: usize,
    seconds: usize,
    delays: (Duration, Duration),
) -> Result<Spread, String> {
    let mut net = start(members, readers, delays)?;
    let ids = net.nodes[..members]
        .iter()
        .map(|node| node.replica.replica_id());
    let mut progress = Progress::new(members + readers, ids.collect());
    for at in 0..members {
        write(&mut net, &mut progress, at)?;
    }
    let start = Time::ZERO + STARTUP_TIMEOUT;
    net.run_until(start, |on_delivery| progress.on_delivery(on_delivery))?;
    if progress.times.len() < members {
        return Err(format!(
            "a node is still missing the initial writes after {STARTUP_TIMEOUT:?}"
        ));
    }
    let ready = std::mem::take(&mut progress.times).into_iter().max();
    let before = received(&net, members);
    let writes = members * seconds;
    for write_number in 0..writes {
        let now = start + Duration::from_secs(1) * write_number as u32 / members as u32;
        net.run_until(now, |on_delivery| progress.on_delivery(on_delivery))?;
        write(&mut net, &mut progress, write_number % members)?;
    }
    let end = net.now + Duration::from_secs(5);
    net.run_until(end, |on_delivery| progress.on_delivery(on_delivery))?;
    let (after, mut times) = (received(&net, members), progress.times);
    if times.len() != writes {
        let missing = writes - times.len();
        return Err(format!(
            "{missing} of {writes} writes did not reach all nodes"
        ));
    }
    times.sort_unstable();
    Ok(Spread {
        times,
        copies: (after - before) as f64 / (writes * readers.max(1)) as f64,
        depth: depth(&net, members),
        ready: ready.unwrap_or_default(),
    })
}

/// Returns the total number of events received by read replicas.
fn received(net: &WanNetwork, members: usize) -> u64 {
    let readers = net.nodes[members..].iter();
    readers
        .map(|node| node.replica.counts().events_received)
        .sum()
}

/// Returns the maximum number of intermediate read replicas between a read replica and a member.
fn depth(net: &WanNetwork, members: usize) -> usize {
    let steps = |mut at: usize| {
        let mut steps = 0;
        while let Some(source) = net.source(at).filter(|_| steps < net.nodes.len()) {
            if source < members {
                break;
            }
            (at, steps) = (source, steps + 1);
        }
        steps
    };
    (members..net.nodes.len()).map(steps).max().unwrap_or(0)
}
