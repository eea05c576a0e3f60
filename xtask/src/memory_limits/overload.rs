//! Scenarios in which `redis-benchmark` writes to one of three nodes as fast as it can.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dd_testkit::process::{Process, signal};

use super::load::info;
use super::nodes::{Nodes, Setup};
use super::{MB, Run};

const DURATION: Duration = Duration::from_secs(60);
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

/// Sends pipelined `MSET` commands to the first node, and samples the lag of `peers`.
///
/// A peer's lag is the age of the oldest sample in which the first node had more events than the
/// peer has now.
fn benchmark(nodes: &mut Nodes<'_>, peers: &[usize]) -> Result<Measured> {
    let mut client = nodes.client(0)?;
    let address: SocketAddr = nodes.node(0)?.redis()?.parse()?;
    let mut command = Command::new("redis-benchmark");
    command.args([
        "-h",
        &address.ip().to_string(),
        "-p",
        &address.port().to_string(),
    ]);
    command.args([
        "-t",
        "mset",
        "-P",
        "16",
        "-r",
        "100000",
        "-n",
        "2000000000",
        "-q",
    ]);
    let benchmark = Process::start(command.stdout(Stdio::null()).stderr(Stdio::null()), Some);
    let mut benchmark =
        benchmark.context("starting redis-benchmark: `apt-get install redis-tools`")?;
    let (began, mut written, mut max_lag) = (Instant::now(), Vec::new(), Duration::ZERO);
    while began.elapsed() < DURATION {
        sleep(SAMPLE_INTERVAL);
        ensure!(
            benchmark.child.try_wait()?.is_none(),
            "redis-benchmark failed"
        );
        written.push((nodes.node(0)?.number("events")?, Instant::now()));
        for &peer in peers {
            let received = nodes.node(peer)?.number("events")?;
            if let Some((_, at)) = written.iter().find(|(events, _)| *events > received) {
                max_lag = max_lag.max(at.elapsed());
            }
        }
    }
    benchmark.kill()?;
    let seconds = began.elapsed().as_secs_f64();
    let calls = info(&mut client, "stats", "total_commands_processed")?;
    Ok(Measured {
        calls_per_second: calls as f64 / seconds,
        max_lag,
    })
}

/// Checks that the peers keep up, and that this costs no throughput.
pub(super) fn lag(run: &Run) -> Result<()> {
    let mut nodes = start(run, None)?;
    let Measured {
        calls_per_second,
        max_lag,
    } = benchmark(&mut nodes, &[1, 2])?;
    run.note(format!("{calls_per_second:.0} calls per second"));
    run.check(max_lag <= MAX_LAG, format!("highest lag: {max_lag:.1?}"));
    let took = nodes.await_equal()?;
    run.check(took <= MAX_LAG, format!("equal {took:.1?} after the end"));
    drop(nodes);
    if run.before.is_none() {
        run.note("throughput was not compared, because --before is missing".to_owned());
        return Ok(());
    }
    let before = benchmark(&mut start(run, run.before.clone())?, &[1, 2])?;
    let figure = format!(
        "before: {:.0} calls per second, highest lag {:.1?}",
        before.calls_per_second, before.max_lag
    );
    run.check(calls_per_second >= before.calls_per_second, figure);
    Ok(())
}

/// Checks that a peer that is suspended slows writers no more than a dead one.
pub(super) fn stopped_peer(run: &Run) -> Result<()> {
    let mut nodes = start(run, None)?;
    nodes.client(0)?;
    nodes.kill(2);
    let killed = benchmark(&mut nodes, &[1])?.calls_per_second;
    drop(nodes);

    let mut nodes = start(run, None)?;
    nodes.client(0)?;
    signal(nodes.node(2)?.process.child.id(), "STOP")?;
    let stopped = benchmark(&mut nodes, &[1])?.calls_per_second;
    let figure = format!(
        "calls per second: {stopped:.0} with a stopped peer, {killed:.0} with a killed one"
    );
    run.check(stopped >= 0.8 * killed, figure);
    Ok(())
}
