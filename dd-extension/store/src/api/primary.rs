//! What `dd-primary` needs from the store. None of it has a stable API.

use std::sync::Arc;

use dd_gossip::{Member, Term, TermView, UpdateError};
use parking_lot::Mutex;

use crate::api::Store;
use crate::state::diagnostics::PrimaryStatus;

#[doc(hidden)]
impl Store {
    /// Returns the term of the primary, and the state of the members that an election depends on.
    pub async fn term(&self) -> TermView {
        let _permit = self.inner.write_permits.read().await;
        self.inner.replica.read().term(self.inner.now())
    }

    /// Stores `term`, unless this node has a greater one. This also works while the store is full.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the store has stopped or accepts no writes.
    pub async fn raise_term(&self, term: &Term) -> Result<(), UpdateError> {
        let store = &self.inner;
        let _permit = store.write_permits.read().await;
        let mut replica = store.lock_for_update().map_err(|_| UpdateError::Stopped)?;
        replica.raise_term(store.now(), term)?;
        store.wake_after(&replica);
        Ok(())
    }

    /// Returns the members as seen by this node, including itself.
    pub fn election_members(&self) -> Vec<Member> {
        self.inner.membership.members.lock().clone()
    }

    /// Includes `status` in this store's status, problems and metrics, until the caller drops it.
    /// Also tells the other members that this node has a primary port.
    pub fn report_primary(&self, status: &Arc<Mutex<PrimaryStatus>>) {
        *self.inner.diagnostics.primary.lock() = Arc::downgrade(status);
        let mut replica = self.inner.replica.write();
        replica.announce_elections(true);
        self.inner.wake_after(&replica);
    }
}
