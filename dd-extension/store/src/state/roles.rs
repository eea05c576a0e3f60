//! The store's part in the elections for roles, which `dd-primary` runs.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use dd_gossip::NodeId;
use parking_lot::Mutex;

use crate::state::Inner;

#[derive(Debug, Default)]
pub(crate) struct RoleState {
    /// The configured cluster size, or the length of a static member list.
    pub(crate) cluster_size: Option<usize>,
    /// The members that count as down, although another member reaches them.
    pub(crate) reachable_indirectly: Mutex<Vec<NodeId>>,
    /// The roles that this process leads or campaigns for.
    pub(crate) campaigns: Mutex<BTreeSet<String>>,
    /// Set once this process has resigned all its roles for good.
    has_retired: AtomicBool,
}

impl Inner {
    /// Returns `false` once the store has stopped or the node has left.
    pub(crate) fn may_lead(&self) -> bool {
        !self.is_stopped() && !self.roles.has_retired.load(Ordering::Acquire)
    }

    /// Ends all campaigns, and resigns the roles that this process leads. The driver does this
    /// before its last flush, because a stopping store rejects the writes of other tasks.
    pub(crate) async fn resign_roles(&self) {
        self.roles.has_retired.store(true, Ordering::Release);
        self.lifecycle.readiness.send_modify(|_| {});
        let _permit = self.replica.permit().await;
        let mut replica = self.replica.blocking_write();
        let now = self.now();
        for role in replica.roles() {
            if let Some(mut term) = replica.role_term(now, &role).term
                && term.process == replica.replica_id()
            {
                term.is_resigned = true;
                if let Err(error) = replica.raise_role_term(now, &role, &term) {
                    log!(warn, role, %error, "failed to resign; the other nodes take over once this one is down");
                }
            }
        }
    }
}
