//! Scenarios in which `redis-benchmark` writes to one of three nodes as fast as it can.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_processes::cluster::info;
use dd_testkit::process::Process;
use dd_testkit::redis::Client;

use super::nodes::{Nodes, Setup};
use super::{MB, Run};

const DURATION: Duration = Duration::from_secs(40);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum replication lag during the load, and maximum time to converge after it.
const MAX_LAG: Duration = Duration::from_secs(2);

struct Measured {
    calls_per_second: f64,
    max_lag: Duration,
}

/// Starts a cluster whose memory limit is too high to matter.
fn start(run: &Run, program: Option<PathBuf>) -> Result<Nodes<'_>> {
    Nodes::start(
        run,
        Setup {
            limit: 2000 * MB,
            program,
            ..Setup::default()
        },
    )
}

/// A `redis-benchmark` process that sends pipelined `MSET` commands to the first node.
struct Benchmark {
    process: Process,
    client: Client,
    began: Instant,
}

impl Benchmark {
    fn start(nodes: &mut Nodes<'_>) -> Result<Self> {
        let client = nodes.client(0)?;
        let address: SocketAddr = nodes.cluster.node(0)?.redis()?.parse()?;
        let mut command = Command::new("redis-benchmark");
        command.args(["-h", &address.ip().to_string()]);
        command.args(["-p", &address.port().to_string()]);
        command.args("-t mset -P 16 -r 100000 -n 2000000000 -q".split(' '));
        let process = Process::start(command.stdout(Stdio::null()).stderr(Stdio::null()), Some);
        Ok(Self {
            process: process.context("starting redis-benchmark: `apt-get install redis-tools`")?,
            client,
            began: Instant::now(),
        })
    }

    /// Stops the load, and returns the number of calls per second.
    fn finish(mut self) -> Result<f64> {
        let is_running = self.process.child.try_wait()?.is_none();
        ensure!(is_running, "redis-benchmark failed");
        self.process.kill()?;
        let seconds = self.began.elapsed().as_secs_f64();
        Ok(info(&mut self.client, "stats", "total_commands_processed")? as f64 / seconds)
    }
}

/// Runs a [`Benchmark`], and samples the lag of the other two nodes.
///
/// A peer's lag is the age of the oldest sample in which the first node had more events than the
/// peer has now.
fn measure(nodes: &mut Nodes<'_>) -> Result<Measured> {
    let benchmark = Benchmark::start(nodes)?;
    let (mut written, mut max_lag) = (Vec::new(), Duration::ZERO);
    while benchmark.began.elapsed() < DURATION {
        sleep(SAMPLE_INTERVAL);
        written.push((nodes.cluster.node(0)?.number("events")?, Instant::now()));
        for peer in [1, 2] {
            let received = nodes.cluster.node(peer)?.number("events")?;
            if let Some((_, at)) = written.iter().find(|(events, _)| *events > received) {
                max_lag = max_lag.max(at.elapsed());
            }
        }
    }
    Ok(Measured {
        calls_per_second: benchmark.finish()?,
        max_lag,
    })
}

/// Checks that the peers keep up, and that this costs no throughput.
pub(super) fn lag(run: &Run) -> Result<()> {
    let mut nodes = start(run, None)?;
    let Measured {
        calls_per_second,
        max_lag,
    } = measure(&mut nodes)?;
    run.note(format!("{calls_per_second:.0} calls per second"));
    run.check(max_lag <= MAX_LAG, format!("highest lag: {max_lag:.1?}"));
    let took = nodes.await_equal()?;
    run.check(took <= MAX_LAG, format!("equal {took:.1?} after the end"));
    drop(nodes);
    if run.before.is_none() {
        run.note("throughput was not compared, because --before is missing".to_owned());
        return Ok(());
    }
    let before = measure(&mut start(run, run.before.clone())?)?;
    let figure = format!(
        "before: {:.0} calls per second, highest lag {:.1?}",
        before.calls_per_second, before.max_lag
    );
    run.check(calls_per_second >= before.calls_per_second, figure);
    Ok(())
}

/// Checks that a peer that is suspended slows writers no more than a dead one.
///
/// Both clusters run at the same time, because the speed of a shared machine can change by more
/// than the permitted difference from one minute to the next.
pub(super) fn stopped_peer(run: &Run) -> Result<()> {
    let (mut with_killed, mut with_stopped) = (start(run, None)?, start(run, None)?);
    with_killed.client(0)?;
    with_stopped.client(0)?;
    with_killed.kill(2);
    with_stopped.cluster.node(2)?.signal("STOP")?;
    let killed = Benchmark::start(&mut with_killed)?;
    let stopped = Benchmark::start(&mut with_stopped)?;
    sleep(DURATION);
    let (killed, stopped) = (killed.finish()?, stopped.finish()?);
    let figure = format!(
        "calls per second: {stopped:.0} with a stopped peer, {killed:.0} with a killed one"
    );
    run.check(stopped >= 0.8 * killed, figure);
    Ok(())
}
