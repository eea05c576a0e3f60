//! Runs `restore-keys`, which may change every key of a full store.

use dd_store::by_bytes::key_of_text;
use dd_store::{RestoreKeysError, RestoreSource, Store};
use serde::ser::{Serialize, SerializeMap, Serializer};
use tokio::runtime::Handle;

use super::databases;

/// A list of keys, packed into one buffer to save memory. For a full store, a `Vec<String>` would
/// take a third of the memory limit, and converting it to a JSON value would take another third.
#[derive(Debug, Default)]
struct KeyList {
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

/// The reply to `restore-keys`. It is serialized as a list of the changed keys. If keys that belong
/// to budgets (shared quotas) were skipped, it is an object that also has their count.
#[derive(Debug)]
pub(super) struct RestoredKeys {
    keys: KeyList,
    skipped_budget_keys: u64,
}

impl Serialize for RestoredKeys {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.skipped_budget_keys == 0 {
            return self.keys.serialize(serializer);
        }
        let mut map = serializer.serialize_map(Some(2))?;
        map.serialize_entry("keys", &self.keys)?;
        map.serialize_entry("skipped_budget_keys", &self.skipped_budget_keys)?;
        map.end()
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
) -> Result<Option<RestoredKeys>, RestoreKeysError> {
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
    Ok(Some(RestoredKeys {
        keys,
        skipped_budget_keys,
    }))
}
