//! Measures the primary port of three nodes, their `--redis` port, and Valkey with `WAIT 1`.

use std::array::from_fn;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use clap::Args;
use dd_processes::cargo::{Profile, build};
use dd_processes::cluster::{Cluster, NODES, Settings};
use dd_testkit::redis::request;

use super::redis_client::{connect, send};
use super::redis_setup::{CpuTimes, Setup};
use super::report::{About, Column, Output, Report, cells, median, number, processors, text};
use super::times::Times;

/// Number of keys, used round-robin.
const KEYS: usize = 1000;
const VALUE: [u8; 100] = [b'x'; 100];
/// Number of connections in a throughput measurement.
const WRITERS: usize = 50;
/// Number of connections that write while another one reads.
const WRITERS_BESIDE_READER: usize = 4;
/// Delay between two calls while the CPU time is measured. Every tenth call is a write.
const CALL_INTERVAL: Duration = Duration::from_millis(1);
/// Number of connections for the CPU time of a connection. Each leaves a port in TIME_WAIT.
const SHORT_CONNECTIONS: usize = 200;
/// Delay between two background writes to a node's `--redis` port.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(1);
/// The options with which the peer syncs each write to disk before it replies.
const FSYNC_ALWAYS: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Number of columns that are measured.
const FIGURES: usize = 7;
const COLUMNS: [Column; FIGURES + 1] = [
    text("", 38),
    number("write p50", "us", 0),
    number("write p99", "us", 0),
    number("read p50", "us", 0),
    number("beside writers", "us", 0),
    number("writes a second", "", 0),
    number("CPU per call", "us", 0),
    number("per connection", "us", 0),
];

/// Measure the latency, throughput and CPU time of the primary port, and of Valkey with WAIT 1
#[derive(Debug, Args)]
pub(crate) struct Primary {
    /// Measure this dd-node binary instead of building one
    #[arg(long, value_name = "PATH")]
    node: Option<PathBuf>,
    /// The valkey-server or redis-server to compare with
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    peer: PathBuf,
    /// Acknowledge writes on disk, and run the peer with `appendfsync always`
    #[arg(long)]
    durable: bool,
    /// Number of rounds, of which the medians are reported
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of each measurement
    #[arg(long, value_name = "MS", default_value_t = 700)]
    duration: u64,
}

/// One row of the report.
struct Target {
    name: &'static str,
    address: String,
    /// Whether `WAIT 1 0` follows each write, in the same packet.
    waits: bool,
    /// The ports to which other clients write meanwhile.
    background: Vec<String>,
    /// The IDs of all server processes.
    processes: Vec<u32>,
}

impl Primary {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        let program = match &self.node {
            Some(program) => program.clone(),
            None => build("dd-node", Profile::current())?,
        };
        let mut plain = start(&program, false, self.durable)?;
        let mut cluster = start(&program, true, self.durable)?;
        let (persistence, peer_options): (_, &[&str]) = match self.durable {
            true => (
                "with --acknowledge disk or appendfsync always",
                &FSYNC_ALWAYS,
            ),
            false => ("without persistence", &[]),
        };
        let peer = Setup::redis(&self.peer, NODES.len(), peer_options)?;
        let primary = cluster.await_primary()?;
        let others = [1, 2].map(|offset| (primary + offset) % NODES.len());
        let mut background = Vec::new();
        for at in others {
            background.push(cluster.node(at)?.redis()?.to_owned());
        }
        let port = cluster.node(primary)?.primary_port()?.to_owned();
        let ids =
            |cluster: &Cluster| Vec::from_iter(cluster.nodes().map(|it| it.process.child.id()));
        let (nodes, peers) = (ids(&cluster), Vec::from_iter(peer.process_ids()));
        let plain_port = plain.node(0)?.redis()?.to_owned();
        let targets = [
            Target::new("--redis", cluster.node(primary)?.redis()?, &nodes),
            Target::new(
                "--redis, without --redis-primary",
                &plain_port,
                &ids(&plain),
            ),
            Target::new("primary port", &port, &nodes),
            Target::new(
                "primary port, forwarded",
                cluster.node(others[0])?.primary_port()?,
                &nodes,
            ),
            Target {
                background,
                ..Target::new("primary port, with --redis writers", &port, &nodes)
            },
            Target::new("peer", peer.address(), &peers),
            Target {
                waits: true,
                ..Target::new("peer with WAIT 1", peer.address(), &peers)
            },
        ];

        let mut report = output.begin(About {
            title: "The primary port of three nodes".to_owned(),
            counted: format!(
                "Three processes on loopback, {persistence} ({} processors). SET and GET of \
                 {} bytes on {KEYS} keys. Latencies are of one connection, and throughput of \
                 {WRITERS}, without pipelining. Beside writers: a read while {WRITERS_BESIDE_READER} \
                 connections write other keys. CPU time is that of all processes, for a call every \
                 {CALL_INTERVAL:?} of which 90 % read, and for a connection with one GET. --redis writers: one on each other node, which \
                 pauses for {BACKGROUND_INTERVAL:?} after each write. Peer: {} with two replicas. \
                 Medians of {} rounds.",
                processors(),
                VALUE.len(),
                self.peer.display(),
                self.rounds
            ),
            columns: &COLUMNS,
        });
        // Alternate between the targets, so that a change in the machine's speed affects them all.
        let mut samples = vec![Vec::<[f64; FIGURES]>::new(); targets.len()];
        for _ in 0..self.rounds {
            for (target, samples) in targets.iter().zip(&mut samples) {
                samples.push(target.measure(Duration::from_millis(self.duration))?);
                plain.await_converged(&plain.all())?;
                cluster.await_converged(&cluster.all())?;
            }
        }
        ensure!(
            cluster.await_primary()? == primary,
            "the primary changed during the measurement"
        );
        for (target, samples) in targets.iter().zip(&samples) {
            let [p50, p99, read, beside, rate, call, connection] =
                from_fn(|column| median(samples.iter().map(|row| row[column]).collect()));
            report.row(cells![
                target.name,
                p50,
                p99,
                read,
                beside,
                rate,
                call,
                connection
            ])?;
        }
        Ok(report)
    }
}

impl Target {
    fn new(name: &'static str, address: &str, processes: &[u32]) -> Self {
        Self {
            name,
            address: address.to_owned(),
            waits: false,
            background: Vec::new(),
            processes: processes.to_vec(),
        }
    }

    /// Returns the figures of the [`COLUMNS`].
    fn measure(&self, duration: Duration) -> Result<[f64; FIGURES]> {
        let is_done = AtomicBool::new(false);
        scope(|scope| {
            let mut writers = Vec::new();
            for address in &self.background {
                writers.push(scope.spawn(|| write_until(address, &is_done)));
            }
            let figures = self.figures(duration);
            is_done.store(true, Ordering::Relaxed);
            for writer in writers {
                writer.join().map_err(|_| anyhow!("a writer panicked"))??;
            }
            figures
        })
    }

    fn figures(&self, duration: Duration) -> Result<[f64; FIGURES]> {
        let name = |key: usize| format!("key:{key}").into_bytes();
        let get = |key| vec![request(&[b"GET", &name(key)])];
        let set = |key| {
            let mut commands = vec![request(&[b"SET", &name(key), &VALUE])];
            commands.extend(self.waits.then(|| request(&[b"WAIT", b"1", b"0"])));
            commands
        };
        let load = |connections, commands: &(dyn Fn(usize) -> Vec<Vec<u8>> + Sync)| {
            self.load(connections, duration, Duration::ZERO, commands)
        };
        let throughput = load(WRITERS, &set)?.per_second();
        let writes = load(1, &set)?;
        let reads = load(1, &get)?;
        let beside = scope(|scope| {
            let writers = scope.spawn(|| load(WRITERS_BESIDE_READER, &|key| set(KEYS + key)));
            let reads = load(1, &get);
            writers.join().map_err(|_| anyhow!("a writer panicked"))??;
            reads
        })?;
        let mix = |key| if key % 10 == 0 { set(key) } else { get(key) };
        let call = self.cpu_per_call(|| {
            let times = self.load(WRITERS, 2 * duration, CALL_INTERVAL, &mix)?;
            Ok(times.count())
        })?;
        let connection = self.cpu_per_call(|| {
            for key in 0..SHORT_CONNECTIONS {
                send(&mut connect(&self.address)?, &get(key)[0])?;
            }
            Ok(SHORT_CONNECTIONS)
        })?;
        let [p50, p99] = [50.0, 99.0].map(|percent| writes.micros(percent));
        let [read, beside] = [reads, beside].map(|times| times.micros(50.0));
        Ok([p50, p99, read, beside, throughput, call, connection])
    }

    /// Returns the servers' CPU time in microseconds for each of the calls that `run` counts, or
    /// NaN if the system does not report it.
    fn cpu_per_call(&self, run: impl FnOnce() -> Result<usize>) -> Result<f64> {
        let cpu_times = || CpuTimes::of(self.processes.iter().copied());
        let before = cpu_times();
        let calls = run()?;
        let used = cpu_times().since(&before);
        Ok(used.map_or(f64::NAN, |it| it.as_secs_f64() * 1e6 / calls as f64))
    }

    /// Keeps the `commands` for one key outstanding on each of `connections`, with at least
    /// `interval` between two calls, and returns their latencies. One thread serves the connections
    /// in turn, which leaves the servers the most CPU time.
    fn load(
        &self,
        connections: usize,
        duration: Duration,
        interval: Duration,
        commands: &dyn Fn(usize) -> Vec<Vec<u8>>,
    ) -> Result<Times> {
        let packets = (0..KEYS).map(commands).map(|it| (it.concat(), it.len()));
        let packets: Vec<_> = packets.collect();
        let mut clients = Vec::new();
        for _ in 0..connections {
            clients.push((connect(&self.address)?, None::<(Instant, usize)>));
        }
        let mut times = Vec::new();
        let began = Instant::now();
        let mut due = began;
        for turn in 0.. {
            let (client, sent) = &mut clients[turn % connections];
            if let Some((sent, replies)) = sent.take() {
                for _ in 0..replies {
                    let reply = client.reply()?;
                    ensure!(!reply.starts_with('-'), "error reply: {reply}");
                }
                times.push(sent.elapsed());
            } else if turn >= connections {
                // This connection stopped first, so all replies have arrived.
                break;
            }
            if began.elapsed() < duration {
                due += interval;
                sleep(due.saturating_duration_since(Instant::now()));
                let (packet, replies) = &packets[turn % KEYS];
                *sent = Some((Instant::now(), *replies));
                client.send(packet)?;
            }
        }
        Ok(Times::of(times, began.elapsed()))
    }
}

fn write_until(address: &str, is_done: &AtomicBool) -> Result<()> {
    let mut client = connect(address)?;
    let command = request(&[b"SET", address.as_bytes(), &VALUE]);
    while !is_done.load(Ordering::Relaxed) {
        send(&mut client, &command)?;
        sleep(BACKGROUND_INTERVAL);
    }
    Ok(())
}

fn start(program: &Path, primary: bool, durable: bool) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(Settings {
        program: Some(program.to_owned()),
        redis: true,
        primary,
        disks: durable,
        options: Vec::from_iter(durable.then(|| "--acknowledge=disk".to_owned())),
        relays: false,
        fast_probes: false,
        ..Settings::default()
    })?;
    cluster.spawn_all()?;
    Ok(cluster)
}
