//! A campaign for a role, and the guard that it ends with.

use std::fmt;
use std::sync::Arc;

use crdt_core::holds;
use dd_store::Store;
use dd_store::host::inherit;

use crate::candidate::Candidate;
use crate::election::Election;
use crate::gate::Fences;
use crate::tenure::Tenure;
use crate::{Config, FencingToken};

/// This node no longer leads the role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node no longer leads the role: stop its work, drop the guard and campaign again")]
#[non_exhaustive]
pub struct LeadershipLost;

/// One term as the leader of a [`Role`](crate::Role), which has an example. Dropping the guard hands
/// the role over to another node.
///
/// Holding a guard does not prove that this node still leads. Stop working when
/// [`lost`](Self::lost) completes, and have other systems check the [`token`](Self::token).
#[must_use = "dropping the guard gives up the role"]
pub struct LeaderGuard {
    campaign: Campaign,
    fences: Arc<Fences>,
    token: FencingToken,
}

impl LeaderGuard {
    /// Returns this term's fencing token, which is greater than those of all earlier leaders.
    pub fn token(&self) -> FencingToken {
        self.token
    }

    /// Confirms with a majority that no successor had been elected when this call began. Every later
    /// leader then starts with all that this node had written to the store or read from it.
    ///
    /// This takes one to three round trips, which concurrent calls share. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns [`LeadershipLost`] if the term [ends](Self::lost) first. Writes are not rolled back.
    pub async fn confirm(&self) -> Result<(), LeadershipLost> {
        match unless_retired(&self.campaign.0.store, self.fences.next()).await {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) | None => Err(LeadershipLost),
        }
    }

    /// Waits until this node no longer leads: it has seen a successor, has not reached a majority
    /// for 5 s, has left the cluster, or its store has stopped. That is final for this guard.
    /// Cancel-safe.
    pub async fn lost(&self) {
        unless_retired(&self.campaign.0.store, self.fences.ended()).await;
    }
}

impl fmt::Debug for LeaderGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderGuard")
            .field("role", &self.campaign.0.role)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

/// The right to claim the terms of one role for this process. Two campaigns could both claim the
/// same term, and would get the same token.
///
/// Only the owner of the campaign claims terms, and the task that outlives it only resigns. The
/// next campaign can therefore begin as soon as this one is dropped.
pub(crate) struct Campaign(Arc<Candidate>);

impl Campaign {
    /// Returns `None` if this process already campaigns for `role`.
    pub(crate) fn begin(store: &Store, config: Config, role: &str) -> Option<Self> {
        let is_first = store.roles().campaigns().insert(role.to_owned());
        is_first.then(|| {
            Self(Arc::new(Candidate::new(
                store.clone(),
                config,
                Some(role.to_owned()),
            )))
        })
    }

    /// Claims vacant terms until a majority confirms one.
    pub(crate) async fn win(self) -> LeaderGuard {
        let mut election = Election::new(&self.0);
        loop {
            let term = election.follow_until_claimed().await;
            // Don't await before the spawn, or a cancelled campaign would never resign its term.
            let token = FencingToken::of(&term);
            let tenure = Tenure::new(Arc::clone(&self.0), term);
            let fences = Arc::clone(&tenure.fences);
            let store = self.0.store.clone();
            tokio::spawn(inherit(async move {
                unless_retired(&store, tenure.serve()).await
            }));
            if !holds!("guard-waits-for-a-fence") || fences.next().await.is_ok() {
                return LeaderGuard {
                    campaign: self,
                    fences,
                    token,
                };
            }
        }
    }
}

impl Drop for Campaign {
    fn drop(&mut self) {
        self.0.is_stopping.send_replace(true);
        if let Some(role) = &self.0.role {
            self.0.store.roles().campaigns().remove(role);
        }
    }
}

/// Runs `future`, or returns `None` once `store` stops or its node leaves.
pub(crate) async fn unless_retired<F: Future>(store: &Store, future: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        () = store.roles().retired() => None,
        output = future => Some(output),
    }
}
