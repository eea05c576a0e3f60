//! Compares the Redis-compatible server with Redis: CPU time per call, throughput and memory.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum};
use dd_processes::cluster::Settings;

use super::redis_cache::Comparison;
use super::redis_client::{Programs, ask, calls_per_second};
use super::redis_setup::Setup;
use super::report::{About, Cell, Column, Output, Report, cells, median, number, text};

/// The placeholder that `redis-benchmark` replaces with a random number of 12 digits.
const RANDOM: &str = "__rand_int__";
const SET: &str = "SET key:__rand_int__ 0123456789abcdef";
const INCR: &str = "INCR counter:__rand_int__";
const HSET: &str = "HSET hash field:__rand_int__ 0123456789abcdef";
const ZADD: &str = "ZADD zset __rand_int__ member:__rand_int__";
/// The script for `EVALSHA`.
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";
/// The name of the `GET` benchmark, which is the only one that does not write.
const GET: &str = "get";
/// Pipeline depth: the number of commands sent before the first reply is read.
const PIPELINE: usize = 16;
/// Number of clients of `redis-benchmark`.
const CLIENTS: usize = 50;
/// Number of possible items for calls that should add a new item each time. It is so large that
/// random items hardly repeat.
const UNIQUE_ITEMS: usize = 1_000_000_000;
/// Number of elements that set nearly all 16 384 registers of a HyperLogLog.
const FULL_HYPER_LOG_LOG: usize = 100_000;

/// A plain `SET` of keys that never get a TTL.
const OTHER_SET: &str = "SET other:__rand_int__ 0123456789abcdef";

/// A command to measure.
struct Call {
    name: &'static str,
    command: &'static str,
    /// The command that creates the items beforehand. Without one, every call adds a new item.
    fill: Option<&'static str>,
}

const fn call(name: &'static str, command: &'static str, fill: Option<&'static str>) -> Call {
    Call {
        name,
        command,
        fill,
    }
}

/// The commands to measure. Those that set a TTL come last, because once a store has had a TTL,
/// writes to other keys may cost more too.
const CALLS: [Call; 13] = [
    call("set", SET, Some(SET)),
    call(GET, "GET key:__rand_int__", Some(SET)),
    call("incr", INCR, Some(INCR)),
    call("sadd", "SADD set member:__rand_int__", None),
    call("hset", HSET, Some(HSET)),
    call("lpush", "LPUSH list 0123456789abcdef", None),
    call("zadd", ZADD, Some(ZADD)),
    call("mset", "MSET <pairs>", Some(SET)),
    call("xadd", "XADD stream * field 0123456789abcdef", None),
    call(
        "evalsha",
        "EVALSHA <sha> 1 counter:__rand_int__",
        Some(INCR),
    ),
    call(
        "set-ex",
        "SET key:__rand_int__ 0123456789abcdef EX 9000",
        Some(SET),
    ),
    call("incr-after-ttl", INCR, Some(INCR)),
    call("set-after-ttl", OTHER_SET, Some(OTHER_SET)),
];

const COLUMNS: [Column; 10] = [
    text("", 26),
    number("processes", "", 0),
    number("Redis, CPU", "us", 2),
    number("ours, CPU", "us", 2),
    number("ours over Redis", "", 2),
    number("Redis", "/s", 0),
    number("ours", "/s", 0),
    number("before, CPU", "us", 2),
    number("ours over before", "", 2),
    number("before", "/s", 0),
];
const MEMORY_COLUMNS: [Column; 5] = [
    text("", 26),
    number("items", "", 0),
    number("Redis", "B", 0),
    number("ours", "B", 0),
    number("before", "B", 0),
];

/// Compare one node with Redis, and three nodes with a primary and two replicas: CPU time per call
/// of all processes, calls per second, and memory
#[derive(Debug, Args)]
pub(crate) struct RedisServer {
    /// How much to measure. Sets the defaults of `--calls`, `--items` and `--rounds`
    #[arg(long, value_enum, default_value_t = Size::Full)]
    size: Size,
    /// Number of unpipelined calls of each kind. Pipelined runs make ten times as many, and MSET a
    /// quarter
    #[arg(long)]
    calls: Option<usize>,
    /// Number of distinct keys and members
    #[arg(long)]
    items: Option<usize>,
    /// Number of rounds. The median is reported
    #[arg(long)]
    rounds: Option<usize>,
    /// Run only these calls, for example `set,set-ex,incr-after-ttl`, or `ordinary`, `hit-ratio` or
    /// `memory`
    #[arg(long, value_delimiter = ',', value_name = "CALLS")]
    only: Vec<String>,
    /// The server to compare with, such as `valkey-server`
    #[arg(long, default_value = "redis-server", value_name = "PATH")]
    peer: PathBuf,
    /// Skip the three-node cluster and the unpipelined runs
    #[arg(long)]
    short: bool,
    #[command(flatten)]
    programs: Programs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Size {
    /// Only checks that the comparison runs
    Tiny,
    /// Pipelined calls only, in about three minutes
    Quick,
    /// Also unpipelined calls, and longer runs
    Full,
}

/// The result of one run, or the medians of several.
#[derive(Clone, Copy, Default)]
struct Sample {
    per_second: Option<f64>,
    /// CPU time of all processes per call, in microseconds.
    cpu: Option<f64>,
}

impl RedisServer {
    pub(crate) fn run(&self, output: &Output) -> Result<()> {
        for name in &self.only {
            let mut known =
                CALLS
                    .iter()
                    .map(|call| call.name)
                    .chain(["ordinary", "hit-ratio", "memory"]);
            let is_known = known.any(|known| known.eq_ignore_ascii_case(name));
            ensure!(is_known, "--only: there is no call named {name:?}");
        }
        let programs = self.programs.paths()?;
        let comparison = Comparison {
            node: &programs[0],
            peer: &self.peer,
            divisor: if self.size == Size::Tiny { 100 } else { 1 },
            rounds: self.rounds(),
        };
        if self.is_wanted("ordinary") {
            comparison
                .ordinary(output)?
                .finish("redis-server-ordinary")?;
        }
        if self.is_wanted("hit-ratio") {
            comparison
                .hit_ratio(output)?
                .finish("redis-server-hit-ratio")?;
        }
        if self.is_wanted("memory") {
            self.memory(output, &programs)?
                .finish("redis-server-memory")?;
        }
        if CALLS.iter().any(|call| self.is_wanted(call.name)) {
            self.cpu_per_call(output, &programs)?
                .finish("redis-server")?;
        }
        Ok(())
    }

    /// Measures the wanted [`CALLS`] with `redis-benchmark`.
    fn cpu_per_call<'a>(&self, output: &'a Output, programs: &[PathBuf]) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "redis-benchmark: CPU time per call, and calls per second".to_owned(),
            counted: format!(
                "{} and node processes over TCP on loopback, without persistence: {CLIENTS} \
                 clients, {} items and pipelines of {PIPELINE}; medians of {} alternating rounds. \
                 Three processes are a primary with two replicas, or three nodes of which one \
                 takes the calls. CPU time is the user and system time of all of them until they \
                 are idle again, and is only measured on Linux.",
                self.peer.display(),
                self.items(),
                self.rounds()
            ),
            columns: &COLUMNS,
        });
        let has_unpipelined = self.size == Size::Full && !self.short;
        for processes in [1, 3].into_iter().filter(|n| *n == 1 || !self.short) {
            for depth in [1, PIPELINE]
                .into_iter()
                .filter(|n| *n > 1 || has_unpipelined)
            {
                self.compare(&mut report, programs, processes, depth)?;
            }
        }
        Ok(report)
    }

    fn calls(&self) -> usize {
        self.calls.unwrap_or(match self.size {
            Size::Tiny => 80,
            Size::Quick => 4_000,
            Size::Full => 12_000,
        })
    }

    fn items(&self) -> usize {
        let default = match self.size {
            Size::Tiny => 500,
            Size::Quick | Size::Full => 100_000,
        };
        self.items.unwrap_or(default).max(1)
    }

    fn rounds(&self) -> usize {
        let default = if self.size == Size::Tiny { 1 } else { 3 };
        self.rounds.unwrap_or(default).max(1)
    }

    fn is_wanted(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only.eq_ignore_ascii_case(name))
    }

    /// Starts each system with `processes` processes, and measures the calls with `depth` commands
    /// per pipeline.
    fn compare(
        &self,
        report: &mut Report<'_>,
        programs: &[PathBuf],
        processes: usize,
        depth: usize,
    ) -> Result<()> {
        let calls: Vec<_> = CALLS.iter().filter(|c| self.is_wanted(c.name)).collect();
        if calls.is_empty() {
            return Ok(());
        }
        let setups = start_all(&self.peer, programs, processes)?;
        for setup in &setups {
            self.fill(setup, &calls)?;
        }
        let how = if depth == 1 { "" } else { ", pipelined" };
        let mut writes = vec![Vec::new(); setups.len()];
        for call in calls {
            let mut rounds = vec![Vec::new(); setups.len()];
            for _ in 0..self.rounds() {
                for (samples, setup) in rounds.iter_mut().zip(&setups) {
                    samples.push(self.measure(setup, call, depth)?);
                }
            }
            let medians = rounds.iter().map(|samples| combine(samples, median));
            let medians: Vec<_> = medians.collect();
            let name = call.name.to_uppercase();
            report.row(row(format!("{name}{how}"), processes, &medians))?;
            for (writes, sample) in writes.iter_mut().zip(medians) {
                writes.extend((call.name != GET).then_some(sample));
            }
        }
        let means = writes.iter().map(|writes| combine(writes, geometric_mean));
        let means: Vec<_> = means.collect();
        report.row(row(format!("mean of writes{how}"), processes, &means))
    }

    /// Creates the items that `calls` expect.
    fn fill(&self, setup: &Setup, calls: &[&Call]) -> Result<()> {
        let mut commands: Vec<_> = calls.iter().filter_map(|call| call.fill).collect();
        commands.sort_unstable();
        commands.dedup();
        for command in commands {
            let with_number = |n| command.replace(RANDOM, &format!("{n:012}"));
            setup.send_all((0..self.items()).map(with_number))?;
        }
        setup.settle()
    }

    /// Runs `call` once with `redis-benchmark`.
    fn measure(&self, setup: &Setup, call: &Call, depth: usize) -> Result<Sample> {
        if call.name.ends_with("-after-ttl") {
            ask(setup.address(), &["SET", "session", "1", "EX", "9000"])?;
        }
        let digest = ask(setup.address(), &["SCRIPT", "LOAD", SCRIPT])?;
        let pairs = [SET.trim_start_matches("SET "); 10].join(" ");
        let command = call.command.replace("<sha>", &digest);
        let command = command.replace("<pairs>", &pairs);

        let calls = self.calls() * if depth > 1 { 10 } else { 1 };
        let calls = calls / if call.name == "mset" { 4 } else { 1 };
        // Round up, because every client of `redis-benchmark` sends whole pipelines and would
        // otherwise make more calls than we count.
        let calls = calls.max(1).next_multiple_of(CLIENTS * depth);
        let items = call.fill.map_or(UNIQUE_ITEMS, |_| self.items());
        let port = setup.address().rsplit(':').next().unwrap_or_default();
        let line = format!("-p {port} -c {CLIENTS} -n {calls} -r {items} -P {depth} {command}");

        let before = setup.cpu_times();
        let per_second = calls_per_second(&line.split(' ').collect::<Vec<_>>())?;
        setup.settle()?;
        let cpu = setup.cpu_since(&before);
        Ok(Sample {
            // The rate is infinite if the run took less than a millisecond.
            per_second: Some(per_second).filter(|rate| rate.is_finite()),
            cpu: cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / calls as f64),
        })
    }

    /// Measures the resident memory per item for each kind of item, using a newly started server.
    fn memory<'a>(&self, output: &'a Output, programs: &[PathBuf]) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "Resident memory per item".to_owned(),
            counted: "The growth of one new process, on Linux. A session has a 16-byte name, a \
                      16-byte value and a TTL. A full HyperLogLog has counted 100 000 elements."
                .to_owned(),
            columns: &MEMORY_COLUMNS,
        });
        let mut measure = |name: &str,
                           count: usize,
                           prepare: &dyn Fn(&Setup) -> Result<()>,
                           command: fn(usize) -> String| {
            let mut cells = cells![name, count];
            for setup in start_all(&self.peer, programs, 1)? {
                prepare(&setup)?;
                setup.settle()?;
                let before = setup.resident();
                setup.send_all((0..count).map(command))?;
                setup.settle()?;
                let growth = setup.resident().zip(before).map(|(now, then)| now - then);
                cells.push(growth.map(|bytes| bytes.max(0.0) / count as f64).into());
            }
            cells.resize(MEMORY_COLUMNS.len(), Cell::None);
            report.row(cells)
        };
        measure("session", 10 * self.items(), &|_| Ok(()), |n| {
            let name = n as u64 * 2_654_435_761 % 1_000_000_000_000;
            format!("SET key:{name:012} 0123456789abcdef EX {}", 9000 + n % 9000)
        })?;
        let count = self.items().div_ceil(200);
        measure("full HyperLogLog", count, &fill_hyper_log_log, |n| {
            format!("PFMERGE visitors:{n} full")
        })?;
        Ok(report)
    }
}

/// Starts `peer` and each of `programs`, with `processes` processes each.
fn start_all(peer: &Path, programs: &[PathBuf], processes: usize) -> Result<Vec<Setup>> {
    let nodes = programs
        .iter()
        .map(|path| Setup::nodes(path, processes, &Settings::default()));
    [Setup::redis(peer, processes, &[])]
        .into_iter()
        .chain(nodes)
        .collect()
}

/// Creates a HyperLogLog under the key `full`, with nearly all of its registers set.
fn fill_hyper_log_log(setup: &Setup) -> Result<()> {
    setup.send_all((0..FULL_HYPER_LOG_LOG).step_by(100).map(|first| {
        let elements: Vec<_> = (first..first + 100).map(|n| n.to_string()).collect();
        format!("PFADD full {}", elements.join(" "))
    }))
}

/// Applies `average` to each figure of `samples`.
fn combine(samples: &[Sample], average: fn(Vec<f64>) -> f64) -> Sample {
    let of = |figure: fn(&Sample) -> Option<f64>| {
        let figures: Option<Vec<f64>> = samples.iter().map(figure).collect();
        figures.filter(|figures| !figures.is_empty()).map(average)
    };
    Sample {
        per_second: of(|sample| sample.per_second),
        cpu: of(|sample| sample.cpu),
    }
}

fn geometric_mean(values: Vec<f64>) -> f64 {
    let logarithms: f64 = values.iter().map(|value| value.ln()).sum();
    (logarithms / values.len() as f64).exp()
}

/// Builds a row from the `samples` of Redis, our node and optionally the older node.
fn row(name: String, processes: usize, samples: &[Sample]) -> Vec<Cell> {
    let [redis, ours, before] = [0, 1, 2].map(|at| samples.get(at).copied().unwrap_or_default());
    let ours_over = |other: Sample| Some(ours.cpu? / other.cpu?);
    cells![
        name,
        processes,
        redis.cpu,
        ours.cpu,
        ours_over(redis),
        redis.per_second,
        ours.per_second,
        before.cpu,
        ours_over(before),
        before.per_second,
    ]
}
