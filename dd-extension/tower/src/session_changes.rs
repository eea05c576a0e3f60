//! Finds out which entries of a session a request has changed, so that a save writes only those.
//!
//! `tower-sessions` hands a store nothing but the record, so a loaded record carries its original
//! data and a nonce in a reserved entry. A request can save twice, and undo a change in between,
//! which a comparison with the original misses. The stored session therefore has the same entry,
//! with the nonce of the latest request that changed it, and the names that this request wrote.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crdt_core::holds;
use serde_json::{Map, Value, json};

/// The name of the reserved entry.
const RESERVED: &str = "dd.request";

/// The entries of a stored session.
pub(crate) type Stored = BTreeMap<String, Value>;
/// The entries of a request's record.
type Entries = HashMap<String, Value>;

/// Returns the entries for a request that has loaded `stored`. `nonce` identifies that request.
pub(crate) fn begin(mut stored: Stored, nonce: u64) -> Entries {
    stored.remove(RESERVED);
    let loaded = Value::Object(Map::from_iter(stored.clone()));
    let mut entries = Entries::from_iter(stored);
    let mut request = json!({ "nonce": nonce });
    request["loaded"] = loaded;
    entries.insert(RESERVED.to_owned(), request);
    entries
}

/// Removes the reserved entry, for a record that becomes a new session.
pub(crate) fn strip(entries: &mut Entries) {
    entries.remove(RESERVED);
}

/// Returns `stored` with the changes that a request has made to `entries`, or `None` if it has them
/// already. A record that was cleared, or never loaded, replaces all entries.
pub(crate) fn apply(entries: &Entries, mut stored: Stored) -> Option<Stored> {
    let latest = stored.remove(RESERVED).unwrap_or_default();
    let request = entries.get(RESERVED).unwrap_or(&Value::Null);
    let loaded = request["loaded"].as_object();
    let Some(loaded) = loaded.filter(|_| holds!("session-save-writes-only-its-changes")) else {
        let mut all = Stored::from_iter(entries.clone());
        all.remove(RESERVED);
        return (all != stored).then_some(all);
    };
    let mut names: BTreeSet<&str> = (entries.keys().chain(loaded.keys()))
        .filter(|name| entries.get(*name) != loaded.get(*name))
        .map(String::as_str)
        .collect();
    if latest["nonce"] == request["nonce"] && holds!("session-save-undoes-its-own-change") {
        let written = latest["written"].as_array().into_iter().flatten();
        names.extend(written.filter_map(Value::as_str));
    }
    names.remove(RESERVED);
    if names.iter().all(|it| entries.get(*it) == stored.get(*it)) {
        return None;
    }
    for name in &names {
        match entries.get(*name) {
            Some(value) => stored.insert((*name).to_owned(), value.clone()),
            None => stored.remove(*name),
        };
    }
    let latest = json!({ "nonce": request["nonce"], "written": names });
    stored.insert(RESERVED.to_owned(), latest);
    Some(stored)
}
