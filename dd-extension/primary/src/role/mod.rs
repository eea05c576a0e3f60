//! Named roles, for each of which the nodes elect one leader.

mod campaign;
mod guard;
mod run;
mod token;
mod watch;

use std::borrow::Cow;

use dd_store::{NodeId, Store, StoreError};

use self::campaign::{Campaign, unless_retired};
pub use self::guard::{LeaderGuard, LeadershipLost};
pub use self::token::FencingToken;
pub use self::watch::LeaderChanges;
use crate::{Config, ROLE_HEARTBEAT};

/// Maximum number of roles in a cluster. Each leader queries the members once per second.
///
/// A role counts forever, because deleting its term would restart its tokens. Nodes that add roles
/// concurrently can exceed the limit, and those roles keep working.
pub const MAX_ROLES: usize = 256;
/// Maximum length of a role's name in bytes, as for key prefixes. The minimum is one byte.
pub const MAX_ROLE_NAME: usize = 255;

/// A named task for which the nodes elect one leader, such as a scheduler.
///
/// A paused leader can act after its successor was elected, so other systems must check its
/// [`FencingToken`]. `dd_extension::guide::leadership` shows how, and lists the
/// guarantees.
///
/// ```
/// use dd_extension::{CampaignError, Error, FencingToken, Role, Store};
///
/// const SCHEDULER: Role = Role::new("scheduler");
///
/// /// Run this on every node.
/// async fn run(store: &Store) -> Result<(), CampaignError> {
///     SCHEDULER.run(store, |leader| schedule(leader.token())).await
/// }
/// # async fn schedule(_: FencingToken) -> Result<(), Error> { Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[doc(alias("leader election", "singleton"))]
pub struct Role {
    name: Cow<'static, str>,
    /// The cluster size, or 0 if it is not set.
    nodes: usize,
    allows_token_reset: bool,
}

/// The reason why this node can't campaign for a [`Role`]. A missing majority is not an error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CampaignError {
    /// The name is empty or longer than [`MAX_ROLE_NAME`]. Contains its length.
    #[error("invalid role name length {0}: must be 1 to {MAX_ROLE_NAME} bytes")]
    Name(usize),
    /// The role is new, and the cluster already has [`MAX_ROLES`] others.
    #[error("the cluster already has {MAX_ROLES} roles: reuse one of them")]
    TooManyRoles,
    /// The cluster has neither a configured size nor a static member list.
    #[error("an election needs the cluster size: set `ClusterConfig::nodes` or `Role::nodes`")]
    UnknownClusterSize,
    /// The store does not use [`Durability::Acknowledged`](dd_store::Durability::Acknowledged).
    #[error(
        "fencing tokens could restart after a crash: give all nodes a data directory and \
         `Durability::Acknowledged`, or accept that with `Role::allow_token_reset`"
    )]
    NotDurable,
    /// This process has another campaign or a guard for the role.
    #[error("this process already campaigns for the role: drop that campaign or its guard first")]
    AlreadyCampaigning,
    /// This node is a read replica, or has left the cluster.
    #[error("this node is a read replica or has left the cluster: campaign on a member")]
    NotMember,
    /// The store has stopped, or was called from inside a store closure.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Role {
    /// Declares the role `name`. Role names are separate from keys.
    pub const fn new(name: &'static str) -> Self {
        Self {
            name: Cow::Borrowed(name),
            nodes: 0,
            allows_token_reset: false,
        }
    }

    /// Like [`new`](Self::new), for a name that is computed at run time. See [`MAX_ROLES`].
    pub fn of(name: impl Into<String>) -> Self {
        Self {
            name: Cow::Owned(name.into()),
            ..Self::new("")
        }
    }

    /// Sets the cluster size, for a membership service that does not know it. A leader needs more
    /// than half of that number. If the cluster has a size too, the greater one applies.
    #[must_use]
    pub const fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Allows campaigns without [`Durability::Acknowledged`](dd_store::Durability::Acknowledged).
    ///
    /// If a majority then crashes at once, the next leader can get a lower token than an earlier
    /// one, and a system that checks tokens rejects it.
    #[must_use]
    pub const fn allow_token_reset(mut self) -> Self {
        self.allows_token_reset = true;
        self
    }

    /// Waits until this node leads the role, and a majority has confirmed that. It keeps waiting
    /// for as long as another node leads, or no majority is reachable.
    ///
    /// Most applications use [`run`](Self::run) instead. Dropping the future withdraws the
    /// campaign. A new one keeps this node's turn, so it can be retried with a timeout. But an
    /// election takes about four round trips and a disk commit, and a campaign that is always
    /// dropped sooner never wins. It runs on any executor.
    ///
    /// # Errors
    ///
    /// Returns a [`CampaignError`] if this node can't campaign, or stops or leaves meanwhile. If the
    /// cause is a member's settings or the role, the status also reports `cannot_campaign`.
    pub async fn campaign(&self, store: &Store) -> Result<LeaderGuard, CampaignError> {
        let roles = store.roles();
        roles.check()?;
        let config = self.config(store).map_err(|it| self.report(store, it))?;
        let campaign =
            Campaign::begin(store, config, &self.name).ok_or(CampaignError::AlreadyCampaigning)?;
        let win = async {
            store.ready().await?;
            let has_room = self.check_limit(store).await;
            has_room.map_err(|it| self.report(store, it))?;
            roles.set_refusal(&self.name, None);
            Ok(campaign.win().await)
        };
        // Boxed, so that the caller's future stays small.
        let outcome = unless_retired(store, roles.in_runtime(Box::pin(win))).await;
        roles.check()?;
        outcome.unwrap_or(Err(CampaignError::NotMember))
    }

    /// Returns the node that leads the role, or `None` if it is vacant or its leader is down.
    ///
    /// This asks no other node, so the answer may be outdated. A read replica does not detect
    /// failures, and returns a failed leader until it has a successor.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped, or inside a store closure.
    pub async fn leader(&self, store: &Store) -> Result<Option<NodeId>, StoreError> {
        let roles = store.roles();
        roles.check()?;
        Ok(roles.leader(&self.name).await)
    }

    /// Shows `error` in the status, because a spawned task may drop it. A read replica is not meant
    /// to lead.
    fn report(&self, store: &Store, error: CampaignError) -> CampaignError {
        if error != CampaignError::NotMember {
            store
                .roles()
                .set_refusal(&self.name, Some(error.to_string()));
        }
        error
    }

    /// Checks that `store` is set up for elections, and returns their settings.
    fn config(&self, store: &Store) -> Result<Config, CampaignError> {
        let roles = store.roles();
        let nodes = self.nodes.max(roles.cluster_size().unwrap_or(0));
        if !(1..=MAX_ROLE_NAME).contains(&self.name.len()) {
            Err(CampaignError::Name(self.name.len()))
        } else if roles.is_reader() {
            Err(CampaignError::NotMember)
        } else if nodes == 0 {
            Err(CampaignError::UnknownClusterSize)
        } else if !roles.is_durable() && !self.allows_token_reset {
            Err(CampaignError::NotDurable)
        } else {
            Ok(Config {
                nodes,
                port: 0,
                probe: ROLE_HEARTBEAT,
            })
        }
    }

    /// Fails if this role is new and exceeds the limit, counting the campaigns of this process.
    async fn check_limit(&self, store: &Store) -> Result<(), CampaignError> {
        let (stored, wanted) = store.roles().stored_and_wanted().await;
        let has_term = |role: &str| stored.iter().any(|it| it == role);
        let new = wanted.iter().filter(|role| !has_term(role));
        match has_term(&self.name) || stored.len() + new.count() <= MAX_ROLES {
            true => Ok(()),
            false => Err(CampaignError::TooManyRoles),
        }
    }
}
