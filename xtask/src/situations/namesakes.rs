//! Runs two processes with the same node name, as happens when a configuration is copied.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Environment;
use xtask::cluster::{Node, PollTimeout, make_certificates};

/// Duration of each measurement, without and with the duplicate.
const DURATION: Duration = Duration::from_secs(10);
/// Delay between two writes on an unaffected node.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum factor by which the duplicate may increase another node's traffic.
const MAX_TRAFFIC_FACTOR: f64 = 2.0;

pub(super) fn do_not_disturb_other_nodes(env: &Environment) -> Result<String> {
    let certs = make_certificates(&["a", "b", "c"])?;
    let start = |name, seeds: &[SocketAddr]| env.node(name, certs.path(), seeds);
    let (mut a, at_a) = start("a", &[])?;
    let (mut c, _) = start("c", &[at_a])?;
    let (_b, at_b) = start("b", &[at_a])?;
    c.ask("ready")?;
    let alone = measure(&mut a, &mut c)?;
    let (_other, at_other) = start("b", &[at_a])?;
    let addresses = [at_b, at_other].map(|address| address.to_string());
    let timeout = PollTimeout::begin();
    loop {
        let lines = env.transcript.lines();
        let says = |line: &&String| {
            line.starts_with("b: ")
                && line.contains("ERROR")
                && addresses.iter().all(|address| line.contains(address))
        };
        // Each of the two processes logs the error once.
        if lines.iter().filter(says).count() == 2 {
            break;
        }
        timeout.wait("the two processes did not both report the duplicate name")?;
    }
    let both = measure(&mut a, &mut c)?;
    ensure!(
        both.rate < MAX_TRAFFIC_FACTOR * alone.rate,
        "another node's traffic rose to {:.0} B/s from {:.0}",
        both.rate,
        alone.rate
    );
    Ok(format!(
        "both reported the duplicate with both addresses; another node's traffic is {:.0} B/s \
         (before: {:.0}), and writes are confirmed in {:.1} ms, at most {:.1} (before: {:.1}, \
         {:.1})",
        both.rate, alone.rate, both.median, both.longest, alone.median, alone.longest
    ))
}

/// Measurements taken on the unaffected nodes.
struct Bystanders {
    /// Bytes per second that one node sends and receives.
    rate: f64,
    /// Median latency of a majority write, in milliseconds.
    median: f64,
    longest: f64,
}

fn measure(a: &mut Node, c: &mut Node) -> Result<Bystanders> {
    let bytes = |node: &mut Node| -> Result<u64> {
        Ok(node.number("wire-sent")? + node.number("wire-received")?)
    };
    let (began, before) = (Instant::now(), bytes(c)?);
    let mut times = Vec::new();
    while began.elapsed() < DURATION {
        let wrote = Instant::now();
        a.ask("add hits 1")?;
        a.ask("confirm")?;
        times.push(wrote.elapsed().as_secs_f64() * 1000.0);
        std::thread::sleep(WRITE_INTERVAL);
    }
    let rate = (bytes(c)? - before) as f64 / began.elapsed().as_secs_f64();
    times.sort_unstable_by(f64::total_cmp);
    Ok(Bystanders {
        rate,
        median: times[times.len() / 2],
        longest: times[times.len() - 1],
    })
}
