//! Tells checks which nodes are undisturbed and which pairs of nodes are connected.
//!
//! The answers come from what the harness did to processes and links, not from what the nodes
//! believe about each other. Each query covers the time from `since` until now, and returns the
//! excuse for a check, or `None` if the manual's promises apply.

use std::time::Duration;

use dd_store::Durability;

use crate::checks::Excuse;
use crate::world::World;

/// Time in which a write reaches a connected node. It usually takes a millisecond. If it depends on
/// writes that a third node could not deliver, the receiver first waits for those, and then syncs.
pub(crate) const DELIVERY_TIME: Duration = Duration::from_secs(1);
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

    /// Returns `None` if a majority must confirm the writes that `node` has made since `since`.
    pub(crate) fn lack_of_majority(&self, node: usize, since: Duration) -> Option<Excuse> {
        let connected = || (0..self.size).filter(|to| self.separation(node, *to, since).is_none());
        // Spare nodes are members while they run, and so raise the majority.
        let members = self.size
            + self
                .running_nodes()
                .iter()
                .filter(|n| **n >= self.size)
                .count();
        if connected().count() <= members / 2 {
            return Some("the node is not connected to a majority");
        }
        let needs_disks = self.config.durability == Durability::Acknowledged;
        let trouble = |node: usize| self.machines[node].disk_trouble.get().since(since);
        let healthy = connected().filter(|node| trouble(*node).is_none());
        let lacks_disks = trouble(node).is_some() || healthy.count() <= members / 2;
        (needs_disks && lacks_disks).then_some("a disk that has to confirm is sick")
    }
}
