//! The documents under one prefix, without their type: opens one for a call, and stores what the
//! call has changed.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crdt_core::kernel::UntypedValue;
use crdt_core::{Causal, Context, Crdt, Shape};
use dd_store::{Key, Keys, Snapshot, Store, StoreError};

use crate::LOG_TARGET;
use crate::cache::{Cache, Slot};
use crate::error::{DocumentError, Unmerged};
use crate::limits::Limits;
use crate::marks;
use crate::record::Records;
use crate::reports::Reports;
use crate::stored::{Stored, Upkeep, Write};
use crate::working_copy::Current;

/// Bytes of a payload that a register needs for its timestamp and the record's length.
const PAYLOAD_OVERHEAD: usize = 18;

thread_local! {
    /// Whether this thread has a document open.
    static IS_OPEN: Cell<bool> = const { Cell::new(false) };
}

pub(crate) struct UntypedDocuments {
    pub(crate) store: Store,
    pub(crate) keys: Keys<Records>,
    pub(crate) reports: Arc<Reports>,
    /// The type of the documents.
    shape: Shape,
    /// Maximum size of a record in bytes.
    pub(crate) max_record: usize,
    cache: Arc<Cache>,
    has_warned_of_cache: AtomicBool,
}

/// A document during one call.
pub(crate) struct Document<'a> {
    untyped: &'a UntypedDocuments,
    stored: Stored<'a>,
    current: Current<'a>,
    draft: UntypedValue,
}

impl UntypedDocuments {
    pub(crate) fn new(store: &Store, prefix: String, shape: Shape, cache_size: usize) -> Self {
        let (cache, reports) = (Arc::new(Cache::new(cache_size)), Arc::default());
        let raw = store.by_bytes();
        raw.register_cache(&cache);
        raw.add_reporter(&reports);
        Self {
            store: store.clone(),
            keys: Keys::of(prefix),
            reports,
            shape,
            max_record: raw.limits().payload.saturating_sub(PAYLOAD_OVERHEAD),
            cache,
            has_warned_of_cache: AtomicBool::new(false),
        }
    }

    fn stored<'a>(&'a self, key: &'a Key<Records>) -> Stored<'a> {
        Stored {
            store: &self.store,
            key,
            shape: &self.shape,
        }
    }

    /// Returns the records of the document at `key`.
    pub(crate) fn records(&self, key: &Key<Records>) -> Result<Snapshot<Records>, DocumentError> {
        self.stored(key).read()
    }

    /// Fails if the document at `key` can't be read, or inside a closure of the store or of an update.
    /// Waiting for another call could deadlock there.
    pub(crate) fn check_may_wait(&self, key: &Key<Records>) -> Result<(), DocumentError> {
        self.stored(key).read()?;
        match IS_OPEN.get() {
            true => Err(StoreError::InsideClosure.into()),
            false => Ok(()),
        }
    }

    /// Runs `call` on the document at `key`, after earlier calls on it have finished.
    pub(crate) fn open<R>(
        &self,
        key: &Key<Records>,
        call: impl FnOnce(&mut Document<'_>) -> Result<R, DocumentError>,
    ) -> Result<R, DocumentError> {
        self.check_may_wait(key)?;
        let (stored, open) = (self.stored(key), OpenSlot::new(self, key.as_str()));
        let mut copy = open.slot.write();
        let current = copy.catch_up(key.as_str(), &stored.read()?, &self.shape);
        let current = current.inspect_err(|error| {
            if let DocumentError::Unreadable(cause) = error {
                let finding = format!("an unreadable whole value ({cause})");
                self.reports.set(key.as_str(), Some(finding));
            }
        })?;
        let mut document = Document {
            untyped: self,
            stored,
            draft: current.merged.value.clone(),
            current,
        };
        // Records arrive in any order during a long sync.
        let mut unmerged = document.unmerged();
        if unmerged.waiting > 0 && self.store.by_bytes().syncing().0 {
            unmerged.waiting = 0;
        }
        let finding = (unmerged.total() > 0).then(|| unmerged.to_string());
        self.reports.set(key.as_str(), finding);
        call(&mut document)
    }

    pub(crate) fn delete(&self, key: &Key<Records>) -> Result<(), DocumentError> {
        let stored = self.stored(key);
        match stored.read() {
            Ok(records) => {
                // Markers for unused names would let a full store grow without limit.
                if !records.exists() {
                    self.store.by_bytes().check_memory()?;
                }
                stored.mark_deleted()?;
            }
            Err(DocumentError::Deleted) => {}
            Err(error) => return Err(error),
        }
        self.finish_delete(key)?;
        Ok(())
    }

    /// Drops everything but the marker, if the document at `key` is deleted. Returns what it needed.
    pub(crate) fn finish_delete(&self, key: &Key<Records>) -> Result<Upkeep, StoreError> {
        let stored = self.stored(key);
        let upkeep = stored.upkeep()?;
        if let Upkeep::Deleted { has_late_records } = upkeep {
            self.cache.remove(key.as_str());
            self.reports.set(key.as_str(), None);
            if has_late_records {
                stored.mark_deleted()?;
            }
        }
        Ok(upkeep)
    }

    /// Updates the report on the document at `key`, and compacts it if it has several whole values.
    pub(crate) fn tidy(&self, key: &Key<Records>) -> Result<(), DocumentError> {
        let is_reported = self.reports.contains(key.as_str());
        if !is_reported && self.stored(key).upkeep()? != Upkeep::SeveralWholes {
            return Ok(());
        }
        self.reports.set(key.as_str(), None);
        self.open(key, |document| {
            if document.current.merged.sizes.other_wholes == 0 {
                return Ok(());
            }
            document.write_whole()
        })
    }
}

impl Document<'_> {
    /// Runs `call` on a draft of the document. [`commit`](Self::commit) keeps its changes.
    pub(crate) fn edit<T: Crdt, R>(&mut self, call: impl FnOnce(&mut Causal<T>) -> R) -> R {
        let replica = self.current.author.replica;
        self.draft.edit(replica, self.current.state, call)
    }

    /// Writes the changes of the draft to the store, if they are within `limits`.
    pub(crate) fn commit(&mut self, limits: Limits) -> Result<(), DocumentError> {
        // The response to a document's first edit must already mark its device.
        marks::mark(&mut self.draft, self.stored.key.as_str());
        limits.check_draft(&self.current.merged.value, &mut self.draft)?;
        let (shape, max) = (&self.untyped.shape, self.untyped.max_record);
        let write = self.current.write_for(&mut self.draft, shape, max)?;
        write.map_or(Ok(()), |write| self.write(&write))
    }

    /// Fails if `sender` is the context of another document's copy.
    pub(crate) fn check_sender(&self, sender: &Context) -> Result<(), DocumentError> {
        let stored = self.current.merged.value.context();
        marks::check(sender, stored, self.key().as_str())
    }

    /// Lets the draft accept the copies of the document at `old_key`.
    pub(crate) fn adopt(&mut self, old_key: &str) {
        marks::adopt(&mut self.draft, self.stored.key.as_str(), old_key);
    }

    /// Removes the marks that an import has brought into the draft.
    pub(crate) fn remove_new_marks(&mut self) {
        marks::remove_marks(&mut self.draft, self.current.merged.value.context());
    }

    /// Replaces the records with the value, without the tombstones that it does not need.
    pub(crate) fn compact(&mut self) -> Result<(), DocumentError> {
        if !self.records().exists() {
            return Ok(());
        }
        self.draft.collect_all();
        self.write_whole()
    }

    fn write_whole(&mut self) -> Result<(), DocumentError> {
        let (shape, max) = (&self.untyped.shape, self.untyped.max_record);
        self.write(&self.current.compaction(&self.draft, shape, max)?)
    }

    /// Drops the changes of the draft, and returns whether it had any.
    pub(crate) fn discard(&mut self) -> bool {
        let stored = &self.current.merged.value;
        stored.differs_from(&mut std::mem::replace(&mut self.draft, stored.clone()))
    }

    /// Returns the records from which the stored value was computed.
    pub(crate) fn records(&self) -> &Snapshot<Records> {
        &self.current.merged.records
    }

    pub(crate) fn key(&self) -> &Key<Records> {
        self.stored.key
    }

    fn write(&mut self, write: &Write) -> Result<(), DocumentError> {
        self.stored.write(write)?;
        self.current.author.mark_stored(write);
        Ok(())
    }

    /// Returns the value, including the changes of the draft.
    pub(crate) fn value(&self) -> &UntypedValue {
        &self.draft
    }

    /// Encodes the value without its marks, and without removed keys and elements.
    pub(crate) fn save(&self) -> Vec<u8> {
        let mut value = self.draft.clone();
        marks::remove_marks(&mut value, &Context::new());
        value.export(&self.untyped.shape)
    }

    pub(crate) fn unmerged(&self) -> Unmerged {
        self.current.merged.unmerged(self.draft.context())
    }
}

/// A slot that this thread uses. Dropping this tells the cache its new size, also after a panic.
struct OpenSlot<'a> {
    untyped: &'a UntypedDocuments,
    key: &'a str,
    slot: Slot,
}

impl<'a> OpenSlot<'a> {
    fn new(untyped: &'a UntypedDocuments, key: &'a str) -> Self {
        IS_OPEN.set(true);
        let slot = untyped.cache.slot(key);
        Self { untyped, key, slot }
    }
}

impl Drop for OpenSlot<'_> {
    fn drop(&mut self) {
        IS_OPEN.set(false);
        let Self { untyped, key, slot } = self;
        // If another call has the slot by now, that one reports the size.
        let Some(bytes) = slot.try_write().map(|copy| copy.heap_bytes()) else {
            return;
        };
        if !untyped.cache.resize(key, slot, bytes)
            && !untyped.has_warned_of_cache.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                target: LOG_TARGET, key, bytes,
                "a document does not fit into the cache, so every call loads it; raise the cache size"
            );
        }
    }
}
