//! What `dd-primary` needs from the store to elect the leaders of roles. None of it has a stable
//! API.

use std::future::{pending, poll_fn};
use std::pin::pin;

use dd_gossip::{NodeId, Replica, Term, TermView, Time, UpdateError};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::Store;
use crate::error::StoreError;
use crate::state::roles::{RoleRecord, RoleView};

/// Maximum number of refused campaigns in the status. They usually share their cause.
const MAX_REFUSED: usize = 16;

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
    pub fn is_reader(self) -> bool {
        self.0.inner.is_reader
    }

    /// Shows in the status why a campaign for `role` was refused, or that the latest one was not.
    pub fn set_refusal(self, role: &str, reason: Option<String>) {
        let mut refused = self.0.inner.roles.refused.lock();
        let was_refused = refused.remove(role).is_some();
        if let Some(reason) = reason.filter(|_| refused.len() < MAX_REFUSED) {
            if !was_refused {
                log!(warn, role, reason, "this node can't campaign for a role");
            }
            refused.insert(role.to_owned(), reason);
        }
    }

    /// Makes the driver follow `role`.
    pub fn follow(self, role: &str) -> FollowedRole {
        let store = &self.0.inner;
        let mut followed = store.roles.followed.lock();
        followed.invalidate();
        let record = followed.records.entry(role.to_owned());
        let record = record.or_insert_with(|| RoleRecord::new(store.now()));
        store.driver.wake();
        FollowedRole {
            store: self.0.clone(),
            name: role.to_owned(),
            view: record.view.subscribe(),
        }
    }

    /// Returns the names of the roles that have a term, and of those with a campaign in this
    /// process.
    pub async fn stored_and_wanted(self) -> (Vec<String>, Vec<String>) {
        let store = &self.0.inner;
        let stored = store.replica.read(Replica::roles).await;
        let followed = store.roles.followed.lock();
        let wanted = followed.records.iter().filter(|(_, it)| it.has_campaign());
        (stored, wanted.map(|(role, _)| role.clone()).collect())
    }

    /// Like [`Store::term`], for `role`.
    pub async fn term(self, role: &str) -> TermView {
        let store = &self.0.inner;
        store
            .replica
            .read(|it| it.role_term(store.now(), role))
            .await
    }

    /// Returns the leader of `role`, as far as this node knows.
    pub async fn leader(self, role: &str) -> Option<NodeId> {
        let view = self.term(role).await;
        self.0.inner.role_leader(&view, &self.0.election_members())
    }

    /// Like [`Store::raise_term`], for `role`. Fails once this node has [retired](Self::retired).
    pub async fn raise_term(self, role: &str, term: &Term) -> Result<(), UpdateError> {
        let store = &self.0.inner;
        // Check under the lock, so that no claim follows the driver's resignations.
        let raise = |replica: &mut Replica| match store.may_lead() {
            true => replica.raise_role_term(store.now(), role, term),
            false => Err(UpdateError::Stopped),
        };
        self.0.with_replica(raise).await?;
        store.driver.wake();
        Ok(())
    }

    /// Returns `true` once the store has stopped or the node has left.
    pub fn has_retired(self) -> bool {
        !self.0.inner.may_lead()
    }

    /// Returns the time on the clock of the store's runtime, on any thread.
    pub fn now(self) -> Instant {
        self.0.inner.in_runtime(Instant::now)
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

/// A role whose state the driver keeps current.
#[derive(Clone, Debug)]
pub struct FollowedRole {
    store: Store,
    name: String,
    view: watch::Receiver<Option<RoleView>>,
}

impl FollowedRole {
    /// Returns the role's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Waits until `is_wanted` accepts the role's state, and returns that. Cancel-safe.
    pub async fn wait_for(&mut self, mut is_wanted: impl FnMut(&RoleView) -> bool) -> RoleView {
        loop {
            if let Some(view) = self
                .view
                .borrow_and_update()
                .as_ref()
                .filter(|it| is_wanted(it))
            {
                return view.clone();
            }
            // The store keeps the sender for as long as there is a receiver.
            if self.view.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Records the start of a campaign in a cluster of `nodes`. Returns `false` if this process
    /// already has one.
    pub fn begin_campaign(&self, nodes: usize) -> bool {
        let mut is_first = false;
        self.change(|record, now| {
            is_first = !record.has_campaign();
            if is_first {
                record.begin_campaign(nodes, now);
            }
        });
        is_first
    }

    /// Records the end of the campaign, and whether a panic is unwinding it.
    pub fn end_campaign(&self) {
        self.change(|record, now| record.end_campaign(now, std::thread::panicking()));
    }

    /// Records that this process has claimed a term, or that it has resigned one.
    pub fn count_tenure(&self, change: isize) {
        self.change(|record, _| record.tenures = record.tenures.saturating_add_signed(change));
    }

    /// Makes this node wait for its turn again.
    pub fn restart_turns(&self) {
        self.change(|record, _| record.vacant_since = None);
    }

    /// Applies `change` to the role's record. Nobody claims a term until the driver has seen it.
    fn change(&self, change: impl FnOnce(&mut RoleRecord, Time)) {
        let store = &self.store.inner;
        let mut followed = store.roles.followed.lock();
        followed.invalidate();
        if let Some(record) = followed.records.get_mut(&self.name) {
            change(record, store.now());
            record.view.send_modify(|view| {
                view.iter_mut().for_each(|it| it.vacant_since = None);
            });
        }
        store.driver.wake();
    }
}
