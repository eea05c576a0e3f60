//! Building a push on one replica and applying it on another, without I/O.

use std::time::{Duration, Instant};

use benches::spread;
use crdt_core::{LwwRegister, ReplicaId};
use criterion::{BenchmarkId, Criterion, Throughput};
use dd_gossip::{Config, NodeId, Replica, Time, UpdateError};

/// Number of keys that the writes cycle through.
const KEYS: u64 = 10_000;

/// Time spent in the two halves of replication.
#[derive(Default)]
struct Elapsed {
    push: Duration,
    apply: Duration,
}

struct Pair {
    writer: Replica,
    peer: Replica,
    now: Time,
    writes: u64,
}

impl Pair {
    /// Returns two connected replicas that hold the same `KEYS` keys.
    fn new() -> Self {
        let names: [NodeId; 2] = ["a", "b"].map(|name| name.parse().expect("the name is valid"));
        let [writer, peer] = [0, 1].map(|index| {
            let cluster = "bench".parse().expect("the name is valid");
            let id = index as u64 + 1;
            let config = Config {
                peers: names.to_vec(),
                ..Config::new(cluster, names[index].clone(), ReplicaId::new(id, 1), id)
            };
            let mut replica = Replica::new(config, Time::ZERO);
            replica.handle_connected(Time::ZERO, &names[1 - index]);
            replica
        });
        let mut pair = Self {
            writer,
            peer,
            now: Time::ZERO,
            writes: 0,
        };
        pair.replicate(0);
        while pair.writes < KEYS {
            pair.replicate(100);
        }
        pair
    }

    /// Overwrites `count` keys with 100-byte values and delivers frames until both sides are idle.
    fn replicate(&mut self, count: u64) -> Elapsed {
        for n in self.writes..self.writes + count {
            let key = spread(n % KEYS).to_be_bytes().map(|byte| byte | 0x20);
            let value = format!("{n:0100}");
            self.writer
                .update::<LwwRegister<String>, _, UpdateError>(self.now, n, &key, |register| {
                    register.set(&value);
                    Ok(())
                })
                .expect("the value is within the limits");
        }
        self.writes += count;
        self.now = self.now + Duration::from_millis(2);
        let Self {
            writer, peer, now, ..
        } = self;
        for replica in [&mut *writer, &mut *peer] {
            replica.handle_timeout(*now);
            while replica.poll_event().is_some() {}
        }

        let mut elapsed = Elapsed::default();
        loop {
            let start = Instant::now();
            let push = writer.poll_transmit(*now, peer.node());
            elapsed.push += start.elapsed();
            if let Some(frame) = &push {
                let start = Instant::now();
                let applied = peer.handle_frame(*now, writer.node(), frame);
                elapsed.apply += start.elapsed();
                applied.expect("the frame is valid");
            }
            if let Some(reply) = peer.poll_transmit(*now, writer.node()) {
                let handled = writer.handle_frame(*now, peer.node(), &reply);
                handled.expect("the frame is valid");
            } else if push.is_none() {
                assert!(peer.has_seen(writer.context()), "the push is incomplete");
                return elapsed;
            }
        }
    }
}

pub(crate) fn bench(c: &mut Criterion) {
    let mut pair = Pair::new();
    let mut group = c.benchmark_group("replication");
    for writes in [1, 100] {
        group.throughput(Throughput::Elements(writes));
        group.bench_function(BenchmarkId::new("push", writes), |b| {
            b.iter_custom(|rounds| (0..rounds).map(|_| pair.replicate(writes).push).sum());
        });
        group.bench_function(BenchmarkId::new("apply", writes), |b| {
            b.iter_custom(|rounds| (0..rounds).map(|_| pair.replicate(writes).apply).sum());
        });
    }
    group.finish();
}
