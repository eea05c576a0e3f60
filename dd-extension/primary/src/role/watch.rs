//! Follows the leader of a role without campaigning.

use dd_store::{FollowedRole, NodeId, Store, StoreError};

use super::Role;

/// The leaders of a role over time, from [`Role::watch`].
#[derive(Debug)]
#[must_use = "dropping this ends the subscription"]
pub struct LeaderChanges {
    store: Store,
    role: FollowedRole,
    /// What [`next`](Self::next) returned last.
    last: Option<Option<NodeId>>,
}

impl Role {
    /// Follows the [`leader`](Self::leader) of the role, without a campaign.
    ///
    /// ```
    /// # async fn example(store: &dd_extension::Store) -> Result<(), dd_extension::StoreError> {
    /// let mut leaders = dd_extension::Role::new("scheduler").watch(store)?;
    /// while let Ok(leader) = leaders.next().await {
    ///     println!("the scheduler now runs on {leader:?}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped, or inside a store closure.
    pub fn watch(&self, store: &Store) -> Result<LeaderChanges, StoreError> {
        store.roles().check()?;
        Ok(LeaderChanges {
            store: store.clone(),
            role: store.roles().follow(&self.name),
            last: None,
        })
    }
}

impl LeaderChanges {
    /// Returns the current leader at first, and then waits until it is a different one. `None`
    /// means that the role is vacant or its leader is down. A slow caller only gets the latest
    /// leader.
    ///
    /// Cancel-safe, and runs on any executor.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Stopped`] once the store has stopped.
    pub async fn next(&mut self) -> Result<Option<NodeId>, StoreError> {
        let change = self
            .role
            .wait_for(|view| Some(&view.leader) != self.last.as_ref());
        let view = tokio::select! {
            biased;
            () = self.store.by_bytes().stopped() => return Err(StoreError::Stopped),
            view = change => view,
        };
        Ok(self.last.insert(view.leader).clone())
    }
}
