//! Decides when [candidates](super::admission) that find no cluster bootstrap one.
//!
//! A scale-up starts enough nodes for a bootstrap, so meeting the minimum number proves nothing: the
//! members may be behind a partition. The first candidate by name bootstraps once all of these hold:
//!
//! * At least the minimum number of nodes have met, and none of them is a member.
//! * Every address of its [seeds](super::seeds) has answered.
//! * It and the nodes that its seeds name are at least the minimum number. Without a disk, a group
//!   that lists it is enough, because only running nodes can have data.
//!
//! There is no timeout, because it would allow two clusters with a leader each. An operator can
//! lower the bar [for a limited time](Swim::bootstrap_with_majority).
//!
//! All candidates that have met become founders. Any of them may have a restored backup, which the
//! others have to load before they serve.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip_types::{NodeId, Side, Time};

use super::Swim;
use crate::Stage;

/// How long to wait before bootstrapping once all conditions hold. One of the nodes may be just
/// about to discover an existing cluster.
const ALL_PRESENT_DELAY: Duration = Duration::from_secs(1);
/// How long to wait before bootstrapping with only a majority. The missing nodes may belong to an
/// existing cluster and be slow to respond.
const MAJORITY_PRESENT_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of addresses in a message.
const MAX_LISTED: usize = 16;

const OVERRIDE: &str = "set --bootstrap-until or DD_NODE_BOOTSTRAP_UNTIL \
    (`ClusterConfig::bootstrap_until` in Rust) on all nodes to a time within the next hour";

impl Swim {
    /// Sets the minimum size of the cluster, which must be the same on all nodes.
    ///
    /// * **Bootstrap.** Nodes that find no cluster create one once `nodes` of them have met, and
    ///   their [seeds](crate::Membership::handle_seed_check) rule out another.
    /// * **Replacement.** While at least `nodes` members are up, one that has been down for a
    ///   minute is removed, unless `nodes` is 1. The voters must outnumber the members that are down.
    /// * **Leaving.** A node that its seeds don't name
    ///   [leaves when it stops](crate::NodeState::leaves_on_stop).
    /// * **Majorities.** A majority write needs more than half of `nodes`.
    #[must_use]
    pub fn of_nodes(mut self, nodes: usize) -> Self {
        self.nodes = Some(nodes);
        self
    }

    /// Declares that this node has no disk. A seed that leads to all running nodes is then enough
    /// to bootstrap a cluster, and to leave it.
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        self.has_disk = false;
        self
    }

    /// Prevents this node from bootstrapping a cluster, no matter which other nodes it meets.
    #[must_use]
    pub fn only_joining(mut self) -> Self {
        self.may_bootstrap = false;
        self
    }

    /// Lets a majority of the [minimum size](Self::of_nodes) bootstrap the cluster during `period`,
    /// after 10 s without a member, whatever the seeds say. If members are only unreachable, that
    /// creates a second cluster.
    #[must_use]
    pub fn bootstrap_with_majority(mut self, period: Range<Time>) -> Self {
        self.majority_period = period;
        self
    }

    /// Delays a bootstrap, because a node has come or gone. Read replicas don't count.
    pub(super) fn restart_search_wait(&mut self) {
        self.candidate.alone_since = None;
    }

    /// Bootstraps the cluster if it is this candidate's turn, and no other cluster can be running.
    /// Otherwise returns why not, unless it only has to wait a moment.
    pub(super) fn bootstrap_if_alone(&mut self, now: Time) -> Option<String> {
        let is_searching = self.stage == Stage::Searching && self.may_bootstrap;
        let nodes = self.nodes.filter(|_| is_searching)?;
        let delay = self.bootstrap_delay(now, nodes);
        let alone_since = &mut self.candidate.alone_since;
        let since = alone_since.take().unwrap_or(now);
        let delay = match delay {
            Ok(delay) => delay,
            Err(obstacle) => return Some(obstacle),
        };
        *alone_since = Some(since);
        // A node that has just connected may be a member.
        let has_heard_all = self.sync.hash_peers.len() == self.connected.len();
        if has_heard_all && since + delay <= now {
            self.bootstrap_with_candidates(now);
        }
        None
    }

    /// Returns how long this candidate waits before it bootstraps with the connected nodes, or why
    /// it does not.
    fn bootstrap_delay(&self, now: Time, nodes: usize) -> Result<Duration, String> {
        if let Some(joined) = self.sync.joined_peers.first() {
            return Err(format!(
                "{joined} has found a cluster, but no member has sent its member list yet"
            ));
        }
        let present = self.connected.len() + 1;
        let is_allowed =
            self.majority_period.contains(&now) || !holds!("majority-bootstraps-only-on-request");
        let may_lower_bar = is_allowed && Side::new(present, nodes).is_majority();
        let delay = match self.check_bootstrap(present, nodes) {
            Ok(()) => ALL_PRESENT_DELAY,
            Err(_) if may_lower_bar => MAJORITY_PRESENT_DELAY,
            Err(obstacle) => return Err(obstacle),
        };
        if let Some(first) = self.founders().next().filter(|first| **first < self.local) {
            return Err(format!(
                "that is up to {first}, which is first by name. If this lasts, see its log"
            ));
        }
        // Nodes of 0.1.8 may not count candidates, so they go first if they are enough.
        Ok(match self.candidates.len() == self.connected.len() {
            true => delay,
            false => 2 * MAJORITY_PRESENT_DELAY,
        })
    }

    /// Checks that the `present` nodes are enough, and that the seeds rule out another cluster.
    fn check_bootstrap(&self, present: usize, nodes: usize) -> Result<(), String> {
        let seeds = &self.seeds;
        // A node that has answered, and then closed the connection, may be a member.
        let is_lost = |node: &&NodeId| **node != self.local && !self.connected.contains_key(*node);
        let lost = seeds.answering().filter(is_lost).map(NodeId::as_str);
        let silent: BTreeSet<&str> = seeds.silent().map(String::as_str).chain(lost).collect();
        if !silent.is_empty() && holds!("silent-seed-blocks-bootstrap") {
            return Err(describe_silence(&silent));
        }
        if present < nodes {
            return Err(format!(
                "only {present} of {nodes} nodes have met, including this one. Start the others. \
                 If they are gone for good, {OVERRIDE}"
            ));
        }
        let named = BTreeSet::from_iter(seeds.named().chain([&self.local])).len();
        let needs_names = self.has_disk && holds!("disks-bootstrap-only-with-named-seeds");
        if seeds.are_opaque || named >= nodes || !needs_names && seeds.has_group_with(&self.local) {
            return Ok(());
        }
        Err(match needs_names {
            true => format!(
                "this node and those that have a seed of their own are only {named} of {nodes}, so \
                 a node that is not running may have the data on its disk. Give {nodes} nodes a \
                 seed each. If no other node has data, you can instead {OVERRIDE}"
            ),
            false => format!(
                "its seeds may be missing members: this node and those that have a seed of their \
                 own are only {named} of {nodes}. List every node, or use one name for all of \
                 them, such as a headless service with `publishNotReadyAddresses`"
            ),
        })
    }

    /// Returns the connected candidates that would found a cluster with this one, sorted by name.
    fn founders(&self) -> impl Iterator<Item = &NodeId> {
        self.candidates.keys().filter(|node| !self.is_barred(node))
    }

    fn bootstrap_with_candidates(&mut self, now: Time) {
        // Keep only the nodes of 0.1.8 that are searching with us, which are no candidates.
        self.roster.retain(|node| {
            self.connected.contains_key(node) && !self.candidates.contains_key(node)
        });
        self.has_bootstrapped = true;
        self.announce_entry(now);
        self.remove_lost_members(now);
        self.admit();
        let founders = self.founders().cloned().collect::<BTreeSet<_>>();
        for (node, entry) in self.candidates.clone() {
            if founders.contains(&node) {
                let generation = entry.generation;
                self.roster.join(now, &node, entry);
                self.update_foca(&node, generation, foca::State::Alive);
            }
        }
        self.drain(now);
        self.announce_phase();
    }
}

fn describe_silence(silent: &BTreeSet<&str>) -> String {
    let listed = Vec::from_iter(silent.iter().copied().take(MAX_LISTED));
    let more = match silent.len() - listed.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    format!(
        "a member may be running at these addresses of its seeds, which don't answer: {}{more}. If \
         they refuse this node, the log says why. Otherwise start them, or fix the network. If no \
         pod of a Deployment is ready, scale it to 0 and back, which discards any data. If these \
         nodes are gone for good, remove their seeds, or {OVERRIDE}",
        listed.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Membership, SwimTiming};

    #[test]
    fn read_replicas_that_keep_dialling_do_not_delay_a_bootstrap() {
        let [names @ .., reader] = ["a", "b", "c", "r"].map(|it| it.parse::<NodeId>().unwrap());
        let mut nodes = names.clone().map(|name| {
            Swim::new(name, String::new(), 1, false, SwimTiming::default(), 0).of_nodes(3)
        });
        let [first, others @ ..] = &mut nodes;
        for (other, name) in others.iter_mut().zip(&names[1..]) {
            first.handle_connected(Time::ZERO, name);
            other.handle_connected(Time::ZERO, &names[0]);
            while let Some(message) = other.poll_message() {
                (first.handle_message(Time::ZERO, name, &message.bytes)).unwrap();
            }
        }
        for halves in 0..=2 {
            assert!(!first.has_joined());
            let now = Time::ZERO + ALL_PRESENT_DELAY * halves / 2;
            first.handle_connected(now, &reader);
            first.handle_disconnected(now, &reader);
            first.handle_seed_check(now, None);
        }
        assert!(first.has_joined());
    }
}
