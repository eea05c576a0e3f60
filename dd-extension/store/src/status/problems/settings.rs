//! Problems with settings that must be the same on all members.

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
}
