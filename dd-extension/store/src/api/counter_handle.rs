//! A handle that increments one counter without a lock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crdt_core::{Name, PnCounter};

use crate::api::Store;
use crate::error::{StoreError, TryUpdateError};
use crate::key::Key;
use crate::state::stripes::Stripes;

/// Increments one counter from many threads without contention. Created by [`Store::counter`].
///
/// Each thread adds to its own atomic sum, and the store writes the total as one event. Share the
/// handle between threads or clone it, and keep it: a handle takes about 256 bytes per core, which
/// its clones share.
///
/// # Guarantees
///
/// Once [`add`](Self::add) has returned `Ok`, the increment has the same guarantees as one made
/// with [`Store::update`]:
///
/// * Every later read on this node includes it, also through a [`Cached`](crate::Cached) handle.
/// * A later [`confirmed`](Store::confirmed), [`persisted`](Store::persisted),
///   [`token`](Store::token) or backup covers it, and [`stop`](crate::DistributedData::stop) hands
///   it to the peers and the disk. An `add` that races with a stop is either included or fails.
/// * A later delete or [`reset`](crdt_core::PnCounterEdit::reset) on this node removes it, and an
///   earlier one does not. It survives a concurrent one on another node.
/// * It expires with the key if it was made before the key's deadline. Otherwise it counts towards
///   a new value, which has no deadline.
/// * Dropping the handle does not affect it. As with an update, a crash or a
///   [repair](crate::Repair) can lose it until it has reached another node.
///
/// Replication and subscribers learn of an increment up to about 2 ms later than of an update, and
/// see the increments of that time as one change.
///
/// # Costs
///
/// Any write to the store, a read of this key, and an operation on the whole store such as `token`
/// first write the pending total. Each thread's next `add` then briefly takes the store's read
/// lock. The handle therefore only helps if increments are much more frequent than those calls. For
/// a key with a deadline, every `add` reads the system clock.
#[derive(Clone)]
#[doc(alias("hot key", "striped counter", "LongAdder"))]
pub struct CounterHandle {
    store: Store,
    shared: Arc<Shared>,
    stripes: Arc<Stripes>,
}

/// The counter handle's state that is only needed when an increment has to take the replica lock.
struct Shared {
    key: Key<PnCounter>,
    name: Name,
    /// Whether an increment has succeeded as an ordinary update. Until then we don't buffer
    /// increments, because the store may reject all writes, as a read replica does.
    is_writable: AtomicBool,
}

/// # Counter handles
impl Store {
    /// Returns a handle for frequent increments of the counter at `key`. See [`CounterHandle`] for
    /// the guarantees.
    ///
    /// ```
    /// # use dd_extension::{Key, Store, StoreError, types::PnCounter};
    /// const REQUESTS: Key<PnCounter> = Key::new("requests");
    ///
    /// # fn example(store: Store) -> Result<(), StoreError> {
    /// let requests = store.counter(&REQUESTS)?;
    /// requests.add(1)?;
    /// assert_eq!(store.read(&REQUESTS, |requests| requests.value())?, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store has stopped, or this is called from
    /// inside a store closure.
    pub fn counter(&self, key: &Key<PnCounter>) -> Result<CounterHandle, StoreError> {
        self.check_key(key.as_bytes())?;
        Ok(CounterHandle {
            store: self.clone(),
            shared: Arc::new(Shared {
                key: key.clone(),
                name: Name::new(key.as_bytes()),
                is_writable: AtomicBool::new(false),
            }),
            stripes: Arc::new(Stripes::new()),
        })
    }
}

impl CounterHandle {
    /// Adds `n`, which may be negative.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::update`], and adds nothing in that case. After a member runs out of
    /// memory, increments may be accepted for another 2 ms.
    // Without inlining, an increment takes over a quarter more instructions.
    #[inline(always)]
    pub fn add(&self, n: i64) -> Result<(), StoreError> {
        self.store.check()?;
        match self.stripes.try_add(n) {
            true => Ok(()),
            false => self.add_under_lock(n),
        }
    }

    #[cold]
    fn add_under_lock(&self, n: i64) -> Result<(), StoreError> {
        let (store, shared) = (&self.store.inner, &self.shared);
        store.check_memory(store.now())?;
        if shared.is_writable.load(Ordering::Relaxed)
            && store.begin_batch(&shared.name, &self.stripes, n)
        {
            return Ok(());
        }
        let added = self.store.try_update(&shared.key, |counter| {
            // Check for a stop while holding the replica lock. Otherwise this increment could be
            // accepted after the final flush at shutdown.
            if store.is_stopped() {
                return Err(StoreError::Stopped);
            }
            counter.add(n);
            Ok(())
        });
        added.map_err(|(TryUpdateError::Closure(error) | TryUpdateError::Store(error))| error)?;
        shared.is_writable.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl fmt::Debug for CounterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CounterHandle({})", self.shared.key)
    }
}
