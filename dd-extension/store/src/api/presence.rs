//! Presence: which users are in which rooms, across all nodes.
//!
//! Each node keeps its connections to a room in one owned key, as a set of user names and
//! connection numbers. Owned keys disappear with their node, which removes a failed node's users.

mod changes;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crdt_core::{OrSet, Timestamp};
use dd_gossip::UpdateError;

use crate::api::Store;
use crate::error::StoreError;
use crate::key::{Key, Keys, OwnedKeys};
use crate::state::{Inner, reentrancy};

pub use changes::{PresenceChange, PresenceChanges};

/// Default for [`Presence::leave_delay`]. Long enough for a change to reach all nodes of a local
/// network, even through an intermediate node.
const DEFAULT_LEAVE_DELAY: Duration = Duration::from_secs(2);

/// A user name, and a number that distinguishes the user's connections to one process.
type Connection = (String, u64);
/// One node's connections to one room.
type Connections = OrSet<Connection>;

/// Tracks which users are in which rooms, across all nodes.
///
/// A user can have any number of connections to a room, on any nodes, and is present as long as one
/// of them exists. A connection ends when its [`PresenceGuard`] is dropped or its node stops. If
/// the node fails or is partitioned away, the other nodes remove its connections a few seconds
/// later. They return when the partition heals.
///
/// ```
/// use dd_extension::{Presence, PresenceChange, Store, StoreError};
///
/// const ONLINE: Presence = Presence::with_prefix("present/");
///
/// async fn serve(store: &Store, user: &str) -> Result<(), StoreError> {
///     let _guard = ONLINE.track(store, "lobby", user)?;
///     let mut changes = ONLINE.subscribe(store, "lobby")?;
///     while let Some(change) = changes.next().await {
///         match change {
///             PresenceChange::Joined(user) => println!("{user} is here"),
///             PresenceChange::Left(user) => println!("{user} has left"),
///         }
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Presence {
    keys: OwnedKeys<Connections>,
    leave_delay: Duration,
}

impl Presence {
    /// Declares a group of rooms, which are stored as [owned keys](OwnedKeys) under `prefix`. End
    /// the prefix with a separator such as `/`, and use it for nothing else.
    pub const fn with_prefix(prefix: &'static str) -> Self {
        Self {
            keys: Keys::owned(prefix),
            leave_delay: DEFAULT_LEAVE_DELAY,
        }
    }

    /// Like [`with_prefix`](Self::with_prefix), for a prefix that is computed at runtime.
    pub fn of(prefix: impl Into<String>) -> Self {
        Self {
            keys: Keys::owned_of(prefix),
            leave_delay: DEFAULT_LEAVE_DELAY,
        }
    }

    /// Sets how long a user must be absent before [`subscribe`](Self::subscribe) reports a leave.
    /// Defaults to 2 s.
    ///
    /// The delay hides a user who reloads a page or moves to another node.
    #[must_use]
    pub const fn leave_delay(mut self, delay: Duration) -> Self {
        self.leave_delay = delay;
        self
    }

    /// Adds a connection of `user` to `room`, until the returned guard is dropped.
    ///
    /// Keep the guard in the task that serves the connection, so that the user also leaves if that
    /// task panics or is aborted.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::own`] and [`Store::update`], for example if the name of the room or the
    /// user is too long, or if this node is a read replica.
    pub fn track(
        &self,
        store: &Store,
        room: &str,
        user: &str,
    ) -> Result<PresenceGuard, StoreError> {
        let key = store.own(&self.keys, room)?;
        let number = store
            .inner
            .presence
            .connections
            .fetch_add(1, Ordering::Relaxed);
        let connection = (user.to_owned(), number);
        store.update(&key, |connections| connections.insert(&connection))?;
        Ok(PresenceGuard(Tracked {
            store: Arc::downgrade(&store.inner),
            key,
            connection,
        }))
    }

    /// Returns the users in `room`, each with their number of connections on all nodes.
    ///
    /// This is a local read, which takes time proportional to the connections to the room.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn list(&self, store: &Store, room: &str) -> Result<BTreeMap<String, usize>, StoreError> {
        let mut users = BTreeMap::new();
        for (_, connections) in store.read_all(&self.keys.of_all(room))? {
            for (user, _) in connections.view().iter() {
                *users.entry(user).or_default() += 1;
            }
        }
        Ok(users)
    }

    /// Subscribes to `room`. The stream yields a join for each user who is already there, and then
    /// the joins and leaves.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store has stopped or this is called from inside a store
    /// closure.
    pub fn subscribe(&self, store: &Store, room: &str) -> Result<PresenceChanges, StoreError> {
        let subscription = store.subscribe_all(&self.keys.of_all(room))?;
        Ok(PresenceChanges::new(
            &store.inner,
            subscription,
            self.leave_delay,
        ))
    }
}

/// One connection of a user to a room, which ends when this is dropped. See [`Presence::track`].
///
/// A guard does not keep its store running, and does not carry over to a restarted store.
#[must_use = "the user leaves the room when the guard is dropped"]
pub struct PresenceGuard(Tracked);

/// The location of a connection in the store.
#[derive(Clone)]
struct Tracked {
    store: Weak<Inner>,
    key: Key<Connections>,
    connection: Connection,
}

impl Tracked {
    /// Removes the connection. Unlike [`Store::update`], this also works above the memory limit.
    fn remove(&self) {
        // A store deletes all of its presence keys when it stops, so there is nothing to remove
        // after that.
        let Some(store) = self.store.upgrade().filter(|store| !store.is_stopped()) else {
            return;
        };
        if reentrancy::check_outside().is_err() {
            // This thread may hold the replica lock, so leave the removal to another task.
            let tracked = self.clone();
            store.presence.spawn(async move { tracked.remove() });
            return;
        }
        let (now, key) = (store.now(), self.key.as_bytes());
        let mut replica = store.replica.blocking_write();
        let removed = replica.update_at::<Connections, _, UpdateError>(
            now,
            Timestamp::ZERO,
            key,
            |connections| Ok(connections.remove(&self.connection)),
        );
        store.wake_after(&replica);
        drop(replica);
        if let Err(error) = removed {
            log!(warn, node = %store.node, %error, "failed to remove a connection from a room");
        }
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        self.0.remove();
    }
}

impl fmt::Debug for PresenceGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "PresenceGuard({} in {})",
            self.0.connection.0, self.0.key
        )
    }
}
