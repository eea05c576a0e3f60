//! Benchmarks the initial sync of an empty node, for several store sizes.
//!
//! For both sender and receiver, reports the time per key and the longest single step, which blocks
//! readers and writers. Run with `cargo xtask bench first-sync`.

use std::time::Duration;

use benches::spread;
use crdt_core::{PnCounter, ReplicaId};
use dd_gossip::{ClusterId, Config, NodeId, Replica, Time, UpdateError};

fn main() {
    let sizes = std::env::args().skip(1);
    println!(
        "{:>12} {:>12} {:>12} {:>14} {:>14}",
        "counters", "sender", "receiver", "longest step", "longest step"
    );
    for size in sizes {
        let keys = size
            .replace('_', "")
            .parse()
            .expect("the argument must be a number of counters");
        let [sender, receiver] = sync(keys);
        let each = |side: &Side| side.all.as_secs_f64() * 1e6 / keys as f64;
        let longest = |side: &Side| side.longest.as_secs_f64() * 1e3;
        println!(
            "{keys:>12} {:>9.2} us {:>9.2} us {:>11.2} ms {:>11.2} ms",
            each(&sender),
            each(&receiver),
            longest(&sender),
            longest(&receiver)
        );
    }
}

/// The CPU time used by one replica: in total, and in its longest step.
#[derive(Clone, Copy, Debug, Default)]
struct Side {
    all: Duration,
    longest: Duration,
}

impl Side {
    fn time<R>(&mut self, step: impl FnOnce() -> R) -> R {
        let began = cpu_time();
        let result = step();
        let took = cpu_time().saturating_sub(began);
        self.all += took;
        self.longest = took.max(self.longest);
        result
    }
}

/// Returns this thread's CPU time, which unlike wall time excludes other processes.
#[cfg(unix)]
fn cpu_time() -> Duration {
    use rustix::time::{ClockId, clock_gettime};
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(not(unix))]
fn cpu_time() -> Duration {
    static START: std::sync::LazyLock<std::time::Instant> =
        std::sync::LazyLock::new(std::time::Instant::now);
    START.elapsed()
}

fn replica(at: u64) -> Replica {
    let node = |at: u64| -> NodeId { format!("n{at}").parse().expect("a name") };
    let config = Config {
        peers: vec![node(0), node(1)],
        // Same as `CHUNK_SIZE` in `dd-store`. Each step produces or handles one frame.
        chunk: 4 * 1024,
        ..Config::new(
            "bench".parse::<ClusterId>().expect("a name"),
            node(at),
            ReplicaId::new(at + 1, 1),
            at + 1,
        )
    };
    Replica::new(config, Time::ZERO)
}

/// Syncs `keys` counters to an empty replica, and returns the sender's and receiver's times.
fn sync(keys: u64) -> [Side; 2] {
    let mut replicas = [0, 1].map(replica);
    let mut now = Time::ZERO;
    for n in 0..keys {
        let key = format!("{:016x}", spread(n));
        let added =
            replicas[0].update::<PnCounter, _, UpdateError>(now, 0, key.as_bytes(), |counter| {
                counter.add(1);
                Ok(())
            });
        added.expect("a counter has no limits");
    }
    while replicas[0].poll_event().is_some() {}
    let names = [0, 1].map(|at: usize| replicas[at].node().clone());
    for at in 0..2 {
        replicas[at].handle_connected(now, &names[1 - at]);
    }
    let mut sides = [Side::default(); 2];
    while replicas[0].context() != replicas[1].context() {
        now = now + Duration::from_millis(1);
        for (replica, side) in replicas.iter_mut().zip(&mut sides) {
            side.time(|| replica.handle_timeout(now));
        }
        loop {
            let mut any = false;
            for at in 0..2 {
                let frame = sides[at].time(|| replicas[at].poll_transmit(now, &names[1 - at]));
                if let Some(frame) = frame {
                    any = true;
                    let (to, side) = (&mut replicas[1 - at], &mut sides[1 - at]);
                    side.time(|| to.handle_frame(now, &names[at], &frame).expect("a frame"));
                    while to.poll_event().is_some() {}
                }
            }
            if !any {
                break;
            }
        }
    }
    sides
}
