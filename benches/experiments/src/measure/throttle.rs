//! Measures pipelined `CL.THROTTLE` calls on one connection to one of three nodes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use dd_testkit::redis::{Client, request};

use super::redis_client::{Programs, connect};
use super::report::{About, Column, Output, Report, cells, number, text};

const COLUMNS: [Column; 5] = [
    text("limit", 22),
    text("version", 8),
    number("keys", "", 0),
    number("calls", "/s", 0),
    number("granted", "%", 1),
];
/// Descriptions of limits, with their `burst`, `count` and `period` arguments.
const LIMITS: [(&str, [&str; 3]); 3] = [
    ("never reached", ["999999999", "1000000000", "3600"]),
    ("used up", ["4", "5", "86400"]),
    ("1000 a second", ["999", "1000", "1"]),
];
/// How long to send calls before each measurement, as a warm-up.
const WARM_UP: Duration = Duration::from_secs(2);

/// Measure pipelined CL.THROTTLE calls on one connection to one of three nodes
#[derive(Debug, Args)]
pub(crate) struct Throttle {
    /// Numbers of keys that the calls cycle through
    #[arg(long, value_delimiter = ',', default_value = "1,100")]
    keys: Vec<usize>,
    /// Number of calls per pipeline
    #[arg(long, default_value_t = 100)]
    pipeline: usize,
    /// Duration of each measurement, in seconds
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[command(flatten)]
    programs: Programs,
}

impl Throttle {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let mut report = output.begin(About {
            title: "CL.THROTTLE on one of three nodes".to_owned(),
            counted: format!(
                "Three node processes on loopback. One connection sends {} calls at a time and \
                 waits for their replies.",
                self.pipeline
            ),
            columns: &COLUMNS,
        });
        let versions = [
            ("current", Some(self.programs.serve(3)?)),
            ("before", self.programs.serve_before(3)?),
        ];
        for (version, cluster) in &versions {
            let Some((_, address)) = cluster else {
                continue;
            };
            let mut client = connect(address.as_str())?;
            for (name, limit) in LIMITS {
                for keys in self.keys.iter().map(|keys| (*keys).max(1)) {
                    let call = |number: usize| {
                        let key = format!("{name}:{keys}:{}", number % keys);
                        let words = ["CL.THROTTLE", &key, limit[0], limit[1], limit[2]];
                        request(&words.map(str::as_bytes))
                    };
                    self.measure(&mut client, call, WARM_UP)?;
                    let duration = Duration::from_secs(self.seconds);
                    let (rate, granted) = self.measure(&mut client, call, duration)?;
                    report.row(cells![name, *version, keys as u64, rate, granted])?;
                }
            }
        }
        Ok(report)
    }

    /// Returns the calls per second, and the percentage that was granted.
    fn measure(
        &self,
        client: &mut Client,
        call: impl Fn(usize) -> Vec<u8>,
        duration: Duration,
    ) -> Result<(f64, f64)> {
        let (began, mut calls, mut granted) = (Instant::now(), 0, 0_u64);
        while began.elapsed() < duration {
            let pipeline = (calls..calls + self.pipeline).flat_map(&call);
            client.send(&pipeline.collect::<Vec<u8>>())?;
            for _ in 0..self.pipeline {
                let reply = client.reply()?;
                ensure!(reply.starts_with('*'), "unexpected reply: {reply}");
                granted += u64::from(reply.starts_with("*[:0"));
            }
            calls += self.pipeline;
        }
        let rate = calls as f64 / began.elapsed().as_secs_f64();
        Ok((rate, 100.0 * granted as f64 / calls as f64))
    }
}
