//! A store by the bytes of its keys, for servers that speak a protocol of their own, as `redis` does.
//!
//! ```
//! # use dd_extension::types::LwwRegister;
//! # use dd_extension::{Store, by_bytes::Writing, UpdateError};
//! fn set(store: &Store, key: &[u8], value: &[u8]) -> Result<(), UpdateError> {
//!     let write = |w: Writing<'_, '_>| {
//!         w.transaction.edit::<LwwRegister<Vec<u8>>>(key).set(value);
//!         Ok(())
//!     };
//!     store.by_bytes().write(Default::default(), write, |_| {})
//! }
//!
//! fn get(store: &Store, key: &[u8]) -> Option<Vec<u8>> {
//!     let (view, now) = (store.by_bytes().view(), dd_extension::by_bytes::wall());
//!     view.values(now).view::<LwwRegister<Vec<u8>>>(key).get().ok()?
//! }
//! ```

use std::collections::BTreeSet;
use std::future::{Future, poll_fn};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use crdt_core::kernel::Node;
use crdt_core::{Context, Name, Shape};
use dd_gossip::{Changed, Member, MemberState, Replica, Transaction, UpdateError, View};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, TryLockError};

pub use dd_gossip::{Budget, MAX_UNITS, Supply};

use crate::StoreError;
#[cfg(feature = "listen")]
pub use crate::listen::{RESERVED_FILES, is_reserved, listen};
#[cfg(feature = "listen")]
pub use crate::secrets::{AcceptedSecret, Secrets};
use crate::store::Store;
use crate::store::budgets::SpendError;
use crate::store::disk::DiskStatus;
pub use crate::store::key_text::{key_of_text, key_text};
use crate::store::memory::resident;
use crate::store::subscribers::Mark;
pub use crate::wall_clock::wall;

/// A number that a server of its own protocol knows, and the store shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Contribution {
    /// How many clients of Redis are connected.
    RedisClients,
    /// When the certificate for clients of Redis ends, in seconds since 1970; 0 if there is none.
    RedisCertificateEnds,
}

/// A number that changes while others read it.
pub trait Number: std::fmt::Debug + Send + Sync + 'static {
    /// The number now.
    fn now(&self) -> u64;
}

impl Number for AtomicU64 {
    fn now(&self) -> u64 {
        self.load(Ordering::Relaxed)
    }
}

impl Number for AtomicUsize {
    fn now(&self) -> u64 {
        self.load(Ordering::Relaxed) as u64
    }
}

impl Store {
    /// The store by the bytes of its keys.
    pub fn by_bytes(&self) -> ByteStore {
        ByteStore(self.clone())
    }
}

/// A store by the bytes of its keys. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct ByteStore(Store);

/// The way of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteOptions {
    /// Other nodes see all of its keys from one moment to the next. It may have
    /// [`MAX_LINK_PATHS`](crdt_core::kernel::MAX_LINK_PATHS) of them at most then.
    pub together: bool,
    /// It may take long: others read the state before it meanwhile.
    pub long: bool,
}

/// A write under way.
#[derive(Debug)]
pub struct Writing<'w, 't> {
    /// Its changes.
    pub transaction: &'w mut Transaction<'t>,
    /// The wall clock, in milliseconds since 1970.
    pub wall: u64,
    /// The cluster has no other node.
    pub is_alone: bool,
}

/// A permit to write; see [`ByteStore::write_permit`].
#[derive(Debug)]
#[must_use = "the permit is released when it is dropped"]
pub struct WritePermit(
    #[expect(dead_code, reason = "held until it is dropped")] OwnedRwLockReadGuard<()>,
);

/// A permit to write while nobody else has one; see [`ByteStore::exclusive_permit`].
#[derive(Debug)]
#[must_use = "the permit is released when it is dropped"]
pub struct ExclusivePermit(
    #[expect(dead_code, reason = "held until it is dropped")] OwnedRwLockWriteGuard<()>,
);

/// The former name of [`WritePermit`].
#[deprecated(note = "now `WritePermit`")]
pub type Turn = WritePermit;

/// The former name of [`AcceptedSecret`].
#[cfg(feature = "listen")]
#[deprecated(note = "now `AcceptedSecret`")]
pub type Pass = AcceptedSecret;

/// The former name of [`ExclusivePermit`].
#[deprecated(note = "now `ExclusivePermit`")]
pub type Alone = ExclusivePermit;

impl ByteStore {
    /// Everything as it is now, to be read without holding up anybody. O(1).
    pub fn view(&self) -> View {
        self.0.0.look(Replica::freeze, View::clone)
    }

    /// Everything that stands under a key: the tree of each value with its shape, as [`Store::shapes`] and [`Store::tree`].
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn trees(&self, key: &[u8]) -> Result<Vec<(Shape, Node)>, StoreError> {
        self.0.check_with(key)?;
        let store = &self.0.0;
        let shapes = store.replica.read().shapes(key).into_iter();
        // A key whose deadline has passed is still there for a while, and is not shown.
        let trees = shapes.filter_map(|shape| {
            let tree = store.value(key, &shape)?;
            Some((shape, tree))
        });
        Ok(trees.collect())
    }

    /// Spends units of a budget, as [`OpenBudgets::spend`](crate::OpenBudgets::spend).
    ///
    /// # Errors
    ///
    /// [`SpendError`]. Nothing was spent then.
    pub async fn spend(&self, budget: &Budget, units: u64) -> Result<(), SpendError> {
        self.0.spend(budget, units).await
    }

    /// Spends units that this node has in hand. Returns false if it has too few: [`spend`](Self::spend) gets more.
    pub fn try_spend(&self, budget: &Budget, units: u64) -> bool {
        self.0.0.try_spend(budget, units)
    }

    /// How many units this node has in hand, with those that no node has taken, and how long the present window goes on: nothing
    /// of a stock.
    pub fn left(&self, budget: &Budget) -> Option<(u64, Duration)> {
        self.0.0.left(budget)
    }

    /// Checks that all members have memory for a write that makes the store grow. [`write`](Self::write) does not ask: it
    /// can't tell such a write from a delete.
    ///
    /// # Errors
    ///
    /// [`StoreError::OutOfMemory`].
    pub fn check_memory(&self) -> Result<(), StoreError> {
        self.0.0.check_memory(self.0.0.now())
    }

    /// How many bytes of memory this process has, where the system says it.
    pub fn memory(&self) -> Option<u64> {
        resident()
    }

    /// How many bytes it uses, as its limit counts them; without a limit the same as [`memory`](Self::memory).
    pub fn memory_in_use(&self) -> Option<u64> {
        self.0.0.memory.in_use()
    }

    /// How much memory this process may use, in bytes, if it has a limit.
    pub fn memory_limit(&self) -> Option<u64> {
        self.0.0.memory.limit()
    }

    /// The most memory that this process had in use since its start, in bytes, where the system says it.
    pub fn memory_peak(&self) -> Option<u64> {
        self.0.0.memory.peak()
    }

    /// Writes atomically. `then` runs before the next write, so a server can publish changes in their order.
    ///
    /// # Errors
    ///
    /// The closure's error, or an [`UpdateError`]. Nothing was written then.
    pub fn write<R, E: From<UpdateError>>(
        &self,
        options: WriteOptions,
        write: impl FnOnce(Writing<'_, '_>) -> Result<R, E>,
        then: impl FnOnce(&Result<R, E>),
    ) -> Result<R, E> {
        let store = &self.0.0;
        let (now, wall) = (store.now(), wall());
        let mut replica = store.replica.write();
        let shown = options.long.then(|| replica.show());
        let is_alone = replica.is_alone();
        let run = |transaction: &mut Transaction<'_>| {
            let done = write(Writing {
                transaction: &mut *transaction,
                wall,
                is_alone,
            });
            if !is_alone {
                store.backlog.add(transaction.events());
            }
            done
        };
        // Without another node nobody can see a part of it.
        let result = if options.together && !is_alone {
            replica.transaction(now, wall, run)
        } else {
            replica.update_keys(now, wall, run)
        };
        then(&result);
        // A later subscriber finds these changes in the values, once nobody can read the state before them.
        drop(shown);
        if store.subscribers.is_empty() {
            replica.forget_changes();
        }
        store.wake_after(&replica);
        result
    }

    /// Lets the store send the pushes that are due, if much was [written](Self::write). A server calls this before it writes more for a client:
    /// its clients would otherwise write faster than the store passes on. It waits for no other node.
    pub async fn pace_writes(&self) {
        self.0.0.backlog.wait(&self.0.0.work).await;
    }

    /// Waits while another task has an [exclusive permit](Self::exclusive_permit). A write without a permit would stop a
    /// thread of the runtime then.
    pub async fn write_permit(&self) -> WritePermit {
        WritePermit(Arc::clone(&self.0.0.pause).read_owned().await)
    }

    /// A permit to write, if nobody has an exclusive one.
    ///
    /// # Errors
    ///
    /// Somebody has.
    pub fn try_write_permit(&self) -> Result<WritePermit, TryLockError> {
        let permit = Arc::clone(&self.0.0.pause).try_read_owned();
        permit.map(WritePermit)
    }

    /// Waits until nobody else has a permit. It is for a write that takes long, away from the threads of the runtime.
    pub async fn exclusive_permit(&self) -> ExclusivePermit {
        ExclusivePermit(Arc::clone(&self.0.0.pause).write_owned().await)
    }

    /// As [`write_permit`](Self::write_permit).
    #[deprecated(note = "now `write_permit`")]
    pub async fn turn(&self) -> WritePermit {
        self.write_permit().await
    }

    /// As [`try_write_permit`](Self::try_write_permit).
    ///
    /// # Errors
    ///
    /// Somebody has an exclusive permit.
    #[deprecated(note = "now `try_write_permit`")]
    pub fn try_turn(&self) -> Result<WritePermit, TryLockError> {
        self.try_write_permit()
    }

    /// As [`exclusive_permit`](Self::exclusive_permit).
    #[deprecated(note = "now `exclusive_permit`")]
    pub async fn alone(&self) -> ExclusivePermit {
        self.exclusive_permit().await
    }

    /// The keys that begin with a prefix and change from now on.
    pub fn changes(&self, prefix: &[u8]) -> KeyChanges {
        let prefix = Name::new(prefix);
        KeyChanges {
            store: self.0.clone(),
            mark: self.0.0.subscribers.add_to_prefix(prefix.clone()),
            prefix: Some(prefix),
        }
    }

    /// The changes of keys that are [added](KeyChanges::add) one by one.
    pub fn changes_of_some(&self) -> KeyChanges {
        KeyChanges {
            store: self.0.clone(),
            mark: Arc::default(),
            prefix: None,
        }
    }

    /// Whether the cluster has no other node.
    pub fn is_alone(&self) -> bool {
        self.0.0.replica.read().is_alone()
    }

    /// How many other nodes the cluster has.
    pub fn other_nodes(&self) -> usize {
        self.0.0.replica.read().nodes().saturating_sub(1)
    }

    /// How many keys have ended by their deadlines since the start, as this node saw it.
    pub fn expired_keys(&self) -> u64 {
        self.0.0.replica.read().counts().keys_expired
    }

    /// How many other members are there; of a [reader](crate::Cluster::read), how many readers it feeds.
    pub fn followers(&self) -> usize {
        let store = &self.0.0;
        if store.replica.read().is_reader() {
            let readers = store.readers.lock();
            return readers
                .iter()
                .filter(|reader| reader.source == store.node)
                .count();
        }
        let members = store.members.lock();
        let is_there = |other: &&Member| other.node != store.node && other.state.is_alive();
        members.iter().filter(is_there).count()
    }

    /// Whether a node feeds this one; `None` if this is no [reader](crate::Cluster::read).
    pub fn is_fed(&self) -> Option<bool> {
        let store = &self.0.0;
        let is_source = |other: &Member| other.node != store.node && other.state == MemberState::Up;
        let is_reader = store.replica.read().is_reader();
        is_reader.then(|| store.members.lock().iter().any(is_source))
    }

    /// How many other nodes are known to have everything that was written here.
    pub fn confirmed_now(&self) -> usize {
        let mut replica = self.0.0.replica.write();
        let Ok(confirm) = replica.begin_confirm(1) else {
            return 0;
        };
        let holders = replica.confirmed_by(confirm).len();
        replica.end_confirm(confirm);
        holders.saturating_sub(1)
    }

    /// How many keys end at a time.
    pub fn ending_keys(&self) -> usize {
        self.0.0.replica.read().ending_keys()
    }

    /// Shows a number of a server in the status and the metrics, for as long as the server keeps it.
    pub fn contribute(&self, what: Contribution, number: &Arc<impl Number>) {
        let number: Weak<dyn Number> = Arc::downgrade(number) as _;
        self.0.0.contributed.lock().insert(what, number);
    }

    /// Shows in the metrics when the certificate for clients of Redis ends.
    #[deprecated(note = "now `contribute(Contribution::RedisCertificateEnds, …)`")]
    pub fn show_certificate_end(&self, ends: &Arc<AtomicU64>) {
        self.contribute(Contribution::RedisCertificateEnds, ends);
    }

    /// Shows in the status how many clients of Redis are connected.
    #[deprecated(note = "now `contribute(Contribution::RedisClients, …)`")]
    pub fn show_clients(&self, clients: &Arc<AtomicUsize>) {
        self.contribute(Contribution::RedisClients, clients);
    }

    /// Whether the store is stopped.
    pub fn is_stopped(&self) -> bool {
        self.0.0.is_stopped()
    }

    /// The events that this node has.
    pub fn context(&self) -> Context {
        self.0.0.replica.read().context().clone()
    }

    /// The keys with a prefix that have events which `told` lacks. `None` if removals were forgotten that it lacks, or if
    /// something was removed that has no key.
    pub fn changed_since(&self, told: &Context, prefix: &Name) -> Option<BTreeSet<Name>> {
        let state = self.0.0.replica.read().state();
        if state.is_behind_floor(told) {
            return None;
        }
        let (mut changed, mut all, mut looks) = (BTreeSet::new(), false, usize::MAX);
        let from = Bound::Included(std::slice::from_ref(prefix));
        state.each_lacking(
            told,
            ..,
            from,
            &mut looks,
            &mut |path, _| match path.first() {
                Some(key) if key.starts_with(prefix) => _ = changed.insert(key.clone()),
                Some(_) => {}
                None => all = true,
            },
        );
        (!all).then_some(changed)
    }

    /// Keys with a prefix whose end is not cleared yet, as while a member is down. Those that ended show nothing, and
    /// [`changed_since`](Self::changed_since) does not know of that.
    pub fn ended_keys(&self, prefix: &Name) -> Vec<Name> {
        let replica = self.0.0.replica.read();
        let ended = replica.ended_keys().filter(|key| key.starts_with(prefix));
        ended.cloned().collect()
    }

    /// The disk's part of [`Store::status`] alone, for who asks for it often. `None` if the node has no folder.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn disk(&self) -> Result<Option<DiskStatus>, StoreError> {
        self.0.check()?;
        let store = &self.0.0;
        Ok(DiskStatus::of(store, &store.replica.read()))
    }

    /// Waits until the store is stopped.
    pub fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let store = self.0.clone();
        async move {
            // It is told of that too.
            let mut ready = store.0.ready.subscribe();
            while !store.0.is_stopped() && ready.changed().await.is_ok() {}
        }
    }
}

/// The keys that changed, until they are taken.
#[derive(Debug)]
pub struct KeyChanges {
    store: Store,
    mark: Arc<Mark>,
    /// None if keys are added one by one.
    prefix: Option<Name>,
}

impl KeyChanges {
    /// Waits until something has changed that was not [taken](Self::take). Returns false if the store is stopped.
    pub async fn wait(&self) -> bool {
        poll_fn(|cx| match self.mark.poll_news(cx) {
            // `take` clears the news of a stop as well.
            Poll::Pending if !self.store.0.is_stopped() => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
        !self.store.0.is_stopped()
    }

    /// Takes the changes, each key with how often it changed.
    pub fn take(&self) -> Changed {
        self.mark.take()
    }

    /// Tells of a key too, from now on. Each is to be added once.
    pub fn add(&self, key: &[u8]) {
        let mark = Arc::clone(&self.mark);
        self.store.0.subscribers.mark_key(Name::new(key), mark);
    }

    /// Tells of a key that was [added](Self::add) no more.
    pub fn remove(&self, key: &[u8]) {
        self.store.0.subscribers.remove_from_key(key, &self.mark);
    }
}

impl Drop for KeyChanges {
    fn drop(&mut self) {
        if let Some(prefix) = &self.prefix {
            let subscribers = &self.store.0.subscribers;
            subscribers.remove_from_prefix(prefix, &self.mark);
        }
    }
}
