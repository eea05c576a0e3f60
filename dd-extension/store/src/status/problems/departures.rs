//! Problems that members leave behind: the wait for a removed one, and the names of all.

use std::time::Duration;

use dd_gossip::NodeId;

use super::{Diagnosis, ProblemKind, format_duration, listed};

/// Number of departed node names from which they are reported. Each commit then writes 26 kB.
const MANY_NAMES: usize = 1000;

impl Diagnosis<'_> {
    pub(super) fn check_departures(&mut self) {
        for (node, rest) in &self.status.awaited {
            let rest = format_duration(*rest);
            let text = format!("{node} was removed, and is awaited for another {rest}");
            let remedy = "Until then it can return with its writes, and deleted or expired counters \
                keep their memory. To wait less, restart one node with a shorter --removal-grace \
                (`ClusterConfig::removal_grace` in Rust)";
            self.report(ProblemKind::RemovedMemberAwaited, text, remedy)
                .node = Some(node.clone());
        }
        let (_, names) = self.status.replica.origins;
        if names >= MANY_NAMES {
            let text = format!(
                "{names} node names have written to this cluster, and each makes restarts and \
                 majority reads slower"
            );
            let remedy = "Give the nodes names that they keep across restarts. To drop the old \
                names, start a new cluster with another secret, and copy the keys into it with \
                `dd-node restore-keys` (`Store::restore_keys` in Rust)";
            self.report(ProblemKind::ManyNames, text, remedy);
        }
    }
}

/// Explains to the user of a full store which memory is kept for the `awaited` members, if any.
pub(super) fn explain_awaited(awaited: &[(NodeId, Duration)]) -> Option<String> {
    let rest = awaited.iter().map(|(_, rest)| *rest).max()?;
    let names: Vec<&NodeId> = awaited.iter().map(|(node, _)| node).collect();
    Some(format!(
        "Deleted and expired counters keep their memory for another {}, because {} may return after \
         being removed. A shorter --removal-grace ends that wait",
        format_duration(rest),
        listed(&names)
    ))
}
