//! Measures the traffic between converged nodes, while idle and for a single change.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use dd_extension::types::PnCounter;
use dd_extension::{Keys, Store, StoreConfig};

use super::report::{About, Cell, Column, Output, Report, cells, number};
use super::threads::{self, Node};
use super::traffic;

const COUNTERS: Keys<PnCounter> = Keys::with_prefix("counter/");
/// Time after convergence for the last acknowledgements to arrive and for the anti-entropy interval
/// to back off to its maximum.
pub(super) const SETTLE_TIME: Duration = Duration::from_secs(20);
/// Time for a change to be acknowledged.
const ACK_DELAY: Duration = Duration::from_millis(100);
const COLUMNS: [Column; 10] = [
    number("keys", "", 0),
    number("nodes", "", 0),
    number("exchanges", "/s node", 3),
    number("an exchange", "B", 1),
    number("goal", "B", 0),
    number("frames", "B/s node", 1),
    number("SWIM", "B/s node", 1),
    number("UDP", "B/s node", 1),
    number("change, frames", "B/receiver", 0),
    number("change, UDP", "B/receiver", 0),
];

/// Measure the traffic between converged nodes, while idle and for one changed key
#[derive(Debug, Args)]
pub(crate) struct Idle {
    /// Numbers of keys to measure
    #[arg(long, value_delimiter = ',', default_value = "10,1000000")]
    keys: Vec<usize>,
    /// Cluster sizes to measure
    #[arg(long, value_delimiter = ',', default_value = "2,10,32")]
    nodes: Vec<usize>,
    /// Duration of the measurement, in seconds. Must cover the longest idle anti-entropy interval
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of keys to change, each measured separately
    #[arg(long, default_value_t = 20)]
    changes: usize,
}

impl Idle {
    pub(crate) fn run<'a>(&self, output: &'a Output) -> Result<Report<'a>> {
        self.check()?;
        let mut report = output.begin(About {
            title: "Idle, converged nodes: bytes per second and node".to_owned(),
            counted: format!(
                "In-process members of one cluster over QUIC on loopback, with default settings, \
                 measured for {} s. The first node wrote all keys. Frames: what the replicas \
                 pass to the transport. SWIM: membership packets, excluding QUIC overhead. UDP: \
                 whole datagrams, including QUIC's acknowledgements and keep-alives every 3 s. \
                 An exchange: the frames of a digest and its response; the goal is 64 B plus 16 \
                 B per replica in the context. Change: median bytes per receiver that all nodes \
                 send for one changed key, until 0.1 s after all have it; for UDP, the bytes \
                 above idle.",
                self.seconds
            ),
            columns: &COLUMNS,
        });
        for nodes in &self.nodes {
            for keys in &self.keys {
                report.row(self.measure(*keys, *nodes)?)?;
            }
        }
        Ok(report)
    }

    /// Rejects a duration that is too short to observe any exchange.
    fn check(&self) -> Result<()> {
        // The interval has a jitter of 25%.
        let silent = StoreConfig::default().timing.exchange_idle.mul_f64(1.25);
        ensure!(
            Duration::from_secs(self.seconds) >= silent,
            "idle nodes are silent for up to {silent:?}: use --seconds {} or more",
            silent.as_secs_f64().ceil()
        );
        Ok(())
    }

    fn measure(&self, keys: usize, count: usize) -> Result<Vec<Cell>> {
        let nodes = filled(keys, count)?;
        sleep(SETTLE_TIME);
        let idle = traffic::idle(&nodes, Duration::from_secs(self.seconds))?;
        let change = |store: &Store, at: usize| {
            let key = COUNTERS.key(format!("{:08}", at * 7919 % keys.max(1)));
            Ok(store.update(&key, |c| c.add(1))?)
        };
        let [_, frames, udp] = traffic::changes(&nodes, self.changes, ACK_DELAY, &idle, change)?;
        let known = nodes[0].store.status()?.replica.context.origins();
        nodes.into_iter().try_for_each(Node::stop)?;
        let (each, receivers) = (count as f64, count as f64 - 1.0);
        Ok(cells![
            keys,
            count,
            idle.digests / each,
            (idle.digests > 0.0).then(|| idle.frames / idle.digests),
            64 + 16 * known,
            idle.frames / each,
            (idle.packets - idle.frames) / each,
            idle.udp / each,
            frames / receivers,
            udp / receivers,
        ])
    }
}

/// Starts a cluster of `count` members, writes `keys` counters on the first, and waits for
/// convergence.
pub(super) fn filled(keys: usize, count: usize) -> Result<Vec<Node>> {
    let nodes = threads::start_members(count, StoreConfig::default())?;
    for at in 0..keys {
        nodes[0]
            .store
            .update(&COUNTERS.key(format!("{at:08}")), |c| c.add(1))?;
    }
    threads::equal(&nodes)?;
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_short_duration_is_rejected() {
        let check = |seconds| {
            let idle = Idle {
                keys: Vec::new(),
                nodes: Vec::new(),
                seconds,
                changes: 0,
            };
            idle.check()
        };
        check(10).unwrap();
        let error = check(9).unwrap_err().to_string();
        assert!(error.contains("--seconds 10 or more"), "{error}");
    }
}
