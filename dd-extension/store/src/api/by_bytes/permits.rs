//! Waiting for a turn to write without blocking a runtime thread.

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, TryLockError};

use super::ByteStore;

/// A shared permit to write. See [`ByteStore::write_permit`].
#[derive(Debug)]
#[must_use = "the permit is released when it is dropped"]
pub struct WritePermit(
    #[expect(dead_code, reason = "held until it is dropped")] OwnedRwLockReadGuard<()>,
);

/// An exclusive permit to write. See [`ByteStore::exclusive_permit`].
#[derive(Debug)]
#[must_use = "the permit is released when it is dropped"]
pub struct ExclusivePermit(
    #[expect(dead_code, reason = "held until it is dropped")] OwnedRwLockWriteGuard<()>,
);

/// Backpressure and write permits.
impl ByteStore {
    /// Returns `true` if [`pace_writes`](Self::pace_writes) would not wait.
    pub fn has_room(&self) -> bool {
        self.0.inner.backpressure.has_room()
    }

    /// Applies backpressure, like [`Store::wait_for_room`](crate::Store::wait_for_room).
    ///
    /// Call it before writing more for a client, so that clients can't outpace replication.
    pub async fn pace_writes(&self) {
        self.0
            .inner
            .backpressure
            .wait(&self.0.inner.driver.wakeup)
            .await;
    }

    /// Acquires a write permit, waiting while another task holds an [exclusive
    /// permit](Self::exclusive_permit). Writing without a permit during that time would block a
    /// runtime thread.
    pub async fn write_permit(&self) -> WritePermit {
        WritePermit(self.0.inner.replica.permits().read_owned().await)
    }

    /// Tries to acquire a write permit without waiting.
    ///
    /// # Errors
    ///
    /// Fails if another task holds an exclusive permit.
    pub fn try_write_permit(&self) -> Result<WritePermit, TryLockError> {
        let permit = self.0.inner.replica.permits().try_read_owned();
        permit.map(WritePermit)
    }

    /// Acquires an exclusive permit, waiting until all other permits are released. Use it for a
    /// slow write that runs outside the runtime's threads.
    pub async fn exclusive_permit(&self) -> ExclusivePermit {
        ExclusivePermit(self.0.inner.replica.permits().write_owned().await)
    }

    /// Deprecated alias of [`write_permit`](Self::write_permit).
    #[deprecated(note = "now `write_permit`")]
    #[doc(hidden)]
    pub async fn turn(&self) -> WritePermit {
        self.write_permit().await
    }

    /// Deprecated alias of [`try_write_permit`](Self::try_write_permit).
    ///
    /// # Errors
    ///
    /// Fails if another task holds an exclusive permit.
    #[deprecated(note = "now `try_write_permit`")]
    #[doc(hidden)]
    pub fn try_turn(&self) -> Result<WritePermit, TryLockError> {
        self.try_write_permit()
    }

    /// Deprecated alias of [`exclusive_permit`](Self::exclusive_permit).
    #[deprecated(note = "now `exclusive_permit`")]
    #[doc(hidden)]
    pub async fn alone(&self) -> ExclusivePermit {
        self.exclusive_permit().await
    }
}
