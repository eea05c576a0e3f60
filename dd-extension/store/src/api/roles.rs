//! What `dd-primary` needs from the store to elect the leaders of roles. None of it has a stable
//! API.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;

use dd_gossip::{NodeId, Term, TermView, UpdateError};
use parking_lot::MutexGuard;

use crate::api::Store;
use crate::error::StoreError;

/// A store's terms and campaigns for roles.
#[derive(Clone, Copy, Debug)]
pub struct Roles<'a>(&'a Store);

impl Store {
    #[doc(hidden)]
    pub fn roles(&self) -> Roles<'_> {
        Roles(self)
    }
}

impl<'a> Roles<'a> {
    /// Fails if the store has stopped, or this is called from inside a store closure.
    pub fn check(self) -> Result<(), StoreError> {
        self.0.check()
    }

    /// Returns the configured cluster size, or the length of a static member list.
    pub fn cluster_size(self) -> Option<usize> {
        self.0.inner.roles.cluster_size
    }

    /// Returns `true` if the store runs with `Durability::Acknowledged`.
    pub fn is_durable(self) -> bool {
        let disk = self.0.inner.disk.as_ref();
        disk.is_some_and(|disk| disk.confirms_from_disk)
    }

    /// Returns `true` if this node is a read replica.
    pub async fn is_reader(self) -> bool {
        let _permit = self.0.inner.replica.permit().await;
        self.0.inner.replica.blocking_read().is_reader()
    }

    /// Returns `true` if `node` counts as down, although another member reaches it.
    pub fn is_reachable_indirectly(self, node: &NodeId) -> bool {
        self.0
            .inner
            .roles
            .reachable_indirectly
            .lock()
            .contains(node)
    }

    /// Locks the set of roles that this process leads or campaigns for.
    pub fn campaigns(self) -> MutexGuard<'a, BTreeSet<String>> {
        self.0.inner.roles.campaigns.lock()
    }

    /// Returns the names of the roles that have a term.
    pub async fn stored(self) -> Vec<String> {
        let _permit = self.0.inner.replica.permit().await;
        self.0.inner.replica.blocking_read().roles()
    }

    /// Like [`Store::term`], for `role`.
    pub async fn term(self, role: &str) -> TermView {
        let store = &self.0.inner;
        let _permit = store.replica.permit().await;
        store.replica.blocking_read().role_term(store.now(), role)
    }

    /// Like [`Store::raise_term`], for `role`. Fails once this node has [retired](Self::retired).
    pub async fn raise_term(self, role: &str, term: &Term) -> Result<(), UpdateError> {
        let store = &self.0.inner;
        let _permit = store.replica.permit().await;
        let mut replica = store.replica.blocking_write();
        // Check under the lock, so that no claim follows the driver's resignations.
        if !store.may_lead() {
            return Err(UpdateError::Stopped);
        }
        replica.raise_role_term(store.now(), role, term)?;
        store.wake_after(&replica);
        Ok(())
    }

    /// Waits until the store stops or the node leaves. The driver then resigns all roles.
    pub async fn retired(self) {
        let mut changes = self.0.inner.lifecycle.readiness.subscribe();
        while self.0.inner.may_lead() && changes.changed().await.is_ok() {}
    }

    /// Lets `future` use the timers and tasks of the store's runtime, on any executor.
    pub async fn in_runtime<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|cx| self.0.inner.in_runtime(|| future.as_mut().poll(cx))).await
    }
}
