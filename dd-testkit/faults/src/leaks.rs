//! Finds the partitions that *leak*: packets cross them in one direction, or at some times, while a
//! node still counts as cut off.
//!
//! The other side can then delete the values with which that node has renewed its owned keys, or its
//! deletes arrive before the renewal. A partition leaks if it is one-way, if it heals for a moment, if
//! its links return one by one, or if the node or a paused neighbour changes sides. One that cuts
//! both directions, stays in place and heals at once does not.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dd_gossip::NodeId;

use crate::world::World;

/// A link that works for less than this can carry writes without ending a suspicion.
const FLAP_TIME: Duration = Duration::from_secs(3);
/// Time after a heal in which a delete can still follow: two grace periods, and its delivery.
const LAST_DELETE_TIME: Duration = Duration::from_secs(5);

/// The periods in which each direction was cut, by sender and receiver.
pub(crate) struct Cuts(pub(crate) BTreeMap<(NodeId, NodeId), Vec<Range<Duration>>>);

impl Cuts {
    fn of(&self, from: &NodeId, to: &NodeId) -> &[Range<Duration>] {
        let cuts = self.0.get(&(from.clone(), to.clone()));
        cuts.map_or(&[], Vec::as_slice)
    }

    /// Returns true if packets from `from` could reach `to` at `time`, through any of `nodes`.
    fn has_path(&self, nodes: &[&NodeId], from: &NodeId, to: &NodeId, time: Duration) -> bool {
        let mut reached = BTreeSet::from([from]);
        let mut open = vec![from];
        while let Some(hop) = open.pop() {
            let is_open = |next| !self.of(hop, next).iter().any(|cut| cut.contains(&time));
            open.extend(
                nodes
                    .iter()
                    .filter(|it| is_open(it) && reached.insert(**it)),
            );
        }
        reached.contains(to)
    }

    /// Returns true if `deaf` stopped hearing `other` after `since`, while it could still send to it.
    pub(crate) fn went_deaf(&self, deaf: &NodeId, other: &NodeId, since: Duration) -> bool {
        let can_send = |time| !self.of(deaf, other).iter().any(|cut| cut.contains(&time));
        let mut starts = self.of(other, deaf).iter().map(|cut| cut.start);
        starts.any(|start| start > since && can_send(start))
    }

    /// Returns the times in `period` at which it begins, or at which any direction changed.
    fn changes(&self, period: &Range<Duration>) -> BTreeSet<Duration> {
        let times = self.0.values().flatten().flat_map(|it| [it.start, it.end]);
        let times = times.chain([period.start]);
        times.filter(|time| period.contains(time)).collect()
    }
}

impl World {
    /// Returns true if `node` has been cut off from some node until just now, by a partition that
    /// has leaked.
    pub(crate) fn has_leaked(&self, node: usize) -> bool {
        let (cuts, own, now) = (self.network.cuts(), self.name(node), self.now());
        let nodes = Vec::from_iter(self.running_nodes().into_iter().map(|it| self.name(it)));
        // A new node forwards nothing before it has started.
        let nodes_at = |time| {
            let has_started = |node: &usize| {
                *node < self.size || self.process(*node).is_some_and(|it| it.started_at <= time)
            };
            let started = self.running_nodes().into_iter().filter(has_started);
            Vec::from_iter(started.map(|it| self.name(it)))
        };
        nodes.iter().any(|other| {
            let own_cuts = || cuts.of(other, own).iter().chain(cuts.of(own, other));
            let has_flapped = |cut: &Range<Duration>| {
                let mut ends = own_cuts().map(|it| it.end);
                ends.any(|end| end < cut.start && cut.start < end + FLAP_TIME)
            };
            let had_path = |cut: &Range<Duration>| {
                let times = cuts.changes(&(cut.start..cut.end.min(now))).into_iter();
                let paths = times.map(|time| {
                    let nodes = nodes_at(time);
                    [(own, *other), (*other, own)].map(|(a, b)| cuts.has_path(&nodes, a, b, time))
                });
                let mut apart = paths.skip_while(|paths| *paths == [true; 2]);
                apart.any(|paths| paths.contains(&true))
            };
            // The other node may have begun to delete while our new neighbours were on its side.
            let has_moved = |cut: &Range<Duration>| {
                let mut ends = nodes
                    .iter()
                    .flat_map(|it| cuts.of(own, it))
                    .map(|it| it.end);
                self.settings.is_swarm && ends.any(|end| cut.start < end && end < cut.end)
            };
            // The node had lost that neighbour already, and so does not renew its keys again.
            let was_carried = |cut: &Range<Duration>| {
                nodes.iter().any(|neighbour| {
                    let mut starts = cuts.of(own, neighbour).iter().map(|it| it.start);
                    starts.any(|at| {
                        (cut.start < at && at < cut.end) && self.network.was_paused(neighbour, at)
                    })
                })
            };
            // Real links return one by one, at times that we don't know.
            let leaks = |cut| {
                self.settings.has_quic
                    || has_flapped(cut)
                    || had_path(cut)
                    || has_moved(cut)
                    || was_carried(cut)
            };
            let since = now.saturating_sub(LAST_DELETE_TIME);
            own_cuts().filter(|cut| cut.end >= since).any(leaks)
        })
    }
}
