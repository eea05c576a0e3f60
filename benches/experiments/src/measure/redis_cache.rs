//! Compares a node with Redis or Valkey as a session store and as a cache: CPU time for unpipelined
//! clients with persistence, and the hit ratio when full.

use std::path::Path;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use dd_processes::cluster::Settings;
use dd_testkit::Rng;
use dd_testkit::redis::request;

use super::redis_client::{ask, connect, send};
use super::redis_setup::Setup;
use super::report::{About, Column, Output, Report, cells, median, number, text};

const CONNECTIONS: u32 = 50;
/// Time between two calls on one connection, which makes 10 000 calls per second in total.
const CALL_INTERVAL: Duration = Duration::from_millis(5);
/// One call in this many is a `SET`.
const CALLS_PER_WRITE: u64 = 10;
/// The exponent of the Zipf distribution of a cache's reads.
const SKEW: f64 = 0.99;
/// Number of reads that a cache's client sends before it stores the missing values.
const READ_BATCH: usize = 1000;
const CACHE_LIMIT: u64 = 64_000_000;

const ORDINARY_COLUMNS: [Column; 7] = [
    number("value", "B", 0),
    number("processes", "", 0),
    number("peer, CPU", "us", 1),
    number("ours, CPU", "us", 1),
    number("ours over peer", "", 2),
    number("peer, p99", "us", 0),
    number("ours, p99", "us", 0),
];
const HIT_COLUMNS: [Column; 4] = [
    text("", 14),
    number("hits", "%", 1),
    number("keys", "", 0),
    number("resident", "MB", 0),
];

/// The two programs to compare.
pub(super) struct Comparison<'a> {
    pub(super) node: &'a Path,
    /// `redis-server` or `valkey-server`.
    pub(super) peer: &'a Path,
    /// Divides the number of keys and calls.
    pub(super) divisor: u64,
    /// The number of runs whose median [`ordinary`](Self::ordinary) reports.
    pub(super) rounds: usize,
}

impl Comparison<'_> {
    /// Measures mostly reads from unpipelined clients, with persistence.
    pub(super) fn ordinary<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let (keys, calls) = (50_000 / self.divisor, 600_u64.div_ceil(self.divisor));
        let mut report = output.begin(About {
            title: "A session store: CPU time per call, and latency".to_owned(),
            counted: format!(
                "{CONNECTIONS} unpipelined connections make 10 000 calls per second on {keys} keys, \
                 90 % GET and 10 % SET with a TTL. Both systems fsync once a second. The peer is \
                 {}, with two replicas beside three nodes. CPU time is that of all processes, \
                 as the median of {} rounds.",
                self.peer.display(),
                self.rounds
            ),
            columns: &ORDINARY_COLUMNS,
        });
        let settings = Settings {
            disks: true,
            ..Settings::default()
        };
        for (processes, size) in [1, 3]
            .into_iter()
            .flat_map(|n| [100, 1000, 4000].map(|size| (n, size)))
        {
            let measure = |setup: Setup| {
                let value = "x".repeat(size);
                setup.send_all((0..keys).map(|n| format!("SET {} {value} EX 9000", key(n))))?;
                setup.settle()?;
                let rounds = (0..self.rounds).map(|round| {
                    let before = setup.cpu_times();
                    let mut latencies = load(&setup, keys, calls, &value, round as u64)?;
                    setup.settle()?;
                    latencies.sort_unstable();
                    let micros = |time: Duration| time.as_secs_f64() * 1e6;
                    let cpu = setup
                        .cpu_since(&before)
                        .map(|cpu| micros(cpu) / latencies.len() as f64);
                    Ok((cpu, micros(latencies[latencies.len() * 99 / 100])))
                });
                let (cpu, p99) = rounds.collect::<Result<(Vec<_>, Vec<_>)>>()?;
                anyhow::Ok((median(cpu), median(p99)))
            };
            let peer = measure(Setup::redis(
                self.peer,
                processes,
                &["--appendonly", "yes"],
            )?)?;
            let ours = measure(Setup::nodes(self.node, processes, &settings)?)?;
            let ratio = peer.0.zip(ours.0).map(|(peer, ours)| ours / peer);
            report.row(cells![
                size, processes, peer.0, ours.0, ratio, peer.1, ours.1
            ])?;
        }
        Ok(report)
    }

    /// Measures the hit ratio of a full cache. The peer gets the limit with which it has the same
    /// resident memory as the node.
    pub(super) fn hit_ratio<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let trace = zipf(300_000 / self.divisor, 1_200_000 / self.divisor);
        let mut report = output.begin(About {
            title: "A full cache: hit ratio".to_owned(),
            counted: format!(
                "{} reads with a Zipf distribution of skew {SKEW}. A miss stores a value of 200 to \
                 1800 bytes. The second half of the run counts. The peer is {}.",
                trace.len(),
                self.peer.display()
            ),
            columns: &HIT_COLUMNS,
        });
        let limit = CACHE_LIMIT.to_string();
        let settings = Settings {
            options: ["--max-memory", &limit, "--cache", "0"]
                .map(String::from)
                .into(),
            ..Settings::default()
        };
        let peer = |policy: &str, limit: f64| {
            let limit = format!("{limit:.0}");
            let options = ["--maxmemory", &limit, "--maxmemory-policy", policy];
            replay(&Setup::redis(self.peer, 1, &options)?, &trace)
        };
        let ours = replay(&Setup::nodes(self.node, 1, &settings)?, &trace)?;
        let extra = ours.resident - peer("allkeys-lru", CACHE_LIMIT as f64)?.resident;
        let mut row =
            |name: &str, run: Run| report.row(cells![name, run.hits, run.keys, run.resident / 1e6]);
        row("ours", ours)?;
        for policy in ["allkeys-lru", "allkeys-lfu"] {
            row(policy, peer(policy, CACHE_LIMIT as f64 + extra)?)?;
        }
        Ok(report)
    }
}

/// Returns the name of the key with the number `n`. Consecutive numbers don't sort together.
fn key(n: u64) -> String {
    format!("key:{:012}", n * 2_654_435_761 % 1_000_000_000_000)
}

/// Makes `calls` calls on each connection, and returns their latencies. `seed` selects the keys.
fn load(setup: &Setup, keys: u64, calls: u64, value: &str, seed: u64) -> Result<Vec<Duration>> {
    let (address, start) = (setup.address(), Instant::now() + CALL_INTERVAL * 10);
    let run = |connection: u32| {
        let mut client = connect(address)?;
        let mut rng = Rng::new(seed << 32 | u64::from(connection));
        let first = start + CALL_INTERVAL * connection / CONNECTIONS;
        let call = |n: u64| {
            let key = key(rng.next_u64() % keys);
            let command = match rng.next_u64() % CALLS_PER_WRITE {
                0 => request(&[b"SET", key.as_bytes(), value.as_bytes(), b"EX", b"9000"]),
                _ => request(&[b"GET", key.as_bytes()]),
            };
            let due = first + CALL_INTERVAL * n as u32;
            sleep(due.saturating_duration_since(Instant::now()));
            let sent = Instant::now();
            send(&mut client, &command).map(|_| sent.elapsed())
        };
        (0..calls).map(call).collect::<Result<Vec<_>>>()
    };
    scope(|scope| {
        let threads: Vec<_> = (0..CONNECTIONS)
            .map(|n| scope.spawn(move || run(n)))
            .collect();
        let mut latencies = Vec::new();
        for thread in threads {
            latencies.extend(thread.join().map_err(|_| anyhow!("a client panicked"))??);
        }
        Ok(latencies)
    })
}

/// Draws `count` key numbers below `keys`.
fn zipf(keys: u64, count: u64) -> Vec<u64> {
    let (mut total, mut rng) = (0.0, Rng::new(1));
    let accumulate = |rank: u64| {
        total += (rank as f64).powf(-SKEW);
        total
    };
    let bounds: Vec<f64> = (1..=keys).map(accumulate).collect();
    let draw = |_| {
        let point = rng.next_u64() as f64 / u64::MAX as f64 * total;
        bounds.partition_point(|bound| *bound < point) as u64
    };
    (0..count).map(draw).collect()
}

/// The outcome of replaying a trace on a cache.
#[derive(Clone, Copy)]
struct Run {
    /// In percent.
    hits: f64,
    keys: usize,
    /// In bytes, or zero if the system does not report it.
    resident: f64,
}

/// Reads the keys in `trace`, and stores those that are missing.
fn replay(setup: &Setup, trace: &[u64]) -> Result<Run> {
    let (mut client, mut hits, mut reads) = (connect(setup.address())?, 0, 0);
    for (index, batch) in trace.chunks(READ_BATCH).enumerate() {
        let read = |n: &u64| request(&[b"TOUCH", key(*n).as_bytes()]);
        client.send(&batch.iter().flat_map(read).collect::<Vec<_>>())?;
        let mut missed = Vec::new();
        for n in batch {
            if client.reply()? == ":0" {
                missed.push(*n);
            }
        }
        if index * READ_BATCH >= trace.len() / 2 {
            (hits, reads) = (hits + batch.len() - missed.len(), reads + batch.len());
        }
        let value = |n: u64| "x".repeat(200 + 400 * (n % 5) as usize);
        setup.send_all(
            missed
                .into_iter()
                .map(|n| format!("SET {} {} EX 9000", key(n), value(n))),
        )?;
    }
    Ok(Run {
        hits: 100.0 * hits as f64 / reads.max(1) as f64,
        keys: ask(setup.address(), &["DBSIZE"])?.parse()?,
        resident: setup.resident().unwrap_or(0.0),
    })
}
