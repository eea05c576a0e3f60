//! Hides the owned keys of dead nodes on a node that may not [delete them](super::orphans).
//!
//! Hiding changes no replicated state. A read replica does not know which members are alive, so its
//! source tells it whose keys to hide.

use std::collections::BTreeSet;

use crdt_core::Name;
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::expiry::Expiry;
use crate::expiry::owned::{Owned, keys_of};

#[derive(Clone, Debug, Default)]
pub(super) struct HiddenOwners {
    pub(super) nodes: BTreeSet<NodeId>,
    /// When the keys of another node may have to be hidden.
    pub(super) next_update: Option<Time>,
}

impl Owned {
    /// Hides the keys of `nodes`, and shows those of all other nodes.
    pub(super) fn set_hidden_owners(&mut self, core: &mut Core, nodes: BTreeSet<NodeId>) {
        if self.hidden.nodes != nodes {
            self.hidden.nodes = nodes;
            self.dead_version += 1;
            self.apply_hidden_owners(core);
            core.peers.touch_all();
        }
    }

    /// Tells the key space what to hide, after the hidden owners or the prefixes have changed.
    pub(super) fn apply_hidden_owners(&self, core: &mut Core) {
        let hidden = self.hidden.nodes.iter().flat_map(|node| {
            self.prefixes
                .iter()
                .map(move |prefix| Name::new(&keys_of(prefix, node)))
        });
        core.keys.set_hidden_prefixes(hidden.collect());
    }
}

impl Expiry {
    /// On a read replica, hides the same keys as `node`, if that is its source. A new source sends
    /// its list before its context, or has none.
    pub(crate) fn follow_hidden_owners(&mut self, core: &mut Core, node: &NodeId) {
        if core.is_reader()
            && let Some(source) = core.peers.get(node).filter(|peer| peer.member)
            && let Some(process) = &source.process
            && process.catch_up.first_context.is_some()
            && process
                .dead_owners
                .received
                .iter()
                .flatten()
                .ne(&self.owned.hidden.nodes)
        {
            let nodes = process.dead_owners.received.clone().unwrap_or_default();
            self.owned.set_hidden_owners(core, nodes);
        }
    }
}
