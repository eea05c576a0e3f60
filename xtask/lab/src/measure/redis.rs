//! Compares the in-process store with a Redis server on the same machine, which an application
//! could use instead.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::Args;
use dd_extension::types::{OrSet, PnCounter};
use dd_extension::{Key, Keys, Store, StoreConfig};
use dd_testkit::redis::Redis as Server;

use super::chart::Chart;
use super::cluster::Nodes;
use super::redis_client::{ask, calls_per_second, info, start, version};
use super::report::{About, Cell, Column, Output, Report, cells, median, number, text};

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter:");
const SET: Key<OrSet<String>> = Key::new("set");
/// Pipeline depth: the number of commands sent before the first reply is read.
const PIPELINE: usize = 16;
const COLUMNS: [Column; 7] = [
    text("", 36),
    number("Redis", "/s", 0),
    number("this store", "/s", 0),
    number("Redis, each", "us", 2),
    number("this store, each", "us", 2),
    number("Redis, memory", "B", 1),
    number("this store, memory", "B", 1),
];

/// Compare the in-process store with Redis over a Unix socket: reads, writes and memory for
/// counters and a set
#[derive(Debug, Args)]
pub(crate) struct Redis {
    /// Number of counters, and of set members
    #[arg(long, default_value_t = 100_000)]
    items: usize,
    /// Number of unpipelined calls of each kind. Pipelined runs make ten times as many
    #[arg(long, default_value_t = 100_000)]
    calls: usize,
    /// Number of rounds. The median is reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

impl Redis {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let folder = tempfile::tempdir().context("creating a directory for Redis")?;
        let socket = folder.path().join("redis.sock");
        let socket = socket.to_str().context("the directory for Redis")?;
        let server = start(&["--unixsocket", socket])?;
        let mut report = output.begin(About {
            title: "Redis over a Unix socket, and this store in-process: calls per second"
                .to_owned(),
            counted: format!(
                "{} and version {} of this store, each without persistence or replication. \
                 Calls: one client (redis-benchmark, or one thread) accesses random items among \
                 {} counters with 20-byte names and one set of as many 20-byte strings; medians \
                 of {} rounds. Redis handles calls sequentially or in pipelines of {PIPELINE}; \
                 this store is called sequentially in both cases. Memory per item: used_memory \
                 from INFO for Redis, and live heap bytes for this store.",
                version(&server)?,
                env!("CARGO_PKG_VERSION"),
                self.items,
                self.rounds
            ),
            columns: &COLUMNS,
            chart: Chart::bars(&[""], &["Redis", "this store"]).log(),
        });
        let empty = used_memory(&server)?;
        fill(&server, "incr", "counter:%012d", self.items)?;
        let counters = used_memory(&server)?;
        fill(&server, "sadd set", "element:%012d", self.items)?;
        let all = used_memory(&server)?;
        let calls = [
            ("counter: increment", "INCR counter:__rand_int__"),
            ("counter: read", "GET counter:__rand_int__"),
            ("set: insert", "SADD set element:__rand_int__"),
            ("set: contains", "SISMEMBER set element:__rand_int__"),
        ];
        for ((what, command), ours) in calls.into_iter().zip(self.ours()?) {
            for (how, pipeline) in [("one at a time", 1), ("pipelined", PIPELINE)] {
                let theirs = self.median(|| self.benchmark(socket, command, pipeline))?;
                report.row(cells![
                    format!("{what}, {how}"),
                    theirs,
                    ours,
                    1e6 / theirs,
                    1e6 / ours,
                    Cell::None,
                    Cell::None,
                ])?;
            }
        }
        let heap = super::memory::heap(self.items)?;
        let heap = |what: &str| {
            let row = heap.iter().find(|(name, ..)| name == what);
            row.map(|(_, each, _)| *each)
        };
        let each = |bytes: u64| bytes as f64 / self.items as f64;
        let usage = |key: &str| -> Result<f64> {
            let answer = ask(server.address(), &["MEMORY", "USAGE", key, "SAMPLES", "0"])?;
            Ok(answer.parse()?)
        };
        let mut memory = |what: &str, theirs: f64, ours: Option<f64>| {
            let mut row = vec![Cell::None; COLUMNS.len()];
            (row[0], row[5], row[6]) = (what.into(), theirs.into(), ours.into());
            report.row(row)
        };
        memory("a counter", each(counters - empty), heap("a counter"))?;
        let one = usage("counter:000000000001")?;
        memory("a counter, by MEMORY USAGE", one, None)?;
        let member = heap("a text in one set");
        memory("a member of the set", each(all - counters), member)?;
        memory(
            "a member, by MEMORY USAGE",
            usage("set")? / self.items as f64,
            None,
        )?;
        report.note(
            "The two systems make different guarantees. Redis is a single server shared by many \
             processes; its counters are plain numbers, and it evicts, expires and persists its \
             data. Each node of this store holds all data in its own process, along with the \
             metadata for merging, and keeps working when isolated.",
        );
        Ok(report)
    }

    /// Measures this store's calls per second for each kind of call.
    fn ours(&self) -> Result<[f64; 4]> {
        // Use worker threads, so that the store's tasks keep running while this thread makes calls.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()?;
        let nodes = runtime.block_on(Nodes::members(1, StoreConfig::default()))?;
        let store = &nodes.stores[0];
        let raise = |store: &Store, at: usize| -> Result<bool> {
            store.update(&counter(at), |counter| counter.add(1))?;
            Ok(true)
        };
        let insert = |store: &Store, at: usize| -> Result<bool> {
            store.update(&SET, |set| set.insert(element(at).as_str()))?;
            Ok(true)
        };
        for at in 0..self.items {
            raise(store, at)?;
            insert(store, at)?;
        }
        let read = |store: &Store, at: usize| -> Result<bool> {
            Ok(store.read(&counter(at), |counter| counter.value() > 0)?)
        };
        let contains = |store: &Store, at: usize| -> Result<bool> {
            Ok(store.read(&SET, |set| set.contains(element(at).as_str()))?)
        };
        let rates = [
            self.median(|| self.rate(store, raise))?,
            self.median(|| self.rate(store, read))?,
            self.median(|| self.rate(store, insert))?,
            self.median(|| self.rate(store, contains))?,
        ];
        runtime.block_on(nodes.stop())?;
        Ok(rates)
    }

    fn median(&self, measure: impl Fn() -> Result<f64>) -> Result<f64> {
        let rounds = (0..self.rounds).map(|_| measure());
        Ok(median(rounds.collect::<Result<Vec<_>>>()?))
    }

    fn rate(&self, store: &Store, call: impl Fn(&Store, usize) -> Result<bool>) -> Result<f64> {
        let (calls, mut state) = (self.calls * 10, 1u64);
        let began = Instant::now();
        for _ in 0..calls {
            state = state
                .wrapping_mul(6364136223846793005)
                .wrapping_add(1442695040888963407);
            let found = call(store, (state >> 33) as usize % self.items)?;
            ensure!(found, "an item is missing from the store");
        }
        Ok(calls as f64 / began.elapsed().as_secs_f64())
    }

    /// Measures the calls per second for `command` with `redis-benchmark`.
    fn benchmark(&self, socket: &str, command: &str, pipeline: usize) -> Result<f64> {
        let calls = if pipeline > 1 {
            10 * self.calls
        } else {
            self.calls
        };
        let (calls, pipeline) = (calls.to_string(), pipeline.to_string());
        let items = self.items.to_string();
        let how = [
            "-s", socket, "-c", "1", "-P", &pipeline, "-n", &calls, "-r", &items,
        ];
        let words: Vec<&str> = how.into_iter().chain(command.split(' ')).collect();
        calls_per_second(&words)
    }
}

fn counter(at: usize) -> Key<PnCounter> {
    COUNTERS.key(format!("{at:012}"))
}

fn element(at: usize) -> String {
    format!("element:{at:012}")
}

/// Runs `command` in Redis for each number below `count`, with the format string `name` as its
/// argument.
fn fill(server: &Server, command: &str, name: &str, count: usize) -> Result<()> {
    let words = command.split(' ').map(|word| format!("'{word}'"));
    let call = words.collect::<Vec<_>>().join(",");
    let script = format!(
        "for i = 0, {count} - 1 do redis.call({call}, string.format('{name}', i)) end return \
         'filled'"
    );
    let answer = ask(server.address(), &["EVAL", &script, "0"])?;
    ensure!(answer == "filled", "unexpected reply from Redis: {answer}");
    Ok(())
}

fn used_memory(server: &Server) -> Result<u64> {
    Ok(info(server, "used_memory")?.parse()?)
}
