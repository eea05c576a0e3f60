//! Measures the latency of one Redis client while other clients update a large sorted set or run
//! bulk commands, and while many keys expire at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};
use clap::Args;
use dd_testkit::Rng;
use dd_testkit::redis::request;

use super::chart::Chart;
use super::redis_client::{Programs, call, connect, fill, send, start, version};
use super::report::{About, Column, Output, Report, cells, number, text};

const COLUMNS: [Column; 6] = [
    text("another client", 34),
    text("server", 12),
    number("its calls", "/s", 0),
    number("GET, p50", "ms", 2),
    number("p99", "ms", 2),
    number("at most", "ms", 1),
];
/// Delay between two calls of the measured client.
const CALL_INTERVAL: Duration = Duration::from_micros(200);
/// Number of `SET` commands with a deadline per pipelined batch.
const BATCH: usize = 1000;
/// Time from when we start setting the keys until they expire.
const EXPIRY_DELAY: Duration = Duration::from_secs(10);
/// Duration of the latency measurement, which starts shortly before the keys expire.
const EXPIRY_WINDOW: Duration = Duration::from_secs(3);
/// Size of the long string, in bytes.
const STRING: usize = 10_000_000;
/// Number of appends to the long string.
const APPENDS: usize = 20;

/// Compare GET latency with Redis while the server is busy
///
/// Another client alternately updates and ranks a sorted set, deletes and renames large amounts of
/// data, and appends to a long string. Finally, many keys expire at once.
#[derive(Debug, Args)]
pub(crate) struct RedisWaits {
    /// Number of members in the sorted set, and of fields in the hash that is renamed and deleted
    #[arg(long, default_value_t = 100_000)]
    members: usize,
    /// Number of keys that FLUSHALL deletes, and of keys that expire at once
    #[arg(long, default_value_t = 200_000)]
    keys: usize,
    /// Duration of each workload, in seconds
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    #[command(flatten)]
    programs: Programs,
}

/// Workloads, each a list of commands that is run in a loop. `{}` is replaced by a random member
/// and `#` by an increasing number.
const CALLS: [(&str, &[&str]); 5] = [
    (
        "ZINCRBY, ZREVRANK",
        &["ZINCRBY set 1 {}", "ZREVRANK set {}"],
    ),
    (
        "ZINCRBY, ZREVRANGE of 10",
        &["ZINCRBY set 1 {}", "ZREVRANGE set 0 9"],
    ),
    (
        "ZINCRBY, ZCOUNT",
        &["ZINCRBY set 1 {}", "ZCOUNT set 10 1000"],
    ),
    ("ZADD, ZPOPMIN", &["ZADD set 1 {}", "ZPOPMIN set"]),
    (
        "sliding window",
        &[
            "ZADD window # #",
            "ZREMRANGEBYRANK window 0 -100001",
            "ZCARD window",
        ],
    ),
];

impl RedisWaits {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let redis = start(&[])?;
        let mut report = output.begin(About {
            title: "GET latency while another client keeps the server busy".to_owned(),
            counted: format!(
                "{} and node processes over TCP on loopback, without persistence. The sorted set \
                 has {} members, and {} keys expire at once.",
                version(&redis)?,
                self.members,
                self.keys
            ),
            columns: &COLUMNS,
            chart: Chart::bars(&["another client", "server"], &["at most"]).log(),
        });
        let node = self.programs.serve(1)?;
        let before = self.programs.serve_before(1)?;
        let mut servers = vec![
            ("Redis", redis.address().to_string()),
            ("one node", node.1.clone()),
        ];
        servers.extend(before.iter().map(|before| ("before", before.1.clone())));
        for (name, address) in &servers {
            let mut client = connect(address)?;
            let mut measure = |what: &str, work: &mut dyn FnMut() -> Result<usize>| {
                let Found { rate, waits } = measure(address, work)?;
                let p99 = waits.len() * 99 / 100;
                let max = waits.last().copied();
                report.row(cells![
                    what,
                    *name,
                    rate,
                    waits[waits.len() / 2],
                    waits[p99],
                    max
                ])
            };
            call(&mut client, "SET small 1")?;
            measure("nothing", &mut || {
                sleep(Duration::from_secs(self.seconds));
                Ok(0)
            })?;
            let scored = |at: usize| [at.to_string(), format!("m{at}")];
            fill(&mut client, "ZADD set", self.members, scored)?;
            let timed = |at: usize| [at.to_string(), at.to_string()];
            fill(&mut client, "ZADD window", self.members, timed)?;
            let (mut random, mut next) = (Rng::new(1), self.members);
            for (what, calls) in CALLS {
                // Warm up, because the first call builds the sorted order of the members.
                calls
                    .iter()
                    .try_for_each(|one| call(&mut client, &filled(one, 0, next)))?;
                measure(what, &mut || {
                    let (began, mut done) = (Instant::now(), 0);
                    while began.elapsed() < Duration::from_secs(self.seconds) {
                        let member = random.below(self.members);
                        next += 1;
                        for one in calls {
                            call(&mut client, &filled(one, member, next))?;
                            done += 1;
                        }
                    }
                    Ok(done)
                })?;
            }
            let numbered = |at: usize| [format!("name:{at}"), at.to_string()];
            fill(&mut client, "HSET hash", self.members, numbered)?;
            fill(&mut client, "MSET", self.keys, numbered)?;
            send(
                &mut client,
                &request(&[b"SET", b"string", &vec![b'x'; STRING]]),
            )?;
            for (one, times) in [
                ("RENAME hash other", 1),
                ("DEL other", 1),
                ("APPEND string y", APPENDS),
                ("FLUSHALL", 1),
            ] {
                measure(one, &mut || {
                    (0..times).try_for_each(|_| call(&mut client, one))?;
                    Ok(times)
                })?;
            }
            let ends = SystemTime::now().duration_since(UNIX_EPOCH)? + EXPIRY_DELAY;
            for first in (0..self.keys).step_by(BATCH) {
                let keys = first..self.keys.min(first + BATCH);
                let set = |at| format!("SET key{at} 1 PXAT {}\r\n", ends.as_millis());
                client.send(keys.clone().map(set).collect::<String>().as_bytes())?;
                (0..keys.len()).try_for_each(|_| client.reply().map(drop))?;
            }
            let soon = ends.saturating_sub(SystemTime::now().duration_since(UNIX_EPOCH)?);
            if soon.is_zero() {
                bail!(
                    "it took longer than {EXPIRY_DELAY:?} to set {} keys",
                    self.keys
                );
            }
            sleep(soon.saturating_sub(EXPIRY_WINDOW / 10));
            measure("keys that expire at once", &mut || {
                sleep(EXPIRY_WINDOW);
                Ok(0)
            })?;
        }
        node.0.stop()?;
        before.map_or(Ok(()), |before| before.0.stop())?;
        Ok(report)
    }
}

fn filled(call: &str, member: usize, next: usize) -> String {
    let call = call.replace("{}", &format!("m{member}"));
    call.replace('#', &next.to_string())
}

struct Found {
    /// Calls per second made by the background workload.
    rate: f64,
    /// `GET` latencies in milliseconds, sorted.
    waits: Vec<f64>,
}

/// Measures the latency of repeated `GET` calls while `work` runs. `work` returns the number of
/// calls that it made.
fn measure(address: &str, work: &mut dyn FnMut() -> Result<usize>) -> Result<Found> {
    let (mut client, is_over) = (connect(address)?, AtomicBool::new(false));
    scope(|threads| {
        let waits = threads.spawn(|| {
            let mut waits = Vec::new();
            while waits.is_empty() || !is_over.load(Ordering::Relaxed) {
                let began = Instant::now();
                call(&mut client, "GET small")?;
                waits.push(began.elapsed().as_secs_f64() * 1e3);
                sleep(CALL_INTERVAL);
            }
            anyhow::Ok(waits)
        });
        let began = Instant::now();
        let done = work();
        let took = began.elapsed().as_secs_f64();
        is_over.store(true, Ordering::Relaxed);
        let Ok(waits) = waits.join() else {
            bail!("the measured client panicked")
        };
        let (mut waits, done) = (waits?, done?);
        waits.sort_unstable_by(f64::total_cmp);
        let rate = done as f64 / took;
        Ok(Found { rate, waits })
    })
}
