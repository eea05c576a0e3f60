//! Writes this node's owned keys again when it loses members that may delete them.
//!
//! A majority on the other side of a partition deletes our keys, and so does a single node of an
//! older version. After the heal, those deletes can reach our neighbours before we have restored
//! the keys. A delete only removes the events that its node had seen, so values that we write during
//! the partition stay visible.
//!
//! Subscribers see a renewal as a change. After a link breaks, a member may only seem lost until a
//! route to it is reported, so the renewal waits briefly, and is dropped if it is no longer needed.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use crdt_core::{Name, holds};
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::expiry::Expiry;
use crate::expiry::owned::Owned;
use crate::quorum::Quorum;

/// Maximum number of keys that are written in one step, which then takes about a millisecond.
const RENEWAL_BATCH: usize = 256;
/// Time in which the reports of routes cross the longest supported chain of members.
const ROUTE_SETTLE_TIME: Duration = Duration::from_millis(500);
/// Time after a rejoin in which a lost member may have been missing since before it. The failure
/// detector takes a few seconds to find that out.
const REJOIN_TIME: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default)]
pub(super) struct Renewal {
    /// The other members that we reach, directly or not.
    reached: BTreeSet<NodeId>,
    /// The loss that will start a renewal if it lasts.
    pending: Option<Loss>,
    /// The members whose latest process has sent its dead nodes, and so needs a majority to delete.
    upgraded: BTreeSet<NodeId>,
    /// Our own generation, which rises when we learn that we were declared down.
    generation: Option<u64>,
    /// When it last rose, unless we have renewed since.
    rejoined_at: Option<Time>,
    /// When the running renewal began, and where its next batch starts.
    progress: Option<(Time, Bound<Name>)>,
}

#[derive(Clone, Debug)]
struct Loss {
    /// The members that we have reached at some time since just before the loss.
    reached_before: BTreeSet<NodeId>,
    /// Whether we reached no member just before it. A node that was paused only learns that by
    /// rejoining.
    was_alone: bool,
    due: Time,
}

impl Renewal {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let running = self.progress.as_ref().map(|(began, _)| *began);
        running.or(self.pending.as_ref().map(|loss| loss.due))
    }

    pub(super) fn record_generation(&mut self, now: Time, generation: u64) {
        let earlier = self.generation.replace(generation);
        if earlier.is_some_and(|it| it < generation) && holds!("paused-owner-renews-its-keys") {
            self.rejoined_at = Some(now);
        }
    }

    /// Returns true if the members that we no longer reach after `loss` may delete our keys.
    fn is_needed(&self, core: &Core, quorum: &Quorum, loss: &Loss) -> bool {
        let is_member = |node: &NodeId| core.peers.get(node).is_some_and(|peer| peer.member);
        // Count only voters, because the other side may not know of the nodes that joined ours.
        let side = self.reached.iter().chain([&core.config.node]);
        let voters = side.filter(|node| quorum.has_voted(core, node)).count();
        let others = core.peers.other_members();
        let missing = others.filter(|node| !self.reached.contains(node)).count();
        let is_minority = voters <= missing;
        let mut lost = loss.reached_before.difference(&self.reached);
        let has_lost_deleter =
            lost.any(|lost| is_member(lost) && (is_minority || !self.upgraded.contains(lost)));
        // A node that is alone has no neighbour who could see a gap, so it waits for the first.
        // It renews even after joining a majority, because a missing member may bring deletes.
        (has_lost_deleter || missing > 0 && loss.was_alone) && !self.reached.is_empty()
    }
}

impl Owned {
    /// Schedules a renewal if the members that we reach have changed, and the others may delete our
    /// keys. Suspected members count as lost, so that the renewal comes before their deletes.
    pub(super) fn schedule_renewal(&mut self, core: &Core, quorum: &Quorum, now: Time) {
        let reached: BTreeSet<NodeId> = core
            .peers
            .values()
            .filter(|it| it.answers_probes() || self.reachable_indirectly.contains(&it.node))
            .map(|peer| peer.node.clone())
            .collect();
        let renewal = &mut self.renewal;
        renewal
            .upgraded
            .retain(|node| core.peers.get(node).is_some());
        let reached_before = std::mem::replace(&mut renewal.reached, reached);
        let mut loss = renewal.pending.take().unwrap_or(Loss {
            reached_before: BTreeSet::new(),
            was_alone: reached_before.is_empty(),
            due: now + ROUTE_SETTLE_TIME.min(core.config.timing.orphaned / 2),
        });
        loss.reached_before.extend(reached_before);
        loss.was_alone |= renewal.rejoined_at.is_some_and(|at| now < at + REJOIN_TIME);
        let is_needed = renewal.is_needed(core, quorum, &loss)
            && !self.local_values.is_empty()
            && holds!("minority-renews-owned-keys");
        renewal.pending = is_needed.then_some(loss);
    }
}

impl Expiry {
    /// Records whether the process of `node` is known to need a majority to delete owned keys.
    pub(crate) fn set_upgraded(&mut self, core: &Core, node: &NodeId, is_upgraded: bool) {
        let upgraded = &mut self.owned.renewal.upgraded;
        if is_upgraded && !core.is_reader() {
            upgraded.insert(node.clone());
        } else {
            upgraded.remove(node);
        }
    }

    /// Writes the next batch of keys, if a renewal is running.
    pub(crate) fn renew_owned_keys(&mut self, core: &mut Core, now: Time) {
        let renewal = &mut self.owned.renewal;
        if renewal.pending.take_if(|loss| loss.due <= now).is_some() {
            renewal.progress = Some((now, Bound::Unbounded));
            renewal.rejoined_at = None;
        }
        let Some((began, from)) = renewal.progress.take() else {
            return;
        };
        let rest = self.owned.local_values.range((from, Bound::Unbounded));
        let mut keys: Vec<Name> = rest
            .map(|(key, _)| key.clone())
            .take(RENEWAL_BATCH + 1)
            .collect();
        if keys.len() > RENEWAL_BATCH {
            self.owned.renewal.progress = keys.pop().map(|next| (began, Bound::Included(next)));
        }
        for key in &keys {
            self.rewrite_owned_key(core, now, key);
        }
    }
}
