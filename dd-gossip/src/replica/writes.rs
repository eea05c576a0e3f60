//! Local calls: updates, reads, deletes, lists of keys.

use std::collections::BTreeSet;

use crdt_core::kernel::{self, EditError, NodeRef};
use crdt_core::{Crdt, Name, Shape, Timestamp};

use crate::disk::reader::Restored;
use crate::keyspace::lifetime::remove_values;
use crate::keyspace::stale_view::{StaleViews, View};
use crate::keyspace::values::Values;
use crate::replica::Replica;
use crate::replica::update_error::{UpdateError, check_key};
use crate::time::Time;

impl Replica {
    /// Changes the value of type `T` under a key, as one unit. `wall` is the wall clock in
    /// milliseconds since 1970; it only orders concurrent last-writer-wins writes.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`UpdateError`]. Nothing was written then, nor if the closure panics.
    pub fn update<T: Crdt, R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        wall: u64,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let clock = self.clock.read(&mut || wall);
        if !self.has_deadlines() {
            return self.update_at::<T, R, E>(now, clock, key, update);
        }
        check_key(key)?;
        let lives = self.lives(now, wall);
        self.run_transaction(now, clock, Some(lives), false, |tx| {
            update(&mut tx.edit::<T>(key))
        })
    }

    /// As [`update`](Self::update), at a reading of the caller's own clock.
    ///
    /// # Errors
    ///
    /// As [`update`](Self::update).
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

    /// As [`update_at`](Self::update_at), for any key.
    pub(super) fn write_at<T: Crdt, R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        key: &[u8],
        update: impl FnOnce(&mut T::Edit<'_>) -> Result<R, E>,
    ) -> Result<R, E> {
        let path = self.keys.paths.of::<T>(key);
        self.write(now, clock, |tx| {
            update(&mut T::edit(tx.at_path(path))).map_err(Refused::Caller)
        })
    }

    /// Runs a local update, and sees to it that its events are pushed.
    ///
    /// All writes of callers come through here, so this is the place to refuse one. Events of other nodes must not be refused for
    /// a limit of this node: its replica would differ from the others for good.
    pub(super) fn write<R, E: From<UpdateError>>(
        &mut self,
        now: Time,
        clock: Timestamp,
        update: impl FnOnce(&mut kernel::Transaction<'_>) -> Result<R, Refused<E>>,
    ) -> Result<R, E> {
        if self.is_reader() {
            return Err(UpdateError::ReadOnly.into());
        }
        let (replica, limits) = (self.config.replica, self.config.limits);
        let inherits = self.inherits();
        let (value, events) = self
            .keys
            .transact(replica, clock, limits, |tx| {
                if let Some(last) = inherits {
                    tx.inherit_up_to(last);
                }
                Ok((update(tx)?, tx.events()))
            })
            .map_err(Refused::into_error)?;
        if events > 0 {
            self.note_own_writes(now);
            self.schedule_pushes(now);
        }
        Ok(value)
    }

    /// Deletes everything seen under a key, of every type. Returns whether there was anything; no
    /// event if not. The key can be used again at once.
    ///
    /// # Errors
    ///
    /// [`UpdateError::Key`].
    pub fn delete(&mut self, now: Time, key: &[u8]) -> Result<bool, UpdateError> {
        check_key(key)?;
        let wall = self.cluster_clock.wall(now);
        let is_over = wall.is_some_and(|wall| self.is_over(key, wall));
        // It is cleared when nothing can prolong it any more.
        Ok(!is_over && self.remove_key(now, key)?)
    }

    /// Removes the values of any key.
    pub(super) fn remove_key(&mut self, now: Time, key: &[u8]) -> Result<bool, UpdateError> {
        let _shown = self.keys.show_if_large(&[Name::new(key)]);
        self.write(now, Timestamp::ZERO, |tx| Ok(remove_values(tx, key)))
    }

    /// Removes everything at and under a path.
    pub(super) fn remove_at(&mut self, now: Time, path: &[Name]) -> Result<bool, UpdateError> {
        let _shown = self.keys.show_if_large(path);
        self.write(now, Timestamp::ZERO, |tx| Ok(tx.at(path).remove()))
    }

    /// The value of type `T` under a key.
    pub fn view<T: Crdt>(&self, key: &[u8]) -> T::View<'_> {
        T::view(self.keys.value(key, &Shape::of::<T>()))
    }

    /// The tree under a key for one shape; [`NodeRef::to_node`] takes an O(1) snapshot.
    pub fn value(&self, key: &[u8], shape: &Shape) -> Option<NodeRef<'_>> {
        self.keys.value(key, shape)
    }

    /// All values, by a wall clock in milliseconds since 1970.
    pub fn values(&self, wall: u64) -> Values<'_> {
        let moment = self.expiry.moment(&self.cluster_clock, wall);
        Values::new(Some(self.keys.store().root().as_ref()), moment)
    }

    /// All values of another state, as of a backup, without those whose deadline has passed since.
    pub fn former_values<'a>(&self, restored: &'a Restored, wall: u64) -> Values<'a> {
        let moment = self.cluster_clock.moment(wall);
        Values::new(Some(restored.keys.store().root().as_ref()), moment)
    }

    /// Readers of [`stale_views`](Self::stale_views) see everything as it is now, for as long as the result lives: for a
    /// transaction that takes long.
    #[must_use = "it ends when this is dropped"]
    pub fn show(&self) -> impl Sized + use<> {
        self.keys.show()
    }

    /// Everything as it is now, to be read later. O(1).
    pub fn freeze(&self) -> View {
        View::of(self.keys.store(), self.latest_moment())
    }

    /// The shapes that have a value under a key: more than one if nodes disagreed on its type.
    pub fn shapes(&self, key: &[u8]) -> Vec<Shape> {
        self.keys.shapes(key)
    }

    /// Keys that got values of more than one shape since [`take_conflicts`](Self::take_conflicts) was called last.
    pub fn untold_with_several_shapes(&self) -> impl Iterator<Item = &Name> {
        self.keys.conflicts().iter()
    }

    /// Takes the keys that got values of more than one shape, up to 1024 of them.
    pub fn take_conflicts(&mut self) -> BTreeSet<Name> {
        self.keys.take_conflicts()
    }

    /// Whether there are values of more than one shape under a key, without making a list of them.
    pub fn has_several_shapes(&self, key: &[u8]) -> bool {
        self.keys.has_several_shapes(key)
    }

    /// Up to `limit` keys that begin with `prefix` and come after `after`, in order.
    pub fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
        let root = self.keys.store().root().as_ref();
        Values::new(Some(root), self.latest_moment()).page(prefix, after, limit)
    }

    /// Where readers find what was there before, while a step of this replica takes long.
    pub fn stale_views(&self) -> &StaleViews {
        self.keys.stale_views()
    }
}

/// Tells the closure's own error from ours.
pub(super) enum Refused<E> {
    Caller(E),
    Edit(EditError),
}

impl<E: From<UpdateError>> Refused<E> {
    pub(super) fn into_error(self) -> E {
        match self {
            Refused::Caller(error) => error,
            Refused::Edit(error) => UpdateError::Edit(error).into(),
        }
    }
}

impl<E> From<EditError> for Refused<E> {
    fn from(error: EditError) -> Self {
        Self::Edit(error)
    }
}
