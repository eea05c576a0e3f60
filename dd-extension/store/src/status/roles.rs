//! The leader and the term of each role.

use std::collections::BTreeSet;

use dd_gossip::{NodeId, Replica};

use crate::state::Inner;
use crate::state::roles::Trouble;

/// The state of a `Role`, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoleStatus {
    /// The role's name.
    pub name: String,
    /// The node that leads the role, or `None` if it is vacant or its leader is down.
    pub leader: Option<NodeId>,
    /// The number of the latest term, or 0 before the first.
    pub term: u64,
    pub(crate) trouble: Option<Trouble>,
}

impl RoleStatus {
    /// Returns the roles that have a term, or that this node campaigns for or watches.
    pub(super) fn all(store: &Inner, replica: &Replica) -> Vec<Self> {
        let (now, members) = (store.now(), store.membership.members.lock().clone());
        let followed = store.roles.followed.lock();
        let records = followed.records.iter();
        let used = records.filter(|(_, record)| !record.is_obsolete(now));
        let mut names = BTreeSet::from_iter(replica.roles());
        names.extend(used.map(|(name, _)| name.clone()));
        let status_of = |name: String| {
            let view = replica.role_term(now, &name);
            Self {
                leader: store.role_leader(&view, &members),
                term: view.term.as_ref().map_or(0, |term| term.number),
                trouble: (followed.records.get(&name)).and_then(|it| it.trouble(&view, now)),
                name,
            }
        };
        names.into_iter().map(status_of).collect()
    }
}
