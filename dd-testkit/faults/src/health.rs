//! Tells checks which nodes are undisturbed and which pairs of nodes are connected.
//!
//! The answers come from what the harness did to processes and links, not from what the nodes
//! believe about each other. Each query covers the time from `since` until now, and returns the
//! excuse for a check, or `None` if the manual's promises apply.

use std::time::Duration;

use crate::checks::Excuse;
use crate::world::World;

/// Time in which two nodes reconnect and exchange what they missed, once their link works again.
const RECOVERY_TIME: Duration = Duration::from_secs(1);

/// The latest period in which something was wrong with a process or a link.
#[derive(Clone, Copy, Default)]
pub(crate) struct Trouble(Option<(Excuse, Duration)>);

impl Trouble {
    /// Trouble that has not ended yet.
    pub(crate) fn ongoing(excuse: Excuse) -> Self {
        Self::until(excuse, Duration::MAX)
    }

    pub(crate) fn until(excuse: Excuse, end: Duration) -> Self {
        Self(Some((excuse, end)))
    }

    /// Returns this trouble, ending no later than `now`.
    pub(crate) fn ended(self, now: Duration) -> Self {
        Self(self.0.map(|(excuse, end)| (excuse, end.min(now))))
    }

    /// Returns the excuse if the trouble lasted until `since` or longer.
    pub(crate) fn since(self, since: Duration) -> Option<Excuse> {
        let (excuse, end) = self.0?;
        (end >= since).then_some(excuse)
    }
}

impl World {
    /// Returns `None` if one process on `node` has been ready ever since `since`, and has not been
    /// paused or told to stop. Such a node must serve its clients, whatever happens to the others.
    pub(crate) fn disturbance(&self, node: usize, since: Duration) -> Option<Excuse> {
        match self.process(node) {
            Some(process) => process.disturbance(since),
            None => Some("the node is down"),
        }
    }

    /// Returns `None` if `a` and `b` have been connected ever since `since`: both were undisturbed,
    /// and their link carried packets promptly in both directions. Such nodes must exchange writes
    /// and messages, whatever happens to the others. An undisturbed node is connected to itself.
    pub(crate) fn separation(&self, a: usize, b: usize, since: Duration) -> Option<Excuse> {
        if a == b {
            return self.disturbance(a, since);
        }
        let since = since.saturating_sub(RECOVERY_TIME);
        let disturbance = self.disturbance(a, since).or(self.disturbance(b, since));
        let (a, b) = (&self.machines[a].name, &self.machines[b].name);
        disturbance.or_else(|| self.network.trouble(a, b, since))
    }

    /// Returns the other nodes that have been connected to `node` ever since `since`.
    pub(crate) fn connected_peers(&self, node: usize, since: Duration) -> Vec<usize> {
        let others = (0..self.machines.len()).filter(|other| *other != node);
        others
            .filter(|other| self.separation(node, *other, since).is_none())
            .collect()
    }
}
