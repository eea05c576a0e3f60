//! Runs `restore-keys`, which may change every key of a full store.

use dd_store::by_bytes::key_of_text;
use dd_store::{RestoreKeysError, RestoreSource, Store};
use serde::ser::{Serialize, Serializer};
use tokio::runtime::Handle;

use super::databases;
use super::replies::Restored;

/// A list of keys, packed into one buffer to save memory. For a full store, a `Vec<String>` would
/// take a third of the memory limit, and converting it to a JSON value would take another third.
#[derive(Debug, Default)]
pub(super) struct KeyList {
    text: String,
    lengths: Vec<u32>,
}

impl KeyList {
    fn extend(&mut self, keys: Vec<String>) {
        for key in keys {
            self.text.push_str(&key);
            self.lengths.push(key.len() as u32);
        }
    }
}

impl Serialize for KeyList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut rest = self.text.as_str();
        serializer.collect_seq(self.lengths.iter().map(|length| {
            let key;
            (key, rest) = rest.split_at(*length as usize);
            key
        }))
    }
}

/// Restores the keys that start with `prefix`, or only that key if `is_exact`. Returns `None` if
/// `source` has no such key. Blocks, so it must run on one of the runtime's blocking threads.
pub(super) fn restore_keys(
    store: &Store,
    source: RestoreSource,
    prefix: String,
    is_exact: bool,
    dry_run: bool,
) -> Result<Option<Restored<KeyList>>, RestoreKeysError> {
    let skipped_before = store.skipped_budget_keys();
    let mut keys = KeyList::default();
    let on_batch = |changed| {
        keys.extend(changed);
        if !dry_run {
            // Wait for replication between batches, because writes take extra memory until the
            // peers acknowledge them.
            Handle::current().block_on(store.by_bytes().pace_writes());
        }
    };
    let prefix = key_of_text(&prefix);
    if !databases::restore_keys(store, source, &prefix, is_exact, dry_run, on_batch)? {
        return Ok(None);
    }
    let skipped_budget_keys = store.skipped_budget_keys() - skipped_before;
    Ok(Some(Restored::new(keys, skipped_budget_keys)))
}
