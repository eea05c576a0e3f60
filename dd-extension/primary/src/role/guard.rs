//! The guard with which a campaign ends.

use std::fmt;
use std::sync::Arc;

use super::FencingToken;
use super::campaign::{Campaign, unless_retired};
use crate::ROLE_STEP_DOWN_TIME;
use crate::fences::Fences;

/// This node no longer leads the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node no longer leads the role: stop its work, drop the guard and campaign again")]
#[non_exhaustive]
pub struct LeadershipLost;

/// One term as the leader of a [`Role`](crate::Role), which has an example. Dropping the guard
/// hands the role over to another node.
///
/// Holding a guard does not prove that this node still leads. Stop working when
/// [`lost`](Self::lost) completes, and have other systems check the [`token`](Self::token).
#[must_use = "dropping the guard gives up the role"]
pub struct LeaderGuard {
    pub(super) campaign: Campaign,
    pub(super) fences: Arc<Fences>,
    pub(super) token: FencingToken,
}

impl LeaderGuard {
    /// Returns this term's fencing token, which is greater than those of all earlier leaders.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Confirms with a majority that no successor had been elected when this call began. Every
    /// later leader then starts with all that this node had written to the store or read from it.
    ///
    /// This takes one to three round trips, which concurrent calls share. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns [`LeadershipLost`] if the term [ends](Self::lost) first. Writes are not rolled back.
    pub async fn confirm(&self) -> Result<(), LeadershipLost> {
        match unless_retired(self.campaign.store(), self.fences.next()).await {
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) | None => Err(LeadershipLost),
        }
    }

    /// Waits until this node no longer leads: it has seen a successor, has not reached a majority
    /// for 5 s, has left the cluster, or its store has stopped. That is final for this guard.
    /// Cancel-safe.
    pub async fn lost(&self) {
        unless_retired(self.campaign.store(), self.fences.ended()).await;
    }

    /// Returns true once this node [no longer leads](Self::lost). This never blocks. It notices the
    /// 5 s without a majority even if the caller has blocked the runtime meanwhile.
    pub fn is_lost(&self) -> bool {
        let roles = self.campaign.store().roles();
        roles.has_retired()
            || self.campaign.has_ended()
            || self
                .fences
                .end_if_unconfirmed(roles.now(), ROLE_STEP_DOWN_TIME)
    }
}

impl fmt::Debug for LeaderGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderGuard")
            .field("role", &self.campaign.name())
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}
