//! A handle that keeps the decoded value of one key, for reads without a lock.

use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use crdt_core::kernel::{Node, NodeRef};
use crdt_core::{Crdt, Name, Shape};
use dd_gossip::KeyVersion;

use crate::api::Store;
use crate::error::StoreError;
use crate::key::Key;
use crate::state::lock::Lock;
use crate::state::reads::{OnMismatch, has_passed};

type Decode<V> = dyn Fn(Option<NodeRef<'_>>) -> V + Send + Sync;

/// The decoded value of one key, which is never out of date. Created by [`Store::cached`].
///
/// While the key is unchanged, [`get`](Self::get) takes no lock and writes no shared memory, so it
/// scales across cores. Give each thread or task its own clone, and keep it. State that is cloned
/// for every request, such as axum's `State`, needs a [`SharedCached`] instead.
///
/// # Guarantees
///
/// `get` returns what [`Store::read`] would return with the same closure at some moment during the
/// call. It therefore reflects everything that the local replica has applied: local writes,
/// increments of a [`CounterHandle`](crate::CounterHandle), writes from other nodes, deletes,
/// evictions and [repairs](crate::Repair). A key reads as empty from its deadline on, even if the
/// store's task has not run since, and follows corrections of the cluster clock.
///
/// Like `read`, it does not wait for other nodes, and returns the previous state while a large
/// merge or delete is in progress.
///
/// # Costs
///
/// The first `get` after a change costs a `read` and a call of the closure. For a key with a
/// deadline, every `get` reads the system clock. Until its next `get`, the handle keeps a
/// [snapshot](crate::Snapshot) of the old value in memory.
#[derive(Clone)]
#[doc(alias("hot key", "feature flag"))]
pub struct Cached<V> {
    source: Source,
    decode: Arc<Decode<V>>,
    reading: Reading,
    value: V,
}

/// A [`Cached`] value that is read through `&self`. Created by [`Store::cached_shared`].
///
/// All clones share one decoded value, so a change is decoded once, however often the handle is
/// cloned. Use it in the state of a web service. It has the guarantees of `Cached`.
///
/// [`read`](Self::read) scales across cores. [`get`](Self::get) does not, because it writes to a
/// reference count that all threads share.
pub struct SharedCached<V>(Arc<Shared<V>>);

/// Aligned, so that cloning a handle does not write to the cache line that reads load.
#[repr(align(128))]
struct Shared<V> {
    current: ArcSwap<Cached<Arc<V>>>,
    /// Held while `current` is replaced, so that a change is only decoded once.
    refreshing: Lock<()>,
}

/// The store and key from which a cached value is read.
#[derive(Clone)]
struct Source {
    store: Store,
    key: Name,
    shape: Shape,
    version: KeyVersion,
}

/// The result of one read, and the conditions under which it is still current.
#[derive(Clone, Default)]
struct Reading {
    node: Option<Node>,
    /// The key's change counter before the read. `None` if the store was loading, or the read saw an
    /// older snapshot because a long operation held the replica lock.
    version: Option<u64>,
    deadline: Option<u64>,
    /// Whether the key's `deadline` had passed at the time of the read. Adjusting the system clock
    /// can change the answer in either direction.
    is_expired: bool,
}

/// # Cached handles
impl Store {
    /// Returns a handle that keeps the result of `decode` for the value at `key`. A missing key
    /// reads as the empty value. See [`Cached`] for the guarantees.
    ///
    /// `decode` runs now, and again in the first [`get`](Cached::get) after the value has changed.
    /// No lock is held while it runs. You can create the handle while the store is loading.
    ///
    /// ```
    /// # use dd_extension::{Key, Store, StoreError, types::OrSet};
    /// const FEATURES: Key<OrSet<String>> = Key::new("features");
    ///
    /// # fn example(store: Store) -> Result<(), StoreError> {
    /// let mut is_beta = store.cached(&FEATURES, |features| features.contains("beta"))?;
    /// store.update(&FEATURES, |features| features.insert("beta"))?;
    /// assert!(*is_beta.get()?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if `key` is invalid, the store has stopped, or this is called from
    /// inside a store closure.
    pub fn cached<T: Crdt, V>(
        &self,
        key: &Key<T>,
        decode: impl Fn(T::View<'_>) -> V + Send + Sync + 'static,
    ) -> Result<Cached<V>, StoreError> {
        self.check_key(key.as_bytes())?;
        let source = Source {
            store: self.clone(),
            key: Name::new(key.as_bytes()),
            shape: Shape::of::<T>(),
            version: self.inner.key_versions.of(key.as_bytes()),
        };
        let decode: Arc<Decode<V>> = Arc::new(move |node| decode(T::view(node)));
        // If this fails, the first `get` that succeeds reads the value.
        let reading = source.read().unwrap_or_default();
        Ok(Cached {
            value: decode(reading.node.as_ref().map(Node::as_ref)),
            source,
            decode,
            reading,
        })
    }

    /// Like [`cached`](Self::cached), but returns a handle that tasks can share. Its other readers
    /// wait while `decode` runs.
    ///
    /// # Errors
    ///
    /// Fails like [`cached`](Self::cached).
    pub fn cached_shared<T: Crdt, V>(
        &self,
        key: &Key<T>,
        decode: impl Fn(T::View<'_>) -> V + Send + Sync + 'static,
    ) -> Result<SharedCached<V>, StoreError> {
        let cached = self.cached(key, move |view| Arc::new(decode(view)))?;
        Ok(SharedCached(Arc::new(Shared {
            current: ArcSwap::from_pointee(cached),
            refreshing: Lock::new(()),
        })))
    }
}

impl<V> SharedCached<V> {
    /// Returns the current value.
    ///
    /// # Errors
    ///
    /// Fails like [`Cached::get`].
    pub fn get(&self) -> Result<Arc<V>, StoreError> {
        self.with_current(Arc::clone)
    }

    /// Passes the current value to `read`. Unlike [`get`](Self::get), this writes to no memory that
    /// threads share, so it gets faster with more cores.
    ///
    /// No lock is held while `read` runs, so it may call the store or this handle.
    ///
    /// # Errors
    ///
    /// Fails like `get`.
    pub fn read<R>(&self, read: impl FnOnce(&V) -> R) -> Result<R, StoreError> {
        self.with_current(|value| read(&**value))
    }

    fn with_current<R>(&self, read: impl FnOnce(&Arc<V>) -> R) -> Result<R, StoreError> {
        let cached = self.0.current.load();
        // Check before locking: a thread that holds our lock may be waiting for the caller's update.
        cached.source.store.check()?;
        if cached.is_current() {
            return Ok(read(&cached.value));
        }
        drop(cached);
        Ok(read(&self.refresh()?.value))
    }

    #[cold]
    fn refresh(&self) -> Result<Arc<Cached<Arc<V>>>, StoreError> {
        let _refreshing = self.0.refreshing.write();
        let mut cached = self.0.current.load_full();
        if !cached.is_current() {
            Arc::make_mut(&mut cached).refresh()?;
            self.0.current.store(Arc::clone(&cached));
        }
        Ok(cached)
    }
}

impl<V> Clone for SharedCached<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> fmt::Debug for SharedCached<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cached = self.0.current.load_full();
        f.debug_tuple("SharedCached").field(&cached).finish()
    }
}

impl<V> Cached<V> {
    /// Returns the current value.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the store is loading or has stopped, or this is called from
    /// inside a store closure. A key that only holds another CRDT is [`StoreError::OtherType`].
    #[inline]
    pub fn get(&mut self) -> Result<&V, StoreError> {
        self.source.store.check()?;
        if !self.is_current() {
            self.refresh()?;
        }
        Ok(&self.value)
    }

    #[inline]
    fn is_current(&self) -> bool {
        self.reading.version == Some(self.source.version.load())
            && self.reading.is_expired == has_passed(self.reading.deadline)
    }

    #[cold]
    fn refresh(&mut self) -> Result<(), StoreError> {
        let reading = self.source.read()?;
        // Several keys share one change counter, so our value may be unchanged. Decode it again
        // only if it differs.
        if reading.node != self.reading.node {
            self.value = (self.decode)(reading.node.as_ref().map(Node::as_ref));
        }
        // Record the new reading last, so that the next `get` decodes again if `decode` panics.
        self.reading = reading;
        Ok(())
    }
}

impl Source {
    fn read(&self) -> Result<Reading, StoreError> {
        self.store.inner.if_loaded(|| self.look_up())?
    }

    fn look_up(&self) -> Result<Reading, StoreError> {
        let (store, version) = (&self.store.inner, self.version.load());
        store.look_up(&self.key, self.shape.name(), OnMismatch::Report, |stored| {
            stored.check_type()?;
            let is_expired = has_passed(stored.deadline);
            Ok(Reading {
                node: stored.node.filter(|_| !is_expired).map(NodeRef::to_node),
                version: (!stored.is_stale).then_some(version),
                deadline: stored.deadline,
                is_expired,
            })
        })
    }
}

impl<V> fmt::Debug for Cached<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cached({})", String::from_utf8_lossy(&self.source.key))
    }
}
