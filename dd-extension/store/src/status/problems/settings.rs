//! Problems with settings that must be the same on all members.

use std::collections::BTreeMap;

use dd_gossip::NodeId;

use super::{Diagnosis, ProblemKind, listed};
use crate::status::profile::Settings;

impl Diagnosis<'_> {
    /// Compares this member's settings with those that the running members have published.
    pub(super) fn check_settings(&mut self) {
        let (status, local) = (self.status, self.local());
        let settings = |node: &NodeId| status.profiles.get(node)?.settings;
        let Some(own) = settings(local).filter(|_| !status.is_reader) else {
            return;
        };
        let members_where = |differs: &dyn Fn(Settings) -> bool| {
            let nodes: Vec<&NodeId> = (status.members.iter())
                .filter(|member| member.state.is_alive())
                .map(|member| &member.node)
                .filter(|node| settings(node).is_some_and(differs))
                .collect();
            (!nodes.is_empty()).then(|| listed(&nodes))
        };
        if let Some(others) = members_where(&|other| other.eviction != own.eviction) {
            let options = "--cache and --evict options";
            self.report(
                ProblemKind::EvictionDiffers,
                format!("the {options} of {local} differ from those of {others}"),
                "A key that one member evicts is deleted on all of them. Compare the status of \
                 these nodes, and restart those with the wrong settings (`StoreConfig::cache` and \
                 `StoreConfig::evict` in Rust)",
            );
        }
        let has_other_users =
            |other: Settings| matches!((own.users, other.users), (Some(a), Some(b)) if a != b);
        if let Some(others) = members_where(&has_other_users) {
            self.report(
                ProblemKind::UsersDiffer,
                format!("the Redis users of {local} differ from those of {others}"),
                "A client's permissions depend on the node that it connects to. Give all nodes \
                 the same users file, and reload it on each",
            );
        }
    }

    /// Compares the durability modes and primary ports of this member and the connected ones.
    pub(super) fn check_modes(&mut self) {
        let status = self.status;
        if status.is_reader {
            return;
        }
        let peers = status.replica.peers.iter();
        let peers = peers.filter_map(|peer| Some((&peer.node, peer.modes?)));
        let durability = peers
            .clone()
            .map(|(node, it)| (node, it.acknowledges_from_disk));
        let own = (self.local(), status.acknowledges_from_disk);
        if let Some((disk, memory)) = split(durability.chain([own])) {
            self.report(
                ProblemKind::DurabilityDiffers,
                format!("writes are acknowledged from disk on {disk}, but from memory on {memory}"),
                "A power failure can lose the writes that a node acknowledges from memory. Restart \
                 the members one at a time until all have the same --acknowledge \
                 (`StoreConfig::durability` in Rust)",
            );
        }
        let ports = peers.map(|(node, it)| (node, it.elects_primary));
        let own = (self.local(), status.primary.is_some());
        if let Some((with, without)) = split(ports.chain([own])) {
            self.report(
                ProblemKind::PrimaryPortMissing,
                format!("--redis-primary is set on {with}, but not on {without}"),
                "A member without it can neither take over as the primary nor forward clients to \
                 it. Restart the members one at a time until all or none have the option",
            );
        }
    }
}

/// Lists the `nodes` that have a setting and those that lack it, unless all of them agree.
fn split<'a>(nodes: impl Iterator<Item = (&'a NodeId, bool)>) -> Option<(String, String)> {
    let nodes: BTreeMap<&NodeId, bool> = nodes.collect();
    let (with, without): (Vec<&NodeId>, Vec<&NodeId>) =
        nodes.keys().copied().partition(|it| nodes[it]);
    (!with.is_empty() && !without.is_empty()).then(|| (listed(&with), listed(&without)))
}
