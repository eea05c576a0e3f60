//! Measures write propagation latency in a fully connected, multi-region cluster.

mod cutoff;
mod round_trips;

use std::time::Duration;

use crdt_core::LwwRegister;
use crdt_core::kernel::Dot;
use dd_gossip::{
    Config, Member, MemberState, NameError, Region, Replica, Time, Timing, UpdateError,
    carries_data,
};
use dd_testkit::Rng;

use crate::measure::config;
use crate::measure::distant::{Delivery, FixedMembers, WanNetwork};

pub use cutoff::{HealOutcome, cut_off};
pub use round_trips::REGIONS;

/// Minimum and maximum value size, in bytes.
const VALUE: (usize, usize) = (100, 1000);
/// Minimum one-way delay within a region. The maximum is twice this.
const LOCAL_DELAY: Duration = Duration::from_micros(250);
/// Time allowed for all nodes to connect and compare contexts.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed for the last write to propagate.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Propagation latency and redundancy.
#[derive(Clone, Debug)]
pub struct Spread {
    /// The time each write took to reach all nodes, in ascending order.
    pub times: Vec<Duration>,
    /// Average number of times that a node received each event.
    pub copies: f64,
}

/// A write that has not reached all nodes yet.
struct PendingWrite {
    event: Dot,
    written: Time,
    lacks: Vec<bool>,
    missing: usize,
}

/// Tracks pending and fully propagated writes.
#[derive(Default)]
struct Progress {
    open: Vec<PendingWrite>,
    times: Vec<Duration>,
}

impl Progress {
    fn on_delivery(&mut self, on_delivery: Delivery<'_>) {
        let (at, replica) = (on_delivery.to, on_delivery.replica);
        // Only data frames can deliver events.
        if carries_data(on_delivery.frame) {
            for open in &mut self.open {
                if open.lacks[at] && replica.context().contains(open.event) {
                    open.lacks[at] = false;
                    open.missing -= 1;
                }
            }
            let times = &mut self.times;
            self.open.retain(|open| {
                if open.missing == 0 {
                    times.push(on_delivery.now.since(open.written));
                }
                open.missing > 0
            });
        }
    }
}

/// Returns the region with index `number`.
fn region(number: usize) -> Result<Region, String> {
    let region = round_trips::name(number).parse();
    region.map_err(|error: NameError| error.to_string())
}

/// Returns the one-way delay function for nodes assigned round-robin to `regions` regions.
fn delay(regions: usize) -> impl FnMut(usize, usize) -> Duration {
    let mut rng = Rng::new(1);
    move |a, b| {
        let (a, b) = (a % regions, b % regions);
        let (least, more) = if a == b {
            (LOCAL_DELAY, LOCAL_DELAY)
        } else {
            let least = round_trips::one_way(a, b);
            (least, least / 50)
        };
        least + more * rng.below(1000) as u32 / 1000
    }
}

/// Returns a node configuration with the longer timeouts of `dd-node --region`.
fn wan_config(at: usize) -> Result<Config, String> {
    let timing = Timing {
        relay: Duration::from_secs(2),
        exchange: Duration::from_secs(3),
        exchange_idle: Duration::from_secs(15),
        retry: Duration::from_secs(15),
        hold: Duration::from_secs(1),
        ..Timing::default()
    };
    Ok(Config {
        timing,
        ..config(at, 0)?
    })
}

/// Starts nodes that already know each other.
fn start(nodes: usize, regions: usize) -> Result<WanNetwork, String> {
    // Connection setup is not measured, and is much faster to simulate one node at a time.
    let mut net = WanNetwork::new(|_, _| Duration::ZERO);
    let configs = (0..nodes).map(wan_config);
    let configs: Vec<Config> = configs.collect::<Result<_, _>>()?;
    let member = |(at, config): (usize, &Config)| -> Result<Member, String> {
        let member = Member::new(config.node.clone(), String::new(), 1, MemberState::Up);
        Ok(member.in_region(Some(region(at % regions)?)))
    };
    let members = configs.iter().enumerate().map(member);
    let members: Vec<Member> = members.collect::<Result<_, _>>()?;
    for config in configs {
        // The cluster is new, so there are no earlier writes to catch up on.
        let config = Config {
            bootstrap: true,
            ..config
        };
        let replica = Replica::new(config, Time::ZERO);
        net.start(replica, Box::new(FixedMembers(members.clone())), [])?;
        net.run_until(net.now, |_| {})?;
    }
    net.delay = Box::new(delay(regions));
    Ok(net)
}

fn write(
    net: &mut WanNetwork,
    progress: &mut Progress,
    at: usize,
    bytes: usize,
) -> Result<(), String> {
    let key = net.nodes[at].replica.node().clone();
    let (event, written) = net.with(at, |replica, now| {
        let wall = now.since_start().as_millis() as u64;
        let key = key.as_str().as_bytes();
        let written =
            replica.update::<LwwRegister<Vec<u8>>, _, UpdateError>(now, wall, key, |register| {
                register.set(&vec![7; bytes]);
                Ok(())
            });
        let own = replica.replica_id();
        (Dot::new(own, replica.context().max(own)), written)
    })?;
    written.map_err(|error| error.to_string())?;
    let mut lacks = vec![true; net.nodes.len()];
    lacks[at] = false;
    progress.open.push(PendingWrite {
        event,
        written: net.now,
        missing: lacks.len() - 1,
        lacks,
    });
    Ok(())
}

/// Runs `nodes` nodes in `regions` of the [`REGIONS`], with a total of `rate` writes per second.
///
/// Each write goes to a random node. At most `rate` distinct nodes write, because every writer adds
/// an entry to the contexts.
///
/// # Errors
///
/// Returns a message if a replica fails or a node is missing data at the end.
pub fn spread(nodes: usize, regions: usize, rate: usize, seconds: usize) -> Result<Spread, String> {
    let mut net = start(nodes, regions)?;
    let (mut progress, mut rng) = (Progress::default(), Rng::new(2));
    let start = Time::ZERO + STARTUP_TIMEOUT;
    net.run_until(start, |on_delivery| progress.on_delivery(on_delivery))?;
    let before = received(&net);
    let (writes, writers) = (rate * seconds, nodes.min(rate));
    for number in 0..writes {
        let now = start + Duration::from_secs(1) * number as u32 / rate as u32;
        net.run_until(now, |on_delivery| progress.on_delivery(on_delivery))?;
        let bytes = rng.range(VALUE.0, VALUE.1);
        write(&mut net, &mut progress, rng.below(writers), bytes)?;
    }
    net.run_until(net.now + CONVERGENCE_TIMEOUT, |on_delivery| {
        progress.on_delivery(on_delivery)
    })?;
    if !progress.open.is_empty() {
        let missing = progress.open.len();
        return Err(format!(
            "{missing} of {writes} writes did not reach all nodes"
        ));
    }
    let mut times = progress.times;
    times.sort_unstable();
    let copies = (received(&net) - before) as f64 / (writes * (nodes - 1)) as f64;
    let first = net.nodes[0].replica.context();
    let mut contexts = net.nodes.iter().map(|node| node.replica.context());
    match contexts.all(|context| context == first) {
        true => Ok(Spread { times, copies }),
        false => Err("the nodes did not converge".to_owned()),
    }
}

/// Returns the total number of events received by all nodes.
fn received(net: &WanNetwork) -> u64 {
    let nodes = net.nodes.iter();
    nodes
        .map(|node| node.replica.counts().events_received)
        .sum()
}
