//! The lock around the replica, which also writes the pending increments of counter handles.
//!
//! A counter handle collects increments in [`Stripes`]. *Folding* closes the stripes and writes
//! their sum to the replica as one event. Taking the lock folds first, so pushes, barriers, disk
//! commits, deletes and shutdown all see every earlier increment without knowing about handles.
//!
//! A stripe is only opened under the read lock. No increment is therefore accepted between a fold
//! and the end of that write, and a key's deadline cannot change while its stripes are open.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::{Name, PnCounter, PnCounterEdit};
use dd_gossip::{Replica, Time, UpdateError};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::time::Instant;

use crate::error::StoreError;
use crate::state::stripes::Stripes;
use crate::state::{INITIAL_LOCK_TIMEOUT, Inner, MAX_LOCK_TIMEOUT};
use crate::wall_clock::wall;

/// Interval at which the driver writes the buffered increments of counter handles to the replica,
/// while any handle is in use.
pub(super) const FOLD_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of counter handles with buffered increments, so that writing them all to the
/// replica takes about a millisecond at most. Beyond this limit, a handle makes an ordinary update,
/// which also flushes the other handles.
const MAX_PENDING_COUNTERS: usize = 1024;

/// A read-write lock around the replica.
#[derive(Debug)]
pub(crate) struct ReplicaLock {
    replica: RwLock<Replica>,
    /// Whether `pending` holds buffered counter increments. Stays set until all of them have been
    /// written to the replica.
    has_pending: AtomicBool,
    /// The buffered increments of counter handles. Lock `replica` before this.
    pending: Mutex<Pending>,
    /// The instant from which the replica's [`Time`] is measured.
    started: Instant,
}

#[derive(Debug, Default)]
struct Pending {
    batches: BTreeMap<Name, Batch>,
    /// Total number of counter handles that have increments in `batches`.
    counters: usize,
    /// Whether buffered increments have been written to the replica since the driver last went to
    /// sleep.
    has_folded: bool,
    /// Whether the driver will tick within [`FOLD_INTERVAL`] without being woken.
    is_driver_due: bool,
}

/// The pending increments of one key.
#[derive(Debug)]
struct Batch {
    /// The wall-clock time of the first increment. The sum is written to the replica with this
    /// time, so that increments made before the key's deadline expire with the key.
    wall: u64,
    counters: Vec<Arc<Stripes>>,
}

impl ReplicaLock {
    pub(crate) fn new(replica: Replica, started: Instant) -> Self {
        Self {
            replica: RwLock::new(replica),
            has_pending: AtomicBool::new(false),
            pending: Mutex::default(),
            started,
        }
    }

    /// Locks the replica for writing, and applies the buffered increments of counter handles to it.
    #[inline]
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Replica> {
        let mut replica = self.replica.write();
        if self.has_pending() {
            self.fold(&mut replica);
        }
        replica
    }

    /// Applies the buffered increments of counter handles to the replica, and locks it for reading.
    #[inline]
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Replica> {
        match self.has_pending() {
            true => RwLockWriteGuard::downgrade(self.write()),
            false => self.replica.read(),
        }
    }

    /// Returns the underlying lock, which does not apply buffered counter increments. Don't change
    /// any stored value through it.
    #[inline]
    pub(crate) fn without_folding(&self) -> &RwLock<Replica> {
        &self.replica
    }

    /// Applies all buffered counter increments to the replica. Stops waiting for the lock as soon
    /// as another thread has applied them, so that a long operation does not block the caller.
    pub(super) fn fold_all(&self) {
        let mut lock_timeout = INITIAL_LOCK_TIMEOUT;
        while self.has_pending() {
            if let Some(mut replica) = self.replica.try_write_for(lock_timeout) {
                return self.fold(&mut replica);
            }
            lock_timeout = (lock_timeout * 2).min(MAX_LOCK_TIMEOUT);
        }
    }

    /// Like [`fold_all`](Self::fold_all), but only if `key` has pending increments.
    #[inline]
    pub(super) fn fold_for(&self, key: &[u8]) {
        if self.has_pending() && self.is_pending(key) {
            self.fold_all();
        }
    }

    /// Returns whether the driver must tick again within [`FOLD_INTERVAL`], either to apply
    /// buffered counter increments or to publish those just applied. If not, the next increment
    /// wakes the driver. Call this under the replica lock, before the driver sleeps.
    pub(super) fn schedule_fold(&self) -> bool {
        let mut pending = self.pending.lock();
        pending.is_driver_due = std::mem::take(&mut pending.has_folded) || pending.counters > 0;
        pending.is_driver_due
    }

    /// Makes the next counter handle increment wake the driver. Used while the driver is not
    /// ticking regularly.
    pub(crate) fn wake_driver_on_increment(&self) {
        self.pending.lock().is_driver_due = false;
    }

    #[inline]
    fn has_pending(&self) -> bool {
        self.has_pending.load(Ordering::Acquire)
    }

    fn is_pending(&self, key: &[u8]) -> bool {
        self.pending.lock().batches.contains_key(key)
    }

    #[cold]
    fn fold(&self, replica: &mut Replica) {
        let now = Time::from_start(self.started.elapsed());
        let mut pending = self.pending.lock();
        for (key, batch) in std::mem::take(&mut pending.batches) {
            let sum = batch.counters.iter().map(|stripes| stripes.close()).sum();
            let written =
                replica.update::<PnCounter, _, UpdateError>(now, batch.wall, &key, |counter| {
                    add_wide(counter, sum);
                    Ok(())
                });
            // This should never fail: a handle only buffers increments after an ordinary update of
            // the same counter has succeeded.
            if let Err(error) = written {
                log!(error, node = %replica.node(), %error, "failed to write the increments of a counter handle");
            }
        }
        pending.counters = 0;
        pending.has_folded = true;
        self.has_pending.store(false, Ordering::Release);
    }
}

impl Inner {
    /// Locks the replica for a write by the application, unless the store has stopped.
    ///
    /// The driver takes this lock before its last push and disk commit. Checking under the lock
    /// therefore ensures that they include every write that succeeds.
    #[inline]
    pub(crate) fn lock_for_update(&self) -> Result<RwLockWriteGuard<'_, Replica>, StoreError> {
        let replica = self.replica.write();
        match self.is_stopped() {
            true => Err(StoreError::Stopped),
            false => Ok(replica),
        }
    }

    /// Starts buffering increments for the counter at `key` in this thread's slot of `stripes`,
    /// beginning with `n`.
    ///
    /// Returns false if the caller must make an ordinary update instead: the store has stopped, the
    /// key has expired, or a limit on pending increments is reached.
    pub(crate) fn begin_batch(&self, key: &Name, stripes: &Arc<Stripes>, n: i64) -> bool {
        let lock = &self.replica;
        let replica = lock.replica.read();
        // Shutdown sets the stopped flag and then takes the write lock, so it applies every
        // increment that passes this check.
        if self.is_stopped() {
            return false;
        }
        let (wall, deadline) = (wall(), replica.values(0).deadline(key));
        let pending = &mut *lock.pending.lock();
        if deadline.is_some_and(|at| at <= wall) || pending.counters == MAX_PENDING_COUNTERS {
            return false;
        }
        let batch = pending.batches.entry(key.clone()).or_insert(Batch {
            wall,
            counters: Vec::new(),
        });
        if !batch
            .counters
            .iter()
            .any(|known| Arc::ptr_eq(known, stripes))
        {
            batch.counters.push(Arc::clone(stripes));
            pending.counters += 1;
        }
        // Set the flag before changing the key's version. A cached handle that sees the new version
        // then also applies the buffered increments when it reads the key.
        lock.has_pending.store(true, Ordering::Release);
        self.key_versions.bump(key);
        if !std::mem::replace(&mut pending.is_driver_due, true) {
            self.driver.wake();
        }
        stripes.open_and_add(n, deadline)
    }
}

/// Adds `sum`, which may exceed the range of a single increment.
fn add_wide(counter: &mut PnCounterEdit<'_>, mut sum: i128) {
    loop {
        let part = sum.clamp(i64::MIN.into(), i64::MAX.into());
        counter.add(part as i64);
        sum -= part;
        if sum == 0 {
            return;
        }
    }
}
