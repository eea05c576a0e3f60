//! Measures recovery after a region is partitioned while both sides keep writing.

use std::collections::BTreeSet;
use std::time::Duration;

use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{
    Membership, Replica, Swim, SwimTiming, Time, Transaction, UpdateError, membership_message,
};
use dd_testkit::Rng;

use super::{VALUE, delay, region, wan_config};
use crate::measure::distant::WanNetwork;

const REGIONS: usize = 3;
const NODES: usize = 9;
/// Time allowed for all nodes to join and receive the initial data.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// Time allowed for convergence after the partition heals.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval between convergence checks.
const TICK: Duration = Duration::from_millis(1);

const COUNTER: &[u8] = b"counter";
const SET: &[u8] = b"set";

type Text = LwwRegister<Vec<u8>>;
type Names = OrSet<String>;

/// The result of healing the partition.
#[derive(Clone, Copy, Debug)]
pub struct HealOutcome {
    /// Number of writes, made on either side during the partition, that a node is missing at the
    /// end.
    pub lost: usize,
    /// Bytes sent to the region until convergence, excluding membership traffic.
    pub bytes: u64,
    /// Size in bytes of the names and values that the other regions wrote during the partition.
    pub lacked: u64,
}

/// Partitions one of three regions for `span`. Each region has three nodes, and a random node
/// writes once per minute.
///
/// # Errors
///
/// Returns a message if a node fails or the nodes do not converge.
pub fn cut_off(span: Duration) -> Result<HealOutcome, String> {
    let mut net = WanNetwork::new(delay(REGIONS));
    for at in 0..NODES {
        let config = wan_config(at)?;
        let (node, seed) = (config.node.clone(), at as u64 + 1);
        let address = node.to_string();
        let swim = Swim::new(node, address, seed, at == 0, SwimTiming::default(), seed);
        let swim: Box<dyn Membership> = Box::new(swim.in_region(Some(region(at % REGIONS)?)));
        let replica = Replica::start(config, &*swim, None, Time::ZERO);
        net.start(replica, swim, 0..at.min(1))?;
    }
    let writes = (span.as_secs() / WRITE_INTERVAL.as_secs()) as usize;
    for number in 0..writes {
        act(&mut net, 0, |tx| prepare(tx, number))?;
    }
    net.run_until(Time::ZERO + STARTUP_TIMEOUT, |_| {})?;
    if !is_equal(&net) {
        return Err(format!(
            "the nodes did not converge within {STARTUP_TIMEOUT:?}"
        ));
    }

    let away: BTreeSet<usize> = (0..NODES)
        .filter(|at| at % REGIONS == REGIONS - 1)
        .collect();
    net.cut_off(away.clone())?;
    let (began, mut rng, mut lacked) = (net.now, Rng::new(3), 0);
    for number in 0..writes {
        net.run_until(began + WRITE_INTERVAL * number as u32, |_| {})?;
        let (at, bytes) = (rng.below(NODES), rng.range(VALUE.0, VALUE.1));
        let written = act(&mut net, at, |tx| write(tx, number, bytes))?;
        lacked += if away.contains(&at) {
            0
        } else {
            written as u64
        };
    }
    net.run_until(began + span, |_| {})?;

    let (mended, mut bytes) = (net.now, 0);
    net.heal();
    while !is_equal(&net) {
        if net.now.since(mended) > CONVERGENCE_TIMEOUT {
            return Err(format!(
                "the nodes did not converge within {CONVERGENCE_TIMEOUT:?} of healing the \
                 partition"
            ));
        }
        net.run_until(net.now + TICK, |on_delivery| {
            let comes = away.contains(&on_delivery.to) && !away.contains(&on_delivery.from);
            if comes && membership_message(on_delivery.frame).is_none() {
                bytes += on_delivery.frame.len() as u64;
            }
        })?;
    }
    let lost = net.nodes.iter().map(|node| lost(&node.replica, writes));
    Ok(HealOutcome {
        lost: lost.max().unwrap_or(0),
        bytes,
        lacked,
    })
}

fn is_equal(net: &WanNetwork) -> bool {
    let mut contexts = net.nodes.iter().map(|node| node.replica.context());
    let first = contexts.next();
    contexts.all(|context| Some(context) == first)
}

fn act<R>(
    net: &mut WanNetwork,
    at: usize,
    act: impl FnOnce(&mut Transaction<'_>) -> R,
) -> Result<R, String> {
    let done = net.with(at, |replica, now| {
        let wall = now.since_start().as_millis() as u64;
        replica.transaction::<_, UpdateError>(now, wall, |tx| Ok(act(tx)))
    })?;
    done.map_err(|error| error.to_string())
}

fn old(number: usize) -> String {
    format!("old/{number}")
}

fn new(number: usize) -> String {
    format!("new/{number}")
}

/// Writes the data that write `number` will later remove.
fn prepare(tx: &mut Transaction<'_>, number: usize) {
    match number % 5 {
        0 => drop(tx.edit::<Names>(SET).insert(&old(number))),
        1 => tx
            .edit::<Text>(old(number).as_bytes())
            .set(&vec![7; VALUE.0]),
        _ => {}
    }
}

/// Performs write `number` and returns the size of its names and values in bytes.
fn write(tx: &mut Transaction<'_>, number: usize, bytes: usize) -> usize {
    let (old, new) = (old(number), new(number));
    match number % 5 {
        0 => {
            tx.edit::<Names>(SET).remove(&old);
            old.len()
        }
        1 => {
            tx.delete(old.as_bytes());
            old.len()
        }
        2 => {
            tx.edit::<Names>(SET).insert(&new);
            new.len()
        }
        3 => {
            tx.edit::<Text>(new.as_bytes()).set(&vec![7; bytes]);
            new.len() + bytes
        }
        _ => {
            tx.edit::<PnCounter>(COUNTER).add(1);
            COUNTER.len()
        }
    }
}

/// Counts the writes that `replica` does not reflect.
fn lost(replica: &Replica, writes: usize) -> usize {
    let set = replica.view::<Names>(SET);
    let is_empty = |key: String| replica.view::<Text>(key.as_bytes()).is_empty();
    let is_lost = |number: &usize| match number % 5 {
        0 => set.contains(&old(*number)),
        1 => !is_empty(old(*number)),
        2 => !set.contains(&new(*number)),
        3 => is_empty(new(*number)),
        _ => false,
    };
    let added = (0..writes).filter(|number| number % 5 == 4).count();
    let counted = replica.view::<PnCounter>(COUNTER).value();
    (0..writes).filter(is_lost).count() + added.abs_diff(counted as usize)
}
