//! The loop that runs a task on the leader of a role.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use dd_store::Store;
use tokio::time::sleep;

use super::campaign::unless_retired;
use super::{CampaignError, LeaderGuard, Role};

/// The pause after a task's first error. It doubles with each further one.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A task that has run for this long before its error gets the shortest pause again.
const HEALTHY_TIME: Duration = Duration::from_secs(60);

/// Hands the role over when it is dropped, even if the task has left clones of the guard behind.
struct RunningTerm(Arc<LeaderGuard>);

impl Drop for RunningTerm {
    fn drop(&mut self) {
        self.0.campaign.end();
    }
}

impl Role {
    /// Campaigns for the role, and runs `task` whenever this node leads it. Call this on every
    /// node.
    ///
    /// | What happens | Result |
    /// | --- | --- |
    /// | The role is [lost](LeaderGuard::lost) | The task is cancelled, and this node campaigns again. |
    /// | The task returns an error | It is logged, and the role is handed over. This node campaigns again after a pause that grows from 1 s to 10 s. |
    /// | The task returns `Ok` | The role is handed over, and the value is returned. The next leader then runs its own task. |
    /// | The task panics, or this future is dropped | The role is handed over. A panic reaches the caller. |
    /// | The task hangs | It keeps the role, so give its steps a timeout. |
    ///
    /// After a panic, this node no longer campaigns, but still reports `no_leader` if the role
    /// stays vacant. `dd_extension::guide::leadership` shows how to turn a panic into an error.
    ///
    /// The task is always dropped before the role is handed over. That does not end what it has
    /// spawned, so give such work a clone of the guard, and let it check
    /// [`is_lost`](LeaderGuard::is_lost). This runs on any executor.
    ///
    /// # Errors
    ///
    /// Returns a [`CampaignError`] if this node can't campaign. When the store stops or the node
    /// leaves, the task is cancelled, and the error is [`Store`](CampaignError::Store) or
    /// [`NotMember`](CampaignError::NotMember).
    pub async fn run<T, E: Display, Task: Future<Output = Result<T, E>>>(
        &self,
        store: &Store,
        // An `AsyncFnMut(&LeaderGuard)` would keep this future from being `Send`.
        mut task: impl FnMut(Arc<LeaderGuard>) -> Task,
    ) -> Result<T, CampaignError> {
        let roles = store.roles();
        let mut backoff = MIN_BACKOFF;
        loop {
            let term = RunningTerm(Arc::new(self.campaign(store).await?));
            let leader = &term.0;
            let began = roles.now();
            tokio::select! {
                biased;
                () = leader.lost() => continue,
                outcome = task(Arc::clone(leader)) => match outcome {
                    Ok(value) => return Ok(value),
                    Err(_) if leader.is_lost() => continue,
                    Err(error) => log!(warn, role = &*self.name, %error, "the task of a role has failed, so this node hands the role over"),
                },
            }
            drop(term);
            if roles.now() - began >= HEALTHY_TIME {
                backoff = MIN_BACKOFF;
            }
            // If the node retires meanwhile, the next campaign reports that.
            unless_retired(store, roles.in_runtime(async { sleep(backoff).await })).await;
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}
