//! Runs the same workload on `chitchat` and on this store, side by side.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Args;
use dd_extension::types::LwwRegister;
use dd_extension::{Keys, Store, StoreConfig};

use super::redis_setup::CpuTimes;
use super::report::{About, Cell, Column, Output, Report, cells, median, number, text};
use super::threads::{self, Node};
use super::traffic;
use dd_processes::cargo::cargo;

const VALUES: Keys<LwwRegister<String>> = Keys::with_prefix("value/");
/// Time for the anti-entropy interval to back off to its maximum.
const SETTLE_TIME: Duration = Duration::from_secs(15);
/// Time for the other nodes to acknowledge a change.
const ACK_DELAY: Duration = Duration::from_millis(100);
const COLUMNS: [Column; 14] = [
    text("", 24),
    number("nodes", "", 0),
    number("all met", "s", 2),
    number("idle, frames", "B/s node", 0),
    number("idle, UDP", "B/s node", 0),
    number("change at all", "ms", 1),
    number("change, frames", "B/receiver", 0),
    number("change, UDP", "B/receiver", 0),
    number("keys at all", "s", 2),
    number("keys, frames", "B/key,recv", 0),
    number("keys, UDP", "B/key,recv", 0),
    number("all write, UDP", "B/s node", 0),
    number("all write, CPU", "% core", 2),
    number("all write, at all", "ms", 1),
];

/// Compare with `chitchat`: traffic while idle, for a single change, for a bulk write, and while all
/// nodes write
#[derive(Debug, Args)]
pub(crate) struct Chitchat {
    /// Cluster sizes to measure
    #[arg(long, value_delimiter = ',', default_value = "3,10,40")]
    nodes: Vec<usize>,
    /// Number of keys that the first node writes
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// Duration of the measurements of idle nodes, and of nodes that all write, in seconds
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// How long to keep measuring chitchat's traffic after a change, in seconds
    #[arg(long, default_value_t = 3)]
    settle: u64,
    /// Number of keys to change, one at a time
    #[arg(long, default_value_t = 5)]
    changes: usize,
}

impl Chitchat {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "chitchat and this store, idle: bytes per second and node".to_owned(),
            counted: format!(
                "In-process nodes on loopback with default settings, gossiping every second. \
                 This store backs off to 8 s while nothing changes; a second row disables the \
                 backoff. The first node writes {} keys of 22 bytes with 16-byte values, in \
                 random order. UDP: datagram payload, including failure detection, and for this \
                 store TLS, QUIC, acknowledgements and keep-alives in a full mesh. Frames: what \
                 our replicas pass to QUIC. Idle: measured with all keys present, for {} s. \
                 Change: median over {} single-key changes (4 times as many for this store) of \
                 the bytes above idle per receiver, until {} s after all nodes have the change \
                 (0.1 s for this store, which sends nothing about it after that). All write: each \
                 node overwrites its own key with 100 random hex digits once a second. The CPU \
                 time is per node, and a change is timed beside those writes. V1 compresses \
                 digests; V0 is the format that older versions read.",
                self.keys, self.seconds, self.changes, self.settle
            ),
            columns: &COLUMNS,
        });
        for nodes in &self.nodes {
            let defaults = StoreConfig::default();
            let mut steady = defaults;
            steady.timing.exchange_idle = steady.timing.exchange;
            for (what, config) in [("this store", defaults), ("this store, every 1 s", steady)] {
                report.row(self.measure(what, *nodes, config)?)?;
            }
            for version in [0, 1] {
                let (nodes, keys, changes) = (*nodes as u64, self.keys as u64, self.changes as u64);
                let numbers = [version, nodes, keys, self.seconds, self.settle, changes];
                report.rows_of(
                    cargo()
                        .args(["run", "--release", "--quiet", "--package", "benches"])
                        .args(["--features", "chitchat", "--bin", "run-chitchat", "--"])
                        .args(numbers.map(|number| number.to_string())),
                )?;
            }
        }
        report.note(
            "How chitchat differs: it compresses keys and values together, and sends no dots \
             because each key has a single writer. It is connectionless, so it has no TLS, \
             acknowledgements or keep-alives (its traffic is unencrypted and accepted from any \
             sender). It forwards a change from node to node, one hop per round, whereas this \
             store sends it from the writer to every node at once and each acknowledges it. This \
             experiment does not measure how much each of these contributes.",
        );
        Ok(report)
    }

    fn measure(&self, what: &str, count: usize, config: StoreConfig) -> Result<Vec<Cell>> {
        let began = Instant::now();
        let nodes = threads::start_members(count, config)?;
        let met = began.elapsed().as_secs_f64();

        let (before, began) = (traffic::sent(&nodes)?, Instant::now());
        let set = |store: &Store, key: usize, value: usize| -> Result<()> {
            let (key, value) = (spread(key), spread(value));
            Ok(store.update(&VALUES.key(key), |register| register.set(&value))?)
        };
        for at in 0..self.keys {
            set(&nodes[0].store, at, at + self.keys)?;
        }
        threads::equal(&nodes)?;
        let (filled, fill) = (
            began.elapsed().as_secs_f64(),
            traffic::sent(&nodes)?.since(before),
        );

        sleep(SETTLE_TIME);
        let idle = traffic::idle(&nodes, Duration::from_secs(self.seconds))?;
        let change = |store: &Store, at: usize| set(store, at * 7919 % self.keys, at);
        let [time, frames, udp] =
            traffic::changes(&nodes, 4 * self.changes, ACK_DELAY, &idle, change)?;
        let [busy_udp, busy_cpu, busy_time] = self.measure_writers(&nodes, change)?;
        nodes.into_iter().try_for_each(Node::stop)?;
        let (each, receivers) = (count as f64, count as f64 - 1.0);
        let keys = self.keys as f64 * receivers;
        Ok(cells![
            what,
            count,
            met,
            idle.frames / each,
            idle.udp / each,
            time,
            frames / receivers,
            udp / receivers,
            filled,
            fill.frames as f64 / keys,
            fill.udp as f64 / keys,
            busy_udp,
            busy_cpu,
            busy_time,
        ])
    }

    /// Lets all nodes write. Returns the UDP bytes per second and the percentage of a core for one
    /// node, and the milliseconds until all have a `change`.
    fn measure_writers(
        &self,
        nodes: &[Node],
        change: impl Fn(&Store, usize) -> Result<()>,
    ) -> Result<[Option<f64>; 3]> {
        let is_done = AtomicBool::new(false);
        let write = || -> Result<()> {
            let began = Instant::now();
            for (at, node) in nodes.iter().cycle().enumerate() {
                let due = Duration::from_secs(at as u64) / nodes.len() as u32;
                sleep(due.saturating_sub(began.elapsed()));
                if is_done.load(Ordering::Relaxed) {
                    break;
                }
                let digits: String = (0..7).map(|part| spread(at * 7 + part)).collect();
                let (key, value) = (format!("own{}", at % nodes.len()), digits[..100].to_owned());
                node.store.update(&VALUES.key(key), |it| it.set(&value))?;
            }
            Ok(())
        };
        let measure = || {
            sleep(Duration::from_secs(self.settle));
            let cpu_times = || CpuTimes::of([std::process::id()].into_iter());
            let (before, span) = (cpu_times(), Duration::from_secs(self.seconds));
            let udp = traffic::idle(nodes, span)?.udp / nodes.len() as f64;
            let cpu = cpu_times().since(&before);
            let cpu = cpu.map(|used| used.div_duration_f64(span) * 100.0 / nodes.len() as f64);
            let mut times = Vec::new();
            for at in 0..4 * self.changes {
                sleep(ACK_DELAY);
                let began = Instant::now();
                change(&nodes[0].store, at)?;
                let token = nodes[0].store.token()?;
                let waiting = tokio::runtime::Builder::new_current_thread().build()?;
                for node in nodes {
                    waiting.block_on(node.store.caught_up_to(&token))?;
                }
                times.push(began.elapsed().as_secs_f64() * 1e3);
            }
            Ok([Some(udp), cpu, Some(median(times))])
        };
        std::thread::scope(|threads| {
            let writer = threads.spawn(write);
            let measured = measure();
            is_done.store(true, Ordering::Relaxed);
            writer
                .join()
                .map_err(|_| anyhow!("the writer panicked"))??;
            measured
        })
    }
}

/// Maps `at` to a pseudo-random 64-bit number in hexadecimal.
pub(super) fn spread(at: usize) -> String {
    format!("{:016x}", (at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}
