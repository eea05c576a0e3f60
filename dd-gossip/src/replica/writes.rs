//! Local operations: updating, reading, deleting and listing keys.

use std::collections::BTreeSet;

use crdt_core::kernel::{self, EditError, NodeRef};
use crdt_core::{Crdt, Name, Shape, Timestamp};

use crate::Time;
use crate::disk::reader::Restored;
use crate::keyspace::expiry_record::remove_values;
use crate::keyspace::key_versions::KeyVersions;
use crate::keyspace::stale_view::{StaleViews, View};
use crate::keyspace::values::Values;
use crate::replica::Replica;
use crate::replica::core::update_error::{UpdateError, check_key};
use crate::replica::transaction::is_plain;

impl Replica {
    /// Atomically updates the value of type `T` at `key`.
    ///
    /// `wall` is the wall-clock time in milliseconds since the Unix epoch. It orders concurrent
    /// last-writer-wins writes and determines whether the key has expired.
    ///
    /// # Errors
    ///
    /// Returns the closure's error, or an [`UpdateError`] if the write is rejected. Nothing is
    /// written on error, or if the closure panics.
    pub fn update<T: Crdt, R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let clock = self.clock.read(&mut || wall);
        if !self.deadlines.is_used() {
            return self.update_at::<T, R, E>(now, clock, key, update);
        }
        check_key(key)?;
        let place = self.keys.store().key(key);
        if is_plain(place, || self.peers.any_member_absent())
            && !self.deadlines.local().need_rewrite()
        {
            let value = self.write_at::<T, R, E>(now, clock, key, update)?;
            self.make_room_for_transactions(now);
            self.evict(now);
            return Ok(value);
        }
        let expiry = self
            .deadlines
            .expiry_context(now, wall, &self.cluster_clock, &self.peers);
        self.run_transaction(now, clock, Some(expiry), false, |tx| {
            update(&mut tx.edit::<T>(key))
        })
    }

    /// Like [`update`](Self::update), but with a timestamp from the caller's clock. Ignores
    /// deadlines.
    ///
    /// # Errors
    ///
    /// See [`update`](Self::update).
    pub fn update_at<T: Crdt, R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        check_key(key)?;
        self.write_at::<T, R, E>(now, clock, key, update)
    }

    /// Like [`update_at`](Self::update_at), but does not validate `key`.
    pub(crate) fn write_at<T: Crdt, R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let path = self.keys.paths.of::<T>(key);
        self.write(now, clock, |tx| {
            update(&mut T::edit(tx.at_path(path))).map_err(WriteError::Caller)
        })
    }

    /// Runs a local update and schedules pushes for its events.
    ///
    /// Every local write goes through this function, so this is the place to reject writes. Events
    /// from other nodes must not be rejected because of a local limit, or the replica would diverge
    /// permanently.
    pub(crate) fn write<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        update: impl FnOnce(&mut kernel::Transaction<'_>) -> Result<R, WriteError<E>>,
    ) -> Result<R, E> {
        if self.is_reader() {
            return Err(UpdateError::ReadOnly.into());
        }
        let (replica, limits) = (self.config.replica, self.config.limits);
        let inherits = self.inheritance.inheritable(&self.keys);
        let (value, events) = self
            .keys
            .transact(replica, clock, limits, |tx| {
                tx.split_large_removals();
                if let Some(last) = inherits {
                    tx.inherit_up_to(last);
                }
                Ok((update(tx)?, tx.events()))
            })
            .map_err(WriteError::into_error)?;
        if events > 0 {
            self.record_local_writes(now);
            self.schedule_pushes(now);
        }
        Ok(value)
    }

    /// Deletes all observed values at `key`, of every type, even if they have expired. Returns
    /// `true` if any was visible. Creates no event if there were none. The key can be reused
    /// immediately.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::Key`] if `key` is invalid, or [`UpdateError::ReadOnly`] on a read
    /// replica.
    pub fn delete(&mut self, now: Time, key: &[u8]) -> Result<bool, UpdateError> {
        check_key(key)?;
        let wall = self.cluster_clock.wall(now);
        let is_expired = wall.is_some_and(|wall| self.is_expired(key, wall));
        Ok(self.remove_key(now, key)? && !is_expired)
    }

    /// Removes the values at `key` without validating it.
    pub(crate) fn remove_key(&mut self, now: Time, key: &[u8]) -> Result<bool, UpdateError> {
        let _shown = self.keys.publish_stale_view_if_large(&[Name::new(key)]);
        self.write(now, Timestamp::ZERO, |tx| Ok(remove_values(tx, key)))
    }

    /// Removes the subtree at `path`.
    pub(crate) fn remove_at(&mut self, now: Time, path: &[Name]) -> Result<bool, UpdateError> {
        let _shown = self.keys.publish_stale_view_if_large(path);
        self.write(now, Timestamp::ZERO, |tx| Ok(tx.at(path).remove()))
    }

    /// Returns a view of the value of type `T` at `key`.
    pub fn view<T: Crdt>(&self, key: &[u8]) -> T::View<'_> {
        T::view(self.keys.value(key, &Shape::of::<T>()))
    }

    /// Returns the tree for `shape` at `key`. Use [`NodeRef::to_node`] for an O(1) snapshot.
    pub fn value(&self, key: &[u8], shape: &Shape) -> Option<NodeRef<'_>> {
        self.keys.value(key, shape)
    }

    /// Returns all values that are unexpired at `wall`, in milliseconds since the Unix epoch.
    pub fn values(&self, wall: u64) -> Values<'_> {
        let read_time = self.deadlines.read_time(&self.cluster_clock, wall);
        Values::new(Some(self.keys.store().root().as_ref()), read_time)
    }

    /// Returns the values in `restored`, such as a backup, except those expired at `wall`.
    pub fn former_values<'a>(&self, restored: &'a Restored, wall: u64) -> Values<'a> {
        let read_time = self.cluster_clock.read_time(wall);
        Values::new(Some(restored.keys.store().root().as_ref()), read_time)
    }

    /// Publishes the current state to [`stale_views`](Self::stale_views) until the returned guard
    /// is dropped. Use this to keep serving reads during a long transaction.
    #[must_use = "the view is withdrawn when the guard is dropped"]
    pub fn show(&self) -> impl Sized + use<> {
        self.keys.publish_stale_view()
    }

    /// Returns a snapshot of the current state for later reads. O(1).
    pub fn freeze(&self) -> View {
        View::of(self.keys.store(), self.latest_moment())
    }

    /// Returns the shapes that have a value at `key`. There is more than one if nodes disagreed on
    /// its type.
    pub fn shapes(&self, key: &[u8]) -> Vec<Shape> {
        self.keys.shapes(key)
    }

    /// Returns the keys that acquired values of several shapes since the last call to
    /// [`take_conflicts`](Self::take_conflicts).
    pub fn untold_with_several_shapes(&self) -> impl Iterator<Item = &Name> {
        self.keys.conflicts().iter()
    }

    /// Returns and clears the set of keys that acquired values of several shapes. The set holds at
    /// most 1024 keys.
    pub fn take_conflicts(&mut self) -> BTreeSet<Name> {
        self.keys.take_conflicts()
    }

    /// Returns `true` if `key` has values of several shapes, without listing them.
    pub fn has_several_shapes(&self, key: &[u8]) -> bool {
        self.keys.has_several_shapes(key)
    }

    /// Returns up to `limit` keys that start with `prefix` and sort after `after`, in order.
    pub fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        let root = self.keys.store().root().as_ref();
        Values::new(Some(root), self.latest_moment()).page(prefix, after, limit)
    }

    /// Returns the handle through which other threads can read a snapshot of the previous state
    /// while a slow operation blocks the replica.
    pub fn stale_views(&self) -> &StaleViews {
        self.keys.stale_views()
    }

    /// Returns the handle through which other threads detect changes to keys.
    pub fn key_versions(&self) -> &KeyVersions {
        self.keys.versions()
    }
}

/// Distinguishes the closure's errors from edit errors.
pub(crate) enum WriteError<E> {
    Caller(E),
    Edit(EditError),
}

impl<E: From<UpdateError>> WriteError<E> {
    pub(crate) fn into_error(self) -> E {
        match self {
            WriteError::Caller(error) => error,
            WriteError::Edit(error) => UpdateError::Edit(error).into(),
        }
    }
}

impl<E> From<EditError> for WriteError<E> {
    fn from(error: EditError) -> Self {
        Self::Edit(error)
    }
}
