//! Reads and writes the key of one document.

use crdt_core::{Crdt, Shape, holds};
use dd_store::by_bytes::{WriteOptions, Writing};
use dd_store::{Key, Snapshot, Store, StoreError, TryUpdateError};

use crate::error::DocumentError;
use crate::record::{RecordBytes, RecordName, Records, encode_marker};

/// A new record, and for a compaction, the records that it replaces.
pub(crate) struct Write {
    pub(crate) name: RecordName,
    pub(crate) bytes: RecordBytes,
    pub(crate) replaces: Vec<RecordName>,
}

/// The key of a document of the type `shape`.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) store: &'a Store,
    pub(crate) key: &'a Key<Records>,
    pub(crate) shape: &'a Shape,
}

impl Stored<'_> {
    /// Returns the records, unless the document has been deleted.
    pub(crate) fn read(self) -> Result<Snapshot<Records>, DocumentError> {
        // A node that has resumed from its disk would ask devices for edits that its peers have.
        // Check that first, because it could become ready just after the read.
        let was_ready = self.store.is_ready();
        let records = match self.store.get(self.key) {
            Ok(_) | Err(StoreError::OtherType { .. }) if !was_ready => Err(DocumentError::NotReady),
            Err(StoreError::OtherType { stored }) => Err(DocumentError::OtherType {
                stored: stored.to_string(),
                requested: self.shape.to_string(),
            }),
            records => Ok(records?),
        }?;
        match records.view().contains_key(&RecordName::MARKER) {
            true => Err(DocumentError::Deleted),
            false => Ok(records),
        }
    }

    pub(crate) fn write(self, write: &Write) -> Result<(), DocumentError> {
        let is_compaction = !write.replaces.is_empty();
        let options = WriteOptions {
            // A node that catches up could otherwise get the removals before the whole value. If we
            // crashed then, the document would be lost.
            together: is_compaction && holds!("document-compacts-atomically"),
            long: is_compaction,
        };
        let run = |w: Writing<'_, '_>| {
            let mut records = w.transaction.edit::<Records>(self.key.as_str().as_bytes());
            if records.view().contains_key(&RecordName::MARKER) {
                return Err(TryUpdateError::Closure(DocumentError::Deleted));
            }
            records.insert(&write.name, &write.bytes);
            for name in &write.replaces {
                records.remove(name);
            }
            Ok(())
        };
        let store = self.store.by_bytes();
        store.check_memory()?;
        store
            .write(options, run, |_| {})
            .map_err(|error| match error {
                TryUpdateError::Closure(error) => error,
                TryUpdateError::Store(error) => error.into(),
            })
    }

    /// Replaces all records with the marker, even in a full store.
    ///
    /// Each removal comes with a marker that it has not seen, so one survives concurrent calls.
    pub(crate) fn mark_deleted(self) -> Result<(), StoreError> {
        let key = self.key.as_str().as_bytes();
        let options = WriteOptions {
            together: true,
            long: true,
        };
        let run = |w: Writing<'_, '_>| {
            let mut records = w.transaction.edit::<Records>(key);
            records.clear();
            records.insert(&RecordName::MARKER, &encode_marker());
            Ok(())
        };
        self.store.by_bytes().write(options, run, |_| {})
    }

    /// Returns what the records need, without reporting a key that has another type.
    pub(crate) fn upkeep(self) -> Result<Upkeep, StoreError> {
        let shape = Shape::of::<Records>();
        let tree = self.store.tree(self.key.as_str(), &shape)?;
        let records = Records::view(tree.as_ref().map(|tree| tree.as_ref()));
        // The marker sorts first, and the whole values next.
        let mut names = records.keys();
        Ok(match (names.next(), names.next().map(|name| name.kind)) {
            (Some(RecordName::MARKER), late) => Upkeep::Deleted {
                has_late_records: late.is_some(),
            },
            (_, Some(RecordName::WHOLE)) => Upkeep::SeveralWholes,
            _ => Upkeep::None,
        })
    }
}

/// Background work that a document needs, because no call may ever open it again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Upkeep {
    None,
    Deleted {
        has_late_records: bool,
    },
    /// Concurrent compactions have each left a whole value.
    SeveralWholes,
}
