//! Runs two processes with the same node name, as happens when a configuration is copied.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dd_processes::cluster::{Cluster, Settings, Transcript};

use crate::{A, B, C, await_logged, run};

/// Number of majority writes in each measurement, without and with the duplicate.
const WRITES: usize = 200;
/// Delay between two writes, which keeps them from sharing a packet.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum factor by which the duplicate may increase another node's traffic.
const MAX_TRAFFIC_FACTOR: f64 = 2.0;
/// Further traffic allowed in the first ten seconds, in bytes. Each refused connection costs
/// a handshake of about 10 kB, and the reconnect backoff takes that long to reach its maximum.
const MAX_INITIAL_BYTES: u64 = 500_000;

#[test]
fn both_processes_report_it_and_other_nodes_are_undisturbed() -> Result<()> {
    run(|mut settings| {
        settings.secret = Some("a secret");
        // A refused process dials c once as a member, and would dial it again as a seed.
        settings.size = Some(2);
        let mut cluster = Cluster::start(settings.clone())?;
        let (bytes_before, time_before) = measure(&mut cluster)?;

        let mut copy = Cluster::prepare(Settings {
            seeds: Some(vec![cluster.listen[A], cluster.listen[B]]),
            transcript: Transcript::default(),
            ..settings
        })?;
        copy.spawn(B)?;
        let [first, second] = [&cluster, &copy].map(|of| of.listen[B].to_string());
        for of in [&cluster, &copy] {
            let errors = await_logged(&of.settings.transcript, "b", &["ERROR", &first, &second])?;
            ensure!(errors == 1, "a process logged the error {errors} times");
        }

        for allowance in [MAX_INITIAL_BYTES, 0] {
            let (bytes, time) = measure(&mut cluster)?;
            // Periodic traffic grows with the time that the writes take.
            let slowdown = time.div_duration_f64(time_before).max(1.0);
            ensure!(
                (bytes.saturating_sub(allowance) as f64)
                    < MAX_TRAFFIC_FACTOR * slowdown * bytes_before as f64,
                "traffic rose from {bytes_before} B in {time_before:?} to {bytes} B in {time:?}"
            );
        }
        Ok(())
    })
}

/// Makes majority writes on a. Returns the bytes that c sent and received, and the time taken.
fn measure(cluster: &mut Cluster) -> Result<(u64, Duration)> {
    let began = Instant::now();
    let before = traffic(cluster)?;
    for _ in 0..WRITES {
        cluster.node(A)?.ask("add hits 1")?;
        cluster.node(A)?.ask("confirm")?;
        sleep(WRITE_INTERVAL);
    }
    Ok((traffic(cluster)? - before, began.elapsed()))
}

fn traffic(cluster: &mut Cluster) -> Result<u64> {
    Ok(cluster.number(C, "wire-sent")? + cluster.number(C, "wire-received")?)
}
