//! Benchmarks for operations on a store replica.

use std::hint::black_box;

use benches::spread;
use crdt_core::{LwwRegister, OrSet, PnCounter};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time, UpdateError};

use crate::counted;

/// Number of operations that are counted together.
pub(crate) const BATCH: u64 = 1_000;
const SET: &[u8] = b"set";
/// A TTL that outlasts every benchmark.
const TTL_MILLIS: u64 = 86_400_000;

/// The fixed time at which local operations run.
const NOW: Time = Time::ZERO;

pub(crate) fn replica(at: u64) -> Replica {
    Replica::new(config(at), NOW)
}

pub(crate) fn config(at: u64) -> Config {
    let node = |at: u64| -> NodeId { format!("n{at}").parse().expect("a name") };
    Config {
        peers: vec![node(0), node(1)],
        limits: crdt_core::Limits::default(),
        ..Config::new(
            "bench".parse::<ClusterId>().expect("a name"),
            node(at),
            crdt_core::ReplicaId::new(at + 1, 1),
            at + 1,
        )
    }
}

fn key(n: u64) -> [u8; 16] {
    let mut key = *b"counter/        ";
    key[8..].copy_from_slice(&spread(n).to_be_bytes());
    key
}

pub(crate) fn add(replica: &mut Replica, n: u64) {
    let added = replica.update::<PnCounter, _, UpdateError>(NOW, 0, &key(n), |counter| {
        counter.add(1);
        Ok(())
    });
    added.expect("a counter has no limits");
}

pub(crate) fn set(replica: &mut Replica, n: u64) {
    let set = replica.update::<LwwRegister<u64>, _, UpdateError>(NOW, n, &key(n), |register| {
        register.set(&n);
        Ok(())
    });
    set.expect("the value is within the limits");
}

fn insert(replica: &mut Replica, n: u64) {
    let inserted =
        replica.update::<OrSet<u64>, _, UpdateError>(NOW, 0, SET, |set| Ok(set.insert(&spread(n))));
    inserted.expect("the value is within the limits");
}

fn counters(size: u64) -> Replica {
    let mut replica = replica(0);
    // Fill twice, so that few of the counted writes make a sequence number one byte longer.
    (0..2 * size).for_each(|n| add(&mut replica, n % size));
    replica
}

/// Returns `BATCH` distinct numbers below `size`, in scattered order.
pub(crate) fn some(size: u64) -> impl Iterator<Item = u64> {
    (0..BATCH).map(move |n| n * 7919 % size)
}

fn count_each(
    mut replica: Replica,
    numbers: impl Iterator<Item = u64>,
    one: fn(&mut Replica, u64),
) -> usize {
    let numbers: Vec<u64> = numbers.collect();
    counted(&mut || numbers.iter().for_each(|n| one(&mut replica, *n)));
    numbers.len()
}

pub(crate) fn add_new(size: u64) -> usize {
    count_each(counters(size), size..size + BATCH, add)
}

pub(crate) fn add_existing(size: u64) -> usize {
    count_each(counters(size), some(size), add)
}

/// Like [`add_existing`], after another key has been given a deadline.
pub(crate) fn add_beside_ttl(size: u64) -> usize {
    let mut replica = counters(size);
    set_with_ttl(&mut replica, size);
    count_each(replica, some(size), add)
}

/// Writes a register and its deadline together, as a session store does.
fn set_with_ttl(replica: &mut Replica, n: u64) {
    let written = replica.update_keys::<_, UpdateError>(NOW, n, |tx| {
        tx.edit::<LwwRegister<u64>>(&key(n)).set(&n);
        tx.begin_life(&key(n), Some(n + TTL_MILLIS));
        Ok(())
    });
    written.expect("the value is within the limits");
}

pub(crate) fn overwrite_with_ttl(size: u64) -> usize {
    let mut replica = replica(0);
    (0..size).for_each(|n| set_with_ttl(&mut replica, n));
    count_each(replica, some(size), set_with_ttl)
}

pub(crate) fn value(size: u64) -> usize {
    count_each(counters(size), some(size), |replica, n| {
        black_box(replica.view::<PnCounter>(&key(n)).value());
    })
}

pub(crate) fn delete_key(replica: &mut Replica, n: u64) {
    let deleted = replica.delete(NOW, &key(n));
    black_box(deleted.expect("the key is within the limits"));
}

pub(crate) fn delete(size: u64) -> usize {
    count_each(counters(size), some(size), delete_key)
}

pub(crate) fn overwrite(size: u64) -> usize {
    let mut replica = replica(0);
    (0..size).for_each(|n| set(&mut replica, n));
    count_each(replica, some(size), set)
}

pub(crate) fn overwrite_others(size: u64) -> usize {
    let mut other = replica(1);
    (0..size).for_each(|n| set(&mut other, n));
    let replica = Replica::restore(config(0), other.state(), NOW);
    count_each(replica, some(size), set)
}

fn elements(size: u64) -> Replica {
    let mut replica = replica(0);
    (0..size).for_each(|n| insert(&mut replica, n));
    replica
}

pub(crate) fn insert_new(size: u64) -> usize {
    count_each(elements(size), size..size + BATCH, insert)
}

pub(crate) fn remove(size: u64) -> usize {
    count_each(elements(size), some(size), |replica, n| {
        let removed = replica
            .update::<OrSet<u64>, _, UpdateError>(NOW, 0, SET, |set| Ok(set.remove(&spread(n))));
        assert!(removed.expect("a set has no limits"));
    })
}

pub(crate) fn contains(size: u64) -> usize {
    count_each(elements(size), some(size), |replica, n| {
        black_box(replica.view::<OrSet<u64>>(SET).contains(&spread(n)));
    })
}

/// Counts the instructions that a receiving replica spends on merging a batch of new counters. Each
/// new event counts as one operation.
pub(crate) fn merge_new(size: u64) -> usize {
    merge(size, size..size + BATCH, add)
}

pub(crate) fn merge_changed(size: u64) -> usize {
    merge(size, some(size), add)
}

pub(crate) fn merge_deleted(size: u64) -> usize {
    merge(size, some(size), delete_key)
}

fn merge(size: u64, numbers: impl Iterator<Item = u64>, one: fn(&mut Replica, u64)) -> usize {
    let mut pair = [counters(size), replica(1)];
    sync_replicas(&mut pair, false);
    let numbers: Vec<u64> = numbers.collect();
    numbers.iter().for_each(|n| one(&mut pair[0], *n));
    sync_replicas(&mut pair, true);
    numbers.len()
}

/// Connects the replicas, syncs them, and disconnects them. If `counts` is set, counts the second
/// replica's frame handling.
fn sync_replicas(pair: &mut [Replica; 2], counts: bool) {
    let nodes = [pair[0].node().clone(), pair[1].node().clone()];
    let mut now = NOW;
    for at in 0..2 {
        pair[at].handle_connected(now, &nodes[1 - at]);
    }
    while pair[0].status().context_hash != pair[1].status().context_hash {
        now = now + std::time::Duration::from_millis(50);
        for replica in pair
            .iter_mut()
            .filter(|replica| replica.poll_timeout() <= now)
        {
            replica.handle_timeout(now);
        }
        loop {
            let frames = [0, 1].map(|at: usize| pair[at].poll_transmit(now, &nodes[1 - at]));
            let any = frames.iter().any(Option::is_some);
            for (at, frame) in frames.into_iter().enumerate() {
                let Some(frame) = frame else { continue };
                let to = &mut pair[1 - at];
                let mut handle = || to.handle_frame(now, &nodes[at], &frame).expect("a frame");
                if counts && at == 0 {
                    counted(&mut handle);
                } else {
                    handle();
                }
                while to.poll_event().is_some() {}
            }
            if !any {
                break;
            }
        }
    }
    for at in 0..2 {
        pair[at].handle_disconnected(now, &nodes[1 - at]);
    }
}
