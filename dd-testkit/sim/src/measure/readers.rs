//! Measures how writes spread from a few members to many read replicas, which also relay to each
//! other.

use std::time::Duration;

use crdt_core::{LwwRegister, ReplicaId};
use dd_gossip::{
    Member, MemberState, ReaderMembership, Replica, Swim, SwimTiming, Time, UpdateError,
};
use dd_testkit::Rng;

use crate::measure::config;
use crate::measure::distant::{Delivery, WanNetwork};

/// Size of each written value, in bytes.
const VALUE: usize = 1000;
/// Seconds allowed for all read replicas to find a source and catch up, while the writes go on.
const STARTUP_SECS: usize = 60;
/// Time allowed for the last write to propagate.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Propagation latency and traffic for read replicas.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The time each write after the startup took to reach all nodes, in ascending order.
    pub times: Vec<Duration>,
    /// Average number of times that a read replica received each of those writes.
    pub copies: f64,
    /// Maximum number of intermediate read replicas between a read replica and a member.
    pub depth: usize,
    /// Time until every read replica had a source and the first write.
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
    /// When each write that has reached all nodes was made, and how long that took.
    times: Vec<(Time, Duration)>,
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

    /// Returns the number of writes that the read replicas lack, summed over all of them.
    fn undelivered(&self, members: usize) -> u64 {
        let written: usize = self.missing.iter().map(Vec::len).sum();
        let lacked = |seen: &Vec<usize>| written - seen.iter().sum::<usize>();
        self.seen[members..].iter().map(lacked).sum::<usize>() as u64
    }

    fn on_delivery(&mut self, on_delivery: Delivery<'_>) {
        let (now, at, replica) = (on_delivery.now, on_delivery.to, on_delivery.replica);
        for (of, id) in self.ids.iter().enumerate() {
            let newest = replica.context().max(*id) as usize;
            for event in self.seen[at][of]..newest {
                let (written, missing) = &mut self.missing[of][event];
                *missing -= 1;
                if *missing == 0 {
                    self.times.push((*written, now.since(*written)));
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
    let mut saved = Vec::new();
    for at in 0..members {
        let node = config(at, 0)?.node;
        saved.push(Member::new(
            node.clone(),
            node.to_string(),
            0,
            MemberState::Down,
        ));
    }
    for at in 0..members + readers {
        let mut config = config(at, 0)?;
        config.peers.clear();
        let (node, seed) = (config.node.clone(), at as u64 + 1);
        let address = node.to_string();
        if at < members {
            // The members write from the start, which candidates could not.
            let swim =
                Swim::new(node, address, seed, false, SwimTiming::default(), seed).resume(&saved);
            let replica = Replica::start(config, &swim, None, Time::ZERO);
            net.start(replica, Box::new(swim), 0..at)?;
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

/// Starts `readers` read replicas beside `members` members that each overwrite a value once per
/// second, and measures the writes of the `seconds` after the startup. `delays` is the minimum and
/// maximum one-way delay.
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
    let (early, writes) = (members * STARTUP_SECS, members * seconds);
    let due = |number: usize| Time::ZERO + Duration::from_secs(1) * number as u32 / members as u32;
    let mut before = 0;
    for number in 0..early + writes {
        net.run_until(due(number), |on_delivery| progress.on_delivery(on_delivery))?;
        if number == early {
            // The writes that are still on their way belong to the startup.
            before = received(&net, members) + progress.undelivered(members);
        }
        write(&mut net, &mut progress, number % members)?;
    }
    let end = net.now + CONVERGENCE_TIMEOUT;
    net.run_until(end, |on_delivery| progress.on_delivery(on_delivery))?;
    let missing = early + writes - progress.times.len();
    if missing > 0 {
        return Err(format!("{missing} writes did not reach all nodes"));
    }
    let first = (progress.times.iter()).find(|(written, _)| *written == Time::ZERO);
    let ready = first
        .map(|(_, took)| *took)
        .filter(|took| *took <= due(early).since_start())
        .ok_or_else(|| format!("a node was not ready after {STARTUP_SECS} s"))?;
    let measured = (progress.times.iter()).filter(|(written, _)| *written >= due(early));
    let mut times: Vec<Duration> = measured.map(|(_, took)| *took).collect();
    times.sort_unstable();
    let events = received(&net, members).saturating_sub(before);
    Ok(Spread {
        times,
        copies: events as f64 / (writes * readers.max(1)) as f64,
        depth: depth(&net, members),
        ready,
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
