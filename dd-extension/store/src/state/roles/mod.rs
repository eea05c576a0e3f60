//! The store's part in the elections for roles, which `dd-primary` runs.
//!
//! The driver follows each role that this process has used, also between its campaigns. A campaign
//! that began with new timers would never outlast them if it was retried in a loop. One with old
//! timers could depose a healthy leader.

mod record;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::{Member, NodeId, RoleInputs, TermView, Time};
use parking_lot::Mutex;

pub use self::record::RoleView;
pub(crate) use self::record::{RoleRecord, Trouble};
use crate::state::Inner;

/// Time for which the leader of a role must be silent before another node takes over. It exceeds
/// the time after which a cut-off leader steps down, so that it normally stops before its successor
/// starts.
const TAKEOVER_TIME: Duration = Duration::from_secs(6);

#[derive(Debug, Default)]
pub(crate) struct RoleState {
    /// The configured cluster size, or the length of a static member list.
    pub(crate) cluster_size: Option<usize>,
    /// The members that count as down, although another member reaches them.
    pub(crate) reachable_indirectly: Mutex<Vec<NodeId>>,
    /// Lock the replica before this.
    pub(crate) followed: Mutex<FollowedRoles>,
    /// Why the latest campaign for each of these roles was refused.
    pub(crate) refused: Mutex<BTreeMap<String, String>>,
    /// Set once this process has resigned all its roles for good.
    has_retired: AtomicBool,
}

/// The roles that this process has campaigned for or watched.
#[derive(Debug, Default)]
pub(crate) struct FollowedRoles {
    pub(crate) records: BTreeMap<String, RoleRecord>,
    /// What the records were last updated from, or `None` if they need an update anyway.
    inputs: Option<RoleInputs>,
    /// When a record changes even if the inputs don't.
    deadline: Option<Time>,
}

impl FollowedRoles {
    /// Makes the driver's next tick update all records.
    pub(crate) fn invalidate(&mut self) {
        self.inputs = None;
    }
}

impl Inner {
    /// Updates the followed roles if anything has changed. Returns when to call this again at the
    /// latest.
    pub(crate) fn follow_roles(&self, now: Time) -> Option<Time> {
        if self.roles.followed.lock().records.is_empty() {
            return None;
        }
        let replica = self.replica.without_folding().read();
        let inputs = Some(replica.role_inputs(now, TAKEOVER_TIME));
        let followed = &mut *self.roles.followed.lock();
        if followed.inputs != inputs || followed.deadline.is_some_and(|at| at <= now) {
            let members = self.membership.members.lock().clone();
            let records = &mut followed.records;
            records.retain(|_, record| !record.is_obsolete(now));
            let deadlines = records.iter_mut().filter_map(|(role, record)| {
                record.update(self, replica.role_term(now, role), &members, now)
            });
            (followed.inputs, followed.deadline) = (inputs, deadlines.min());
        }
        followed.deadline
    }

    /// Returns the node that seems to run the process that holds the term in `view`.
    ///
    /// A static member list declares a member down as soon as our own link to it breaks. That alone
    /// must not start an election, or the two ends of the link would keep deposing each other.
    pub(crate) fn role_leader(&self, view: &TermView, members: &[Member]) -> Option<NodeId> {
        let term = view.term.as_ref().filter(|term| !term.is_resigned)?;
        let may_still_act = view.silence.is_some_and(|it| it < TAKEOVER_TIME)
            && holds!("successor-waits-for-step-down");
        let is_running = |member: &Member| {
            let is_reachable = member.state.is_alive()
                || self
                    .roles
                    .reachable_indirectly
                    .lock()
                    .contains(&member.node)
                    && holds!("broken-link-keeps-the-leader");
            (is_reachable || may_still_act && member.state.is_member())
                && view.running.is_none_or(|it| it == term.process)
        };
        let member = members.iter().find(|member| member.node == term.node);
        // A read replica does not detect failures.
        (self.is_reader || member.is_some_and(is_running)).then(|| term.node.clone())
    }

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
