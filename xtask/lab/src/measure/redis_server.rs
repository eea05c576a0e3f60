//! Compares the Redis-compatible server with Redis, using `redis-benchmark`.

use anyhow::Result;
use clap::Args;

use super::chart::Chart;
use super::redis_client::{Programs, ask, calls_per_second, start, version};
use super::report::{About, Column, Output, Report, cells, median, number, text};

/// The `redis-benchmark` test names, plus a script call.
const CALLS: [&str; 9] = [
    "set", "get", "incr", "sadd", "hset", "lpush", "zadd", "mset", SCRIPT,
];
const SCRIPT: &str = "evalsha";
/// The source of the benchmark script. Each call uses a random key.
const TEXT: &str = "return redis.call('INCR', KEYS[1])";
/// Pipeline depth: the number of commands sent before the first reply is read.
const PIPELINE: usize = 16;
/// Timeout in milliseconds for the other nodes to catch up after a run.
const CATCH_UP_TIMEOUT_MS: &str = "5000";
const COLUMNS: [Column; 10] = [
    text("", 16),
    number("Redis", "/s", 0),
    number("one node", "/s", 0),
    number("of Redis", "", 2),
    number("one of three", "/s", 0),
    number("of Redis", "", 2),
    number("before", "/s", 0),
    number("one node, of that", "", 2),
    number("three before", "/s", 0),
    number("one of three, of that", "", 2),
];

/// Run redis-benchmark alternately against a single node, one of three replicating nodes, and Redis
#[derive(Debug, Args)]
pub(crate) struct RedisServer {
    /// Number of calls of each kind, made by 50 clients. Pipelined runs make ten times as many
    #[arg(long, default_value_t = 50_000)]
    calls: usize,
    /// Number of distinct keys and members
    #[arg(long, default_value_t = 100_000)]
    items: usize,
    /// Number of rounds. The median is reported
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Run only these commands, for example `set,incr`
    #[arg(long, value_delimiter = ',', value_name = "CALLS")]
    only: Vec<String>,
    /// Skip the three-node cluster and the unpipelined runs
    #[arg(long)]
    short: bool,
    #[command(flatten)]
    programs: Programs,
}

impl RedisServer {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let redis = start(&[])?;
        let mut report = output.begin(About {
            title: "redis-benchmark: calls per second".to_owned(),
            counted: format!(
                "{} and node processes over TCP on loopback, without persistence: 50 clients and \
                 {} items, unpipelined and in pipelines of {PIPELINE}; medians of {} alternating \
                 rounds. The three nodes, redis-benchmark and Redis share this machine.",
                version(&redis)?,
                self.items,
                self.rounds
            ),
            columns: &COLUMNS,
            chart: Chart::bars(&[""], &["Redis", "one node", "one of three"]),
        });
        let one = self.programs.serve(1)?;
        let three = (!self.short).then(|| self.programs.serve(3)).transpose()?;
        let before = self.programs.serve_before(1)?;
        let three_before = (!self.short).then(|| self.programs.serve_before(3));
        let three_before = three_before.transpose()?.flatten();
        let address = |(_, address): &(_, String)| address.clone();
        let addresses = [
            Some(redis.address().to_string()),
            Some(address(&one)),
            three.as_ref().map(address),
            before.as_ref().map(address),
            three_before.as_ref().map(address),
        ];
        let mut digest = String::new();
        for address in addresses.iter().flatten() {
            digest = ask(address, &["SCRIPT", "LOAD", TEXT])?;
        }
        let pipelines = if self.short {
            &[PIPELINE][..]
        } else {
            &[1, PIPELINE]
        };
        for pipeline in pipelines {
            let is_wanted = |call: &&&str| {
                self.only.is_empty() || self.only.iter().any(|only| only.eq_ignore_ascii_case(call))
            };
            for call in CALLS.iter().filter(is_wanted) {
                let mut rates = [const { Vec::new() }; 5];
                for _ in 0..self.rounds {
                    let servers = addresses.iter().zip(["0", "0", "2", "0", "2"]);
                    for (rates, (address, peers)) in rates.iter_mut().zip(servers) {
                        if let Some(address) = address {
                            rates.push(self.benchmark(address, (call, &digest), *pipeline)?);
                            // Wait for replication, so that busy peers do not take CPU time from
                            // the next run.
                            ask(address, &["WAIT", peers, CATCH_UP_TIMEOUT_MS])?;
                        }
                    }
                }
                let [redis, one, three, before, three_before] =
                    rates.map(|rates| (!rates.is_empty()).then(|| median(rates)));
                let ratio = |a: Option<f64>, b: Option<f64>| Some(a? / b?);
                let how = if *pipeline == 1 { "" } else { ", pipelined" };
                report.row(cells![
                    format!("{}{how}", call.to_uppercase()),
                    redis,
                    one,
                    ratio(one, redis),
                    three,
                    ratio(three, redis),
                    before,
                    ratio(one, before),
                    three_before,
                    ratio(three, three_before)
                ])?;
            }
        }
        for (cluster, _) in [Some(one), three, before, three_before]
            .into_iter()
            .flatten()
        {
            cluster.stop()?;
        }
        Ok(report)
    }

    /// Measures the calls per second for `call`. `digest` identifies the script for `EVALSHA`.
    fn benchmark(
        &self,
        address: &str,
        (call, digest): (&str, &str),
        pipeline: usize,
    ) -> Result<f64> {
        let calls = if pipeline > 1 {
            10 * self.calls
        } else {
            self.calls
        };
        let calls = calls.to_string();
        let [items, pipeline] = [self.items.to_string(), pipeline.to_string()];
        let port = address.rsplit(':').next().unwrap_or_default();
        let how = ["-p", port, "-n", &calls, "-r", &items, "-P", &pipeline];
        let what = match call {
            SCRIPT => vec!["EVALSHA", digest, "1", "counter:__rand_int__"],
            _ => vec!["-t", call],
        };
        calls_per_second(&[&how[..], &what].concat())
    }
}
