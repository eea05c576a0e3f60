//! Measures a service on real processes that all serve requests, and so all write.

mod load;
mod pod;

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use dd_testkit::process::Process;

use super::redis_setup::CpuTimes;
use super::report::{About, Column, Output, Report, cells, median, number, processors, text};
use super::threads;
use load::Load;
use pod::Outcome;
pub(super) use pod::Pod;

const COLUMNS: [Column; 12] = [
    text("load", 12),
    number("pods", "", 0),
    number("interval", "ms", 0),
    number("requests", "/s in all", 0),
    number("CPU per pod", "% core", 1),
    number("sent per pod", "kB/s", 1),
    number("delivery", "µs", 0),
    number("delivery", "B", 0),
    number("delivery", "frames", 2),
    number("request, p99", "ms", 1),
    number("delay, p50", "ms", 1),
    number("delay, p99", "ms", 1),
];

/// Measure the CPU time and traffic per pod, in a service whose pods all write
#[derive(Debug, Args)]
pub(crate) struct Fleet {
    /// Numbers of pods
    #[arg(long, value_delimiter = ',', default_value = "20")]
    pods: Vec<usize>,
    /// What a request does
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "writes,sessions,limit,hot-limit"
    )]
    loads: Vec<Load>,
    /// Requests per second on each pod
    #[arg(long, value_delimiter = ',', default_value = "1,10,40")]
    rates: Vec<u32>,
    /// Push intervals, in milliseconds
    #[arg(long, value_delimiter = ',', default_value = "1")]
    intervals: Vec<u64>,
    /// Duration of each measurement, in seconds. A warm-up takes half as long
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

/// What all pods did in one measurement.
struct Run {
    outcomes: Vec<Outcome>,
    /// The average share of a core that a pod used, if the system reports it.
    cpu: Option<f64>,
}

impl Fleet {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        ensure!(
            self.pods.iter().all(|pods| *pods > 1),
            "--pods must be 2 or more"
        );
        ensure!(!self.rates.contains(&0), "--rates must be 1 or more");
        ensure!(self.seconds > 0, "--seconds must be 1 or more");
        let mut report = output.begin(About {
            title: "A fleet of processes that all write".to_owned(),
            counted: format!(
                "Processes over QUIC on loopback, on {} processors. Requests arrive at random \
                 times. A delivery is one request for each other pod, and its cost is what \
                 exceeds that of an idle pod. Bytes are UDP payload. The request's latency is \
                 the median of the pods' percentiles. The delay is the time until a subscriber \
                 on the first pod sees a write. That pod's CPU time is not counted.",
                processors()
            ),
            columns: &COLUMNS,
        });
        for count in &self.pods {
            for interval in &self.intervals {
                self.measure(&mut report, *count, *interval)?;
            }
        }
        Ok(report)
    }

    fn measure(&self, report: &mut Report<'_>, count: usize, interval: u64) -> Result<()> {
        let mut pods = start(count, interval)?;
        let time = Duration::from_secs(self.seconds);
        let mut measure = |load: Load, rate: u32| {
            run(&mut pods, load, rate, time / 2)?;
            run(&mut pods, load, rate, time)
        };
        let idle = measure(Load::Writes, 0)?;
        let per_pod = |run: &Run, of: fn(&Outcome) -> u64| {
            run.outcomes.iter().map(of).sum::<u64>() as f64 / count as f64 / time.as_secs_f64()
        };
        let (idle_bytes, idle_frames) = (
            per_pod(&idle, |it| it.bytes),
            per_pod(&idle, |it| it.frames),
        );
        let (idle_cpu, none) = (idle.cpu.map(|share| share * 100.0), None::<f64>);
        let mut row = cells!["idle", count, interval, 0_u64, idle_cpu, idle_bytes / 1e3];
        row.resize(COLUMNS.len(), none.into());
        report.row(row)?;
        for (load, rate) in
            (self.loads.iter()).flat_map(|load| self.rates.iter().map(move |rate| (*load, *rate)))
        {
            let run = measure(load, rate)?;
            let (requests, bytes) = (
                per_pod(&run, |it| it.requests),
                per_pod(&run, |it| it.bytes),
            );
            let deliveries = requests * (count - 1) as f64;
            let cpu = run.cpu.zip(idle.cpu).map(|(busy, idle)| busy - idle);
            let delay = run.outcomes.first().and_then(|first| first.delay_ms);
            report.row(cells![
                name(load),
                count,
                interval,
                requests * count as f64,
                run.cpu.map(|share| share * 100.0),
                bytes / 1e3,
                cpu.map(|share| share * 1e6 / deliveries),
                (bytes - idle_bytes) / deliveries,
                (per_pod(&run, |it| it.frames) - idle_frames) / deliveries,
                median(run.outcomes.iter().map(|it| it.p99_ms).collect()),
                delay.map(|(p50, _)| p50),
                delay.map(|(_, p99)| p99),
            ])?;
        }
        Ok(())
    }
}

fn name(load: Load) -> String {
    let value = load.to_possible_value();
    value.map(|it| it.get_name().to_owned()).unwrap_or_default()
}

/// Starts `count` pods, and waits until they are ready. Dropping one kills it.
fn start(count: usize, interval: u64) -> Result<Vec<Process>> {
    let addresses = Vec::from_iter(threads::addresses(count)?.iter().map(SocketAddr::to_string));
    let start = |index: usize| {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([
            "experiment",
            "fleet-pod",
            &index.to_string(),
            &interval.to_string(),
        ]);
        command
            .args(&addresses)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Process::start(&mut command, Some)
    };
    let mut pods = (0..count).map(start).collect::<Result<Vec<_>, _>>()?;
    for pod in &mut pods {
        pod.line().context("waiting for a pod to start")?;
    }
    Ok(pods)
}

/// Makes each pod serve `rate` requests per second, for `time`.
fn run(pods: &mut [Process], load: Load, rate: u32, time: Duration) -> Result<Run> {
    let counted = Vec::from_iter(pods[1..].iter().map(|pod| pod.child.id()));
    let cpu_times = || CpuTimes::of(counted.iter().copied());
    let (before, began) = (cpu_times(), Instant::now());
    for pod in &mut *pods {
        pod.say(&serde_json::to_string(&(load, rate, time))?)?;
    }
    std::thread::sleep(time);
    let outcome = |pod: &mut Process| {
        let line = pod.line().context("waiting for a pod's results")?;
        Ok(serde_json::from_str(&line)?)
    };
    let outcomes = pods.iter_mut().map(outcome).collect::<Result<_>>()?;
    let cpu = cpu_times().since(&before);
    let cpu = cpu.map(|used| used.div_duration_f64(began.elapsed()) / counted.len() as f64);
    Ok(Run { outcomes, cpu })
}
