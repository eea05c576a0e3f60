//! Observes every change to a key space, to maintain its fingerprint and the list of changed keys.

use std::collections::{BTreeMap, BTreeSet};

use crdt_core::codec::Writer;
use crdt_core::kernel::{ChangeObserver, EntryRef};
use crdt_core::{Context, Dot, Name, ReplicaId};

use crate::keyspace::fingerprint::{Hashes, write_path};
use crate::keyspace::key_names::DEADLINE;

/// Capacity, in keys, that the key buffer retains.
const RETAINED_CAPACITY: usize = 64;

/// Maximum number of replaced writes to track between two disk commits. Further ones are not
/// recorded.
const MAX_REPLACED: usize = 65_536;

/// The change observer of a dot store.
#[derive(Clone, Debug)]
pub(crate) struct KeyObserver {
    pub(crate) hashes: Hashes,
    /// Scratch buffer for hash input.
    scratch: Writer,
    /// The keys of the changes that have not been taken yet. Changes to one key are usually
    /// consecutive. The flag is set if an entry was added without replacing another, in which case
    /// the key may have gained a value of another shape (type).
    pub(crate) keys: Vec<(Name, bool)>,
    /// The changed keys whose expiry record changed.
    pub(crate) expiry_changes: BTreeSet<Name>,
    /// Writes that were removed, or overwritten by another replica. Maps the key and the writer to
    /// the writer's last affected sequence number. `None` if tracking is disabled.
    replaced: Option<BTreeMap<(Name, ReplicaId), u64>>,
}

impl KeyObserver {
    pub(crate) fn new(hashes: Hashes) -> Self {
        Self {
            hashes,
            scratch: Writer::new(),
            keys: Vec::new(),
            expiry_changes: BTreeSet::new(),
            replaced: None,
        }
    }

    /// Enables tracking of replaced writes.
    pub(crate) fn track_replaced(&mut self) {
        self.replaced.get_or_insert_default();
    }

    pub(crate) fn tracks_replaced(&self) -> bool {
        self.replaced.is_some()
    }

    /// Returns the replaced writes that `events` does not contain.
    pub(crate) fn replaced_beyond(&self, events: &Context) -> Vec<(Name, ReplicaId)> {
        let all = self.replaced.iter().flatten();
        let beyond = all.filter(|((_, by), seq)| !events.contains(Dot::new(*by, **seq)));
        beyond.map(|(write, _)| write.clone()).collect()
    }

    /// Stops tracking the replaced writes that `events` contains.
    pub(crate) fn prune_replaced(&mut self, events: &Context) {
        if let Some(replaced) = &mut self.replaced {
            replaced.retain(|(_, by), seq| !events.contains(Dot::new(*by, *seq)));
        }
    }

    /// Deduplicates `keys` and releases excess capacity.
    pub(crate) fn dedup_keys(&mut self) {
        if self.keys.len() > 1 {
            self.keys.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
            self.keys.dedup_by(|(key, is_new), (before, was_new)| {
                let is_same = key == before;
                *was_new |= is_same && *is_new;
                is_same
            });
            self.keys.shrink_to(RETAINED_CAPACITY);
        }
    }

    /// Discards the changes of a transaction that was rolled back. `events` is the context after
    /// the rollback.
    pub(crate) fn roll_back(&mut self, events: &Context) {
        self.keys.clear();
        self.expiry_changes.clear();
        if let Some(replaced) = &mut self.replaced {
            replaced.retain(|(_, by), seq| events.contains(Dot::new(*by, *seq)));
        }
    }
}

/// An observer that only computes the fingerprint. Unlike [`KeyObserver`], it needs no memory per
/// key.
pub(crate) struct FingerprintObserver {
    hashes: Hashes,
    scratch: Writer,
}

impl FingerprintObserver {
    pub(crate) fn new(hashes: Hashes) -> Self {
        let scratch = Writer::new();
        Self { hashes, scratch }
    }
}

impl ChangeObserver for FingerprintObserver {
    fn follow(
        &mut self,
        path: &[Name],
        removed: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        let mut contribution = |entry| self.hashes.entry(path, entry, &mut self.scratch);
        let sum = new.map_or(0, &mut contribution);
        sum.wrapping_sub(removed.map_or(0, contribution))
    }
}

impl ChangeObserver for KeyObserver {
    fn follow(
        &mut self,
        path: &[Name],
        removed: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        write_path(path, &mut self.scratch);
        let mut contribution = |entry| self.hashes.entry_after_path(entry, &mut self.scratch);
        let sum = new.map_or(0, &mut contribution);
        let sum = sum.wrapping_sub(removed.map_or(0, contribution));
        if let (Some(key), Some(removed), Some(replaced)) =
            (path.first(), removed, &mut self.replaced)
            && new.is_none_or(|new| new.dot.replica != removed.dot.replica)
        {
            let write = (key.clone(), removed.dot.replica);
            if replaced.len() < MAX_REPLACED || replaced.contains_key(&write) {
                let last = replaced.entry(write).or_default();
                *last = removed.dot.seq.max(*last);
            }
        }
        if let Some(key) = path.first() {
            let is_new = removed.is_none() && new.is_some();
            match self.keys.last_mut() {
                Some((last, was_new)) if last == key => *was_new |= is_new,
                _ => self.keys.push((key.clone(), is_new)),
            }
            if path
                .get(1)
                .is_some_and(|shape| shape.as_bytes() == DEADLINE)
            {
                self.expiry_changes.insert(key.clone());
            }
        }
        sum
    }
}
