//! Version numbers that let other threads detect a change to a key without the replica lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use xxhash_rust::xxh3::xxh3_64;

/// Number of version counters, which take 32 KiB in total. Keys are hashed to counters, so a write
/// to one key also changes the version of the other keys that share its counter.
const VERSIONS: usize = 4096;

/// The last element counts all changes, and a version is that count at the key's latest change.
type Table = Arc<[AtomicU64; VERSIONS + 1]>;

/// The versions of a replica's keys. Clones share them, and they stay valid across a reset.
///
/// A key's version changes during every step that changes its values or its deadline on the local
/// clock. It may also change at other times. Nothing is stored or counted until the first version
/// is asked for.
#[derive(Clone, Debug, Default)]
pub struct KeyVersions(Arc<OnceLock<Table>>);

/// The version of one key. See [`KeyVersions`].
#[derive(Clone)]
pub struct KeyVersion {
    table: Table,
    index: usize,
}

impl KeyVersions {
    /// Returns the version of `key`.
    pub fn of(&self, key: &[u8]) -> KeyVersion {
        KeyVersion {
            table: Arc::clone(self.table()),
            index: index_of(key),
        }
    }

    /// Returns the current version of `key`. Called after a read, it covers what that has shown.
    #[doc(hidden)]
    pub fn load(&self, key: &[u8]) -> u64 {
        self.table()[index_of(key)].load(Ordering::Acquire)
    }

    /// Returns the highest version so far. Every later change gets a higher one.
    #[doc(hidden)]
    pub fn latest(&self) -> u64 {
        self.table()[VERSIONS].load(Ordering::Acquire)
    }

    fn table(&self) -> &Table {
        let create = || Arc::new([const { AtomicU64::new(0) }; VERSIONS + 1]);
        self.0.get_or_init(create)
    }

    /// Changes the version of `key`.
    #[inline]
    pub fn bump(&self, key: &[u8]) {
        if let Some(table) = self.0.get() {
            table[index_of(key)].fetch_max(count_change(table), Ordering::Release);
        }
    }

    /// Changes the version of every key.
    #[doc(hidden)]
    pub fn bump_all(&self) {
        if let Some(table) = self.0.get() {
            let latest = count_change(table);
            for version in &table[..VERSIONS] {
                version.fetch_max(latest, Ordering::Release);
            }
        }
    }
}

impl KeyVersion {
    /// Returns the key's current version. Call this before reading the key. The value that was read
    /// is up to date for as long as later calls return the same number.
    #[inline]
    pub fn load(&self) -> u64 {
        self.table[self.index].load(Ordering::Acquire)
    }
}

impl std::fmt::Debug for KeyVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KeyVersion({})", self.load())
    }
}

#[inline]
fn count_change(table: &Table) -> u64 {
    table[VERSIONS].fetch_add(1, Ordering::AcqRel) + 1
}

fn index_of(key: &[u8]) -> usize {
    xxh3_64(key) as usize % VERSIONS
}
