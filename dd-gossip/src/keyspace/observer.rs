//! Observes every change to a key space, to maintain its fingerprint and the list of changed keys.

use std::collections::BTreeMap;

use crdt_core::codec::Writer;
use crdt_core::kernel::{ChangeObserver, EntryRef, ValueRef};
use crdt_core::{Context, Dot, Name, ReplicaId};

use crate::keyspace::expiry_record::deadline_in;
use crate::keyspace::fingerprint::{Hashes, write_path};
use crate::keyspace::key_names::DEADLINE;

/// Capacity, in keys, that the key buffer retains.
const RETAINED_CAPACITY: usize = 64;

/// Maximum number of overwritten or removed writes to track between two disk commits. Further ones
/// are not recorded.
const MAX_REPLACED: usize = 65_536;

/// Maps each changed key to the deadlines that were overwritten or removed. The deadline index
/// needs the old deadlines to find the key's outdated entry.
pub(crate) type ReplacedDeadlines = BTreeMap<Name, Vec<u64>>;

/// Facts about a key that were observed while it was changed, recorded to avoid looking the key up
/// again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyChange {
    /// Whether the key may have gained a value next to one of another shape (type).
    pub(crate) may_conflict: bool,
    /// Whether the key may have an expiry record.
    pub(crate) may_have_expiry: bool,
    /// Whether the key is in [`KeyObserver::expiry_changes`].
    pub(crate) is_expiry_changed: bool,
}

impl KeyChange {
    fn merge(&mut self, other: Self) {
        self.may_conflict |= other.may_conflict;
        self.may_have_expiry |= other.may_have_expiry;
        self.is_expiry_changed |= other.is_expiry_changed;
    }
}

/// The change observer of a dot store.
#[derive(Clone, Debug)]
pub(crate) struct KeyObserver {
    pub(crate) hashes: Hashes,
    /// Scratch buffer for hash input.
    scratch: Writer,
    /// The keys of the changes that have not been taken yet. Changes to one key are usually
    /// consecutive.
    pub(crate) keys: Vec<(Name, KeyChange)>,
    /// The changed keys whose expiry record changed.
    pub(crate) expiry_changes: ReplacedDeadlines,
    /// The size of the payloads that were added since this was last reset, in bytes.
    pub(crate) payload_bytes: u64,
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
            expiry_changes: BTreeMap::new(),
            payload_bytes: 0,
            replaced: None,
        }
    }

    /// Starts tracking writes that are removed, or overwritten by another replica.
    pub(crate) fn track_replaced(&mut self) {
        self.replaced.get_or_insert_default();
    }

    pub(crate) fn tracks_replaced(&self) -> bool {
        self.replaced.is_some()
    }

    /// Returns the key and writer of each overwritten or removed write that is not in `events`.
    pub(crate) fn replaced_beyond(&self, events: &Context) -> Vec<(Name, ReplicaId)> {
        let all = self.replaced.iter().flatten();
        let beyond = all.filter(|((_, by), seq)| !events.contains(Dot::new(*by, **seq)));
        beyond.map(|(write, _)| write.clone()).collect()
    }

    /// Stops tracking the overwritten or removed writes that are in `events`.
    pub(crate) fn prune_replaced(&mut self, events: &Context) {
        if let Some(replaced) = &mut self.replaced {
            replaced.retain(|(_, by), seq| !events.contains(Dot::new(*by, *seq)));
        }
    }

    /// Deduplicates `keys` and releases excess capacity.
    pub(crate) fn dedup_keys(&mut self) {
        if self.keys.len() > 1 {
            self.keys.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
            self.keys.dedup_by(|(key, change), (before, merged)| {
                let is_same = key == before;
                if is_same {
                    merged.merge(*change);
                }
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
        self.record(path, removed, new, false)
    }

    fn follow_only_shape(
        &mut self,
        path: &[Name],
        removed: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
    ) -> u128 {
        self.record(path, removed, new, true)
    }
}

impl KeyObserver {
    /// Records that `new` replaced `removed` at `path`, and returns the change of the fingerprint.
    #[inline(always)]
    fn record(
        &mut self,
        path: &[Name],
        removed: Option<EntryRef<'_>>,
        new: Option<EntryRef<'_>>,
        is_only_shape: bool,
    ) -> u128 {
        write_path(path, &mut self.scratch);
        let mut contribution = |entry| self.hashes.entry_after_path(entry, &mut self.scratch);
        let sum = new.map_or(0, &mut contribution);
        let sum = sum.wrapping_sub(removed.map_or(0, contribution));
        if let Some(ValueRef::Bytes(payload)) = new.map(|entry| entry.value) {
            self.payload_bytes += payload.len() as u64;
        }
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
            let is_expiry = path.get(1).is_some_and(|shape| **shape == *DEADLINE);
            let change = KeyChange {
                may_conflict: removed.is_none() && !is_only_shape && !is_expiry,
                may_have_expiry: !is_only_shape,
                is_expiry_changed: is_expiry,
            };
            match self.keys.last_mut() {
                Some((last, merged)) if last == key => merged.merge(change),
                _ => self.keys.push((key.clone(), change)),
            }
            if is_expiry {
                let replaced = self.expiry_changes.entry(key.clone()).or_default();
                replaced.extend(removed.and_then(deadline_in));
            }
        }
        sum
    }
}
