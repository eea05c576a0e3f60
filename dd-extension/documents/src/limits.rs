//! Limits the size of requests, and the growth that they and updates cause.
//!
//! There are three checks, each before the work that it protects:
//!
//! 1. The length of a request, before it is read.
//! 2. Its names and new entries, which are counted in its encoding.
//! 3. The size of the resulting draft, before that is encoded.
//!
//! None applies to records that are already in the store.

use crdt_core::kernel::{Allowance, Expansion, UntypedValue};

use crate::error::DocumentError;

/// The [size limit](crate::Documents::with_max_size) in bytes, unless the service sets another.
/// Refusing a request to such a document can take a few hundred MB of memory.
pub const DEFAULT_MAX_SIZE: usize = 16 << 20;
/// How many times the size of the largest document a request may have. The changes of a long
/// absence are encoded less compactly than a whole value, and a saved file has records too.
const REQUEST_FACTOR: usize = 2;
/// Length in bytes of a request that no size limit forbids. A device also sends the tombstones that
/// the nodes have collected.
const MIN_MAX_REQUEST: usize = 1 << 20;
/// Size in bytes by which the names in a request may exceed the request and the stored value.
/// Only long names that repeat under many keys come near it.
const MAX_EXTRA_NAMES: usize = 64 << 20;
/// Size in bytes by which removing one entry may enlarge a document that is far above its limit.
/// That is enough for a tombstone and a new replica ID.
const MAX_GROWTH_PER_REMOVAL: usize = 1024;

/// The result of [`Documents::size`](crate::Documents::size), in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DocumentSize {
    /// The size that counts towards the [limit](crate::Documents::with_max_size).
    pub total: usize,
    /// The part of `total` that neither removing data nor compacting can free: the replica IDs, and
    /// the keys of removed counters. Removing a counter adds to it.
    pub permanent: usize,
}

impl DocumentSize {
    pub(crate) fn of(mut value: UntypedValue) -> Self {
        // A node does the same before it refuses an edit.
        value.collect_all();
        let total = value.size();
        let permanent = value.size_without_entries().min(total);
        Self { total, permanent }
    }
}

/// The limits of one handle, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The store's limit for a record, and so for a saved value.
    pub(crate) max_record: usize,
    /// The service's limit for the [size](UntypedValue::size) of a value.
    pub(crate) max_size: usize,
}

impl Limits {
    /// Returns the maximum length of a request to a document of `size` bytes.
    pub(crate) fn max_request(self, size: usize) -> usize {
        let of = |size: usize| size.saturating_mul(REQUEST_FACTOR);
        of(self.max_size.max(size))
            .max(MIN_MAX_REQUEST)
            .min(of(self.max_record))
    }

    /// Checks the length `len` of a request to the document `stored`, and returns its allowance.
    /// That leaves room for all of the document, which a device may send back.
    pub(crate) fn allowance(
        self,
        stored: &UntypedValue,
        len: usize,
    ) -> Result<Allowance, DocumentError> {
        let size = stored.clone().size();
        let max = self.max_request(size);
        if len > max {
            return Err(DocumentError::RequestTooLarge { len, max });
        }
        let max = Expansion {
            names: len + stored.heap_bytes() + MAX_EXTRA_NAMES,
            // Only a file with records can reach this, because `new_size` does not apply to it.
            new_paths: size.saturating_add(self.max_size.saturating_mul(2)),
            // With more, `check_draft` would fail even if the request removed all else.
            new_size: size.max(self.max_size.saturating_mul(2)),
        };
        Ok(Allowance::new(max, stored.context()))
    }

    /// Fails if the events of a request were refused for exceeding `allowance`.
    pub(crate) fn check_allowance(self, allowance: &Allowance) -> Result<(), DocumentError> {
        check_names(allowance)?;
        match allowance.is_exceeded() {
            true => Err(self.too_large(allowance.used.new_size)),
            false => Ok(()),
        }
    }

    /// Fails if `draft` is above the size limit, unless it only differs from `stored` by a removal.
    /// Collects its tombstones if they are what exceeds the limit.
    pub(crate) fn check_draft(
        self,
        stored: &UntypedValue,
        draft: &mut UntypedValue,
    ) -> Result<(), DocumentError> {
        if draft.size() <= self.max_size || !stored.differs_from(draft) {
            return Ok(());
        }
        // Replicas keep different tombstones, so those should not decide whether a value fits.
        if draft.live_size() <= self.max_size {
            draft.collect_all();
        }
        let size = draft.size();
        let is_allowed = if size / 2 < self.max_size {
            size <= self.max_size || is_removal(stored, draft, true)
        } else {
            // From here on, only tombstones and IDs may grow. A device could otherwise take turns
            // at removing bytes and entries, and add more of the other each time.
            let mut stored = stored.clone();
            let removed = stored.entries().saturating_sub(draft.entries());
            let may_grow = size.saturating_sub(stored.size()) / MAX_GROWTH_PER_REMOVAL < removed;
            draft.entries_size() <= stored.entries_size() && is_removal(&stored, draft, may_grow)
        };
        is_allowed.then_some(()).ok_or(self.too_large(size))
    }

    fn too_large(self, len: usize) -> DocumentError {
        let max = self.max_size;
        DocumentError::TooLarge { len, max }
    }
}

/// Fails if the names in a request have exceeded `allowance`.
pub(crate) fn check_names(allowance: &Allowance) -> Result<(), DocumentError> {
    let (len, max) = (allowance.used.names, allowance.max.names);
    match len <= max {
        true => Ok(()),
        false => Err(DocumentError::TooLarge { len, max }),
    }
}

/// Returns `true` if `draft` is smaller than `stored`. If it `may_grow`, fewer entries are enough,
/// because a tombstone can be larger than its entry until it is collected.
pub(crate) fn is_removal(stored: &UntypedValue, draft: &UntypedValue, may_grow: bool) -> bool {
    draft.heap_bytes() < stored.heap_bytes() || may_grow && draft.entries() < stored.entries()
}
