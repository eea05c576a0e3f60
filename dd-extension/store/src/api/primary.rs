//! What `dd-primary` needs from the store. None of it has a stable API.

use std::sync::Arc;

use dd_gossip::{Member, Replica, Term, TermView, UpdateError};
use parking_lot::Mutex;

use crate::api::Store;
use crate::state::diagnostics::PrimaryStatus;

#[doc(hidden)]
impl Store {
    /// Returns the term of the primary, and the state of the members that an election depends on.
    pub async fn term(&self) -> TermView {
        let store = &self.inner;
        store.replica.read(|it| it.term(store.now())).await
    }

    /// Stores `term`, unless this node has a greater one. This also works while the store is full.
    ///
    /// # Errors
    ///
    /// Returns an [`UpdateError`] if the store has stopped or accepts no writes.
    pub async fn raise_term(&self, term: &Term) -> Result<(), UpdateError> {
        let store = &self.inner;
        let raise = |replica: &mut Replica| match store.is_stopped() {
            true => Err(UpdateError::Stopped),
            false => replica.raise_term(store.now(), term),
        };
        self.with_replica(raise).await
    }

    /// Returns the members as seen by this node, including itself.
    pub fn election_members(&self) -> Vec<Member> {
        self.inner.membership.members.lock().clone()
    }

    /// Includes `status` in this store's status, problems and metrics, until the caller drops it.
    /// Also tells the other members that this node has a primary port.
    pub fn report_primary(&self, status: &Arc<Mutex<PrimaryStatus>>) {
        *self.inner.diagnostics.primary.lock() = Arc::downgrade(status);
        self.inner.write_soon(|store, replica| {
            replica.announce_elections(true);
            store.wake_after(replica);
        });
    }
}
