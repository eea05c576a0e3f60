//! Tells checks which nodes are undisturbed and which pairs of nodes are connected.
//!
//! The answers come from what the harness did to processes and links, not from what the nodes
//! believe about each other. Each query covers the time from `since` until now, and returns the
//! excuse for a check, or `None` if the manual's promises apply.

use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use dd_gossip::Timing;
use dd_store::Durability;

use crate::checks::Excuse;
use crate::world::World;

/// Time in which a write reaches a connected node. It usually takes a millisecond. If it depends on
/// writes that a third node could not deliver, the receiver first waits for those, and then syncs.
pub(crate) const DELIVERY_TIME: Duration = Duration::from_secs(1);
/// Time in which two nodes reconnect and exchange what they missed, once their link works again.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
/// Time in which a node that is connected to a peer must notice that its clock is wrong.
const CLOCK_CORRECTION_TIME: Duration = Duration::from_secs(2);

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
        let backlog = || self.backlog(a, since).or_else(|| self.backlog(b, since));
        self.link_trouble(a, b, since).or_else(backlog)
    }

    /// Returns an excuse if a long sync may have occupied `node` at `since` or later.
    pub(crate) fn backlog(&self, node: usize, since: Duration) -> Option<Excuse> {
        let excuse = "a node is receiving a third node's backlog";
        self.is_fetching(node, since).then_some(excuse)
    }

    fn link_trouble(&self, a: usize, b: usize, since: Duration) -> Option<Excuse> {
        let of_node = |node| (self.disturbance(node, since)).or(self.paused_intake(node, since));
        let disturbance = of_node(a).or_else(|| of_node(b));
        let (a, b) = (&self.machines[a].name, &self.machines[b].name);
        disturbance.or_else(|| self.network.trouble(a, b, since))
    }

    /// Returns an excuse if `node` had no room for its peers' writes while a commit kept a snapshot.
    fn paused_intake(&self, node: usize, since: Duration) -> Option<Excuse> {
        self.machines[node].disk_trouble.get().since(since)?;
        self.process(node)?.at_ceiling.get().since(since)
    }

    /// Returns `true` if a long sync may have occupied `node` at `since` or later. Writes that
    /// depend on its data have to wait, because a node syncs from one peer at a time. If that peer
    /// fails, the node turns to another after the retry interval.
    fn is_fetching(&self, node: usize, since: Duration) -> bool {
        let name = &self.machines[node].name;
        let earlier = since.saturating_sub(Timing::default().retry);
        self.machines.iter().enumerate().any(|(peer, machine)| {
            self.network.was_busy(&machine.name, name, earlier)
                && self.link_trouble(peer, node, since).is_some()
        })
    }

    /// Returns `None` if `node` has been connected to all regular members ever since `since`.
    pub(crate) fn separation_from_any(&self, node: usize, since: Duration) -> Option<Excuse> {
        (0..self.size).find_map(|other| self.separation(node, other, since))
    }

    /// Returns `true` if `node` has been connected to another regular member ever since `since`.
    pub(crate) fn has_peer(&self, node: usize, since: Duration) -> bool {
        let mut others = (0..self.size).filter(|other| *other != node);
        others.any(|other| self.separation(node, other, since).is_none())
    }

    /// Returns an excuse if `node` may have used a wrong clock at some time in `during`.
    pub(crate) fn wrong_clock(
        &self,
        node: usize,
        during: &RangeInclusive<Duration>,
    ) -> Option<Excuse> {
        let overlaps = |of: &Range<_>| of.start <= *during.end() && *during.start() <= of.end;
        let is_wrong = self.machines[node]
            .wrong_clocks
            .borrow()
            .iter()
            .any(overlaps);
        is_wrong.then_some("the node could not correct its clock yet")
    }

    /// Records what `node` must have done by now, given how long it has been connected.
    pub(crate) fn update_health(&self, node: usize) {
        let (machine, now) = (&self.machines[node], self.now());
        let sent = now.saturating_sub(DELIVERY_TIME);
        if self.has_peer(node, sent) {
            machine.replicated_until.set(sent);
        }
        if self.separation_from_any(node, sent).is_none() {
            machine.spread_until.set(sent);
        }
        if let Some(period) = machine.wrong_clocks.borrow_mut().last_mut()
            && period.end > now
            && period.start + RECOVERY_TIME + CLOCK_CORRECTION_TIME <= now
            && self.has_peer(node, now - CLOCK_CORRECTION_TIME)
        {
            period.end = now;
        }
    }

    /// Like [`lack_of_majority`](Self::lack_of_majority), for calls that need votes. A restarted
    /// node may have to hear from all members before it votes again.
    pub(crate) fn lack_of_voters(&self, node: usize, since: Duration) -> Option<Excuse> {
        let converged_at = self.convergence_before(since);
        let has_restarted = |other: &usize| self.disturbance(*other, converged_at).is_some();
        let is_connected = |other: &usize| self.separation(node, *other, since).is_none();
        let is_separated = |other: &usize| self.separation_from_any(*other, since).is_some();
        let mut restarted = (0..self.size).filter(is_connected).filter(has_restarted);
        let lacks_votes = restarted.any(|of| is_separated(&of));
        let lack_of_votes = lacks_votes.then_some("a restarted node may have no vote yet");
        self.lack_of_majority(node, since).or(lack_of_votes)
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
