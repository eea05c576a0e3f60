//! Problems with time: wrong clocks and process stalls.

use std::time::Duration;

use dd_gossip::NodeId;

use super::{Diagnosis, Problem, ProblemKind, format_duration};

/// How long a process stall is listed.
const STALL_RETENTION: Duration = Duration::from_secs(10 * 60);
/// How long to ignore clock skew after a stall, because peers' timestamps were read late.
const SKEW_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Minimum clock skew to report, in milliseconds.
const SKEW_THRESHOLD_MS: u64 = 1000;

impl Diagnosis<'_> {
    pub(super) fn check_driver(&mut self) {
        let Some(late) = self.status.driver_stall else {
            return;
        };
        let text = format!(
            "the store's task has not run for {}, so this node replicates nothing",
            format_duration(late)
        );
        let remedy = "Start the store on a multi-thread tokio runtime, and don't block its \
            threads. A current-thread runtime only runs tasks during `block_on`";
        self.found.push(Problem {
            since: self.now.checked_sub(late),
            ..Problem::of_node(self.local(), ProblemKind::DriverStalled, text, remedy)
        });
    }

    /// Reports clocks that differ from the median. With only two clocks, we can't tell which is
    /// wrong.
    pub(super) fn check_clocks(&mut self) {
        const REMEDY: &str = "Correct the clock, and keep it synchronized with NTP";
        if let Some((ended, lasted)) = self.status.standstill {
            let ago = self.now.duration_since(ended).unwrap_or_default();
            if ago < STALL_RETENTION {
                let text = format!("this process stalled for {}", format_duration(lasted));
                let remedy = "Its machine was suspended, migrated or overloaded, or its runtime \
                    was not running. Other nodes consider a node down if it stalls for several \
                    seconds";
                self.report(ProblemKind::StoodStill, text, remedy).since = Some(ended);
            }
            if ago < SKEW_GRACE_PERIOD {
                return;
            }
        }
        let peers = self.status.replica.peers.iter();
        let skews = peers.filter_map(|peer| {
            let member = self.status.member(&peer.node)?;
            member.state.is_member().then_some((peer.skew?, &peer.node))
        });
        let mut skews: Vec<(i64, &NodeId)> = skews.chain([(0, self.local())]).collect();
        skews.sort();
        let apart = |by: u64| format_duration(Duration::from_millis(by));
        if let [(slow, one), (fast, other)] = &skews[..] {
            let by = fast.abs_diff(*slow);
            if by >= SKEW_THRESHOLD_MS {
                let text = format!("the clocks of {one} and {other} are {} apart", apart(by));
                self.report(
                    ProblemKind::ClockWrong,
                    text,
                    "Correct the wrong clock, and keep both synchronized with NTP",
                );
            }
            return;
        }
        let median = skews[(skews.len() - 1) / 2].0;
        for (skew, node) in skews {
            let by = skew.abs_diff(median);
            if by >= SKEW_THRESHOLD_MS {
                let way = if skew > median { "ahead" } else { "behind" };
                let text = format!("the clock of {node} is {} {way}", apart(by));
                self.report(ProblemKind::ClockWrong, text, REMEDY).node = Some(node.clone());
            }
        }
    }
}
