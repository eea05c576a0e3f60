//! The digest of a value's live entries.
//!
//! Replicas with equal contexts must have equal digests. If they don't, one of them is damaged, or
//! two replicas have written under one id. The hash is part of the format of sync messages.

use core::hash::Hasher;

use dd_crdt_encoding::Name;
use dd_crdt_kernel::{ChangeObserver, DotStore, EntryRef, ValueRef, entry_size};
use siphasher::sip::SipHasher13;

/// Keeps the high half of a store's sum equal to the sum of the hashes of its live entries, and the
/// low half to the sum of their [sizes](entry_size).
///
/// It does nothing until the digest is first read, so a value that never syncs does not pay for it.
#[derive(Clone, Default)]
pub(crate) struct Digest {
    is_current: bool,
}

impl Digest {
    /// Returns the digest of `store`, whose changes this must have observed.
    pub(crate) fn get(&mut self, store: &mut DotStore) -> u64 {
        (self.sum(store) >> 64) as u64
    }

    /// Returns the total [size](entry_size) of the live entries of `store`.
    pub(crate) fn live_size(&mut self, store: &mut DotStore) -> u64 {
        self.sum(store) as u64
    }

    fn sum(&mut self, store: &mut DotStore) -> u128 {
        if !self.is_current {
            self.is_current = true;
            store.recompute_sum(self);
        }
        store.sum()
    }

    /// Records that the store has changed without being observed.
    pub(crate) fn invalidate(&mut self) {
        self.is_current = false;
    }
}

impl ChangeObserver for Digest {
    fn follow(
        &mut self,
        path: &[Name],
        old: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        if !self.is_current {
            return 0;
        }
        let path_len = path.iter().map(|name| name.len()).sum();
        let amount = |entry: EntryRef<'_>| {
            u128::from(hash_entry(path, entry)) << 64 | entry_size(path_len, entry.value) as u128
        };
        new.map_or(0, amount).wrapping_sub(old.map_or(0, amount))
    }
}

fn hash_entry(path: &[Name], entry: EntryRef<'_>) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(&entry.dot.replica.to_bytes());
    hasher.write(&entry.dot.seq.to_le_bytes());
    let mut field = |kind: u64, bytes: &[u8]| {
        hasher.write(&(bytes.len() as u64 * 4 + kind).to_le_bytes());
        hasher.write(bytes);
    };
    for name in path {
        field(0, name);
    }
    match entry.value {
        ValueRef::Unit => {}
        ValueRef::Bytes(bytes) => field(1, bytes),
        ValueRef::Run(run) => field(2, &run.amount().to_le_bytes()),
    }
    hasher.finish()
}
