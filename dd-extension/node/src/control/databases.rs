//! Lets the admin commands address the keys of Redis databases, and long keys, by their names.

use std::cell::Cell;

use dd_redis::names::{key_of, key_prefixes, keys_in, name_of_key};
use dd_store::by_bytes::{Database, KeyForm, key_of_text, key_text, wall};
use dd_store::{MAX_KEY, RestoreKeysError, RestoreSource, Store};
use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// A page of a key listing ends once its store keys and Redis key names total this many bytes.
const PAGE_BYTES: usize = 64 * 1024;

/// Returns the database with the number `index`.
pub(crate) fn database(index: u8) -> Result<Database, Failure> {
    let last = Database::COUNT - 1;
    Database::new(index).ok_or_else(|| format!("invalid database {index}: use 0 to {last}").into())
}

/// Translates the Redis key `name` in `database` to its store key. Both are in escaped text form.
///
/// If `database` is `None`, `name` is returned unchanged. The exception is a name that is too long
/// for a store key, which is treated as a Redis key in database 0.
pub(crate) fn store_key(database: Option<Database>, name: &str) -> String {
    let bytes = key_of_text(name);
    match database.or((bytes.len() > MAX_KEY).then_some(Database::ZERO)) {
        Some(database) => key_text(&key_of(database, &bytes)).into_owned(),
        None => name.to_owned(),
    }
}

/// Translates a `prefix` of Redis keys in `database` to the store key prefix that [`restore_keys`]
/// expects.
pub(crate) fn store_prefix(database: Option<Database>, prefix: &str) -> String {
    let Some(database) = database else {
        return prefix.to_owned();
    };
    let prefix = [&database.prefix(KeyForm::Short)[..], &key_of_text(prefix)].concat();
    key_text(&prefix).into_owned()
}

/// Restores the keys that start with `prefix`, or only that store key if `is_exact`, and passes the
/// changed keys to `on_batch`. Returns whether `source` has any such key.
///
/// If `prefix` starts with the prefix of a Redis database, the rest of it selects keys in that
/// database. Long Redis keys, which are stored under a shortened key, are matched by their full
/// name.
pub(super) fn restore_keys(
    store: &Store,
    source: impl Into<RestoreSource>,
    prefix: &[u8],
    is_exact: bool,
    dry_run: bool,
    on_batch: impl FnMut(Vec<String>),
) -> Result<bool, RestoreKeysError> {
    let (database, start) = match Database::split(prefix) {
        Some((database, KeyForm::Short, start)) => (database, start),
        _ => (Database::ZERO, prefix),
    };
    let mut prefixes = key_prefixes(database, start);
    prefixes.push(prefix.to_vec());
    let has_matched = Cell::new(false);
    store.restore_selected(
        source,
        &prefixes,
        dry_run,
        |values, key| {
            let has_name = |(own, name): (_, &[u8])| own == database && name.starts_with(start);
            let matches = match is_exact {
                true => key == prefix,
                false => key.starts_with(prefix) || name_of_key(values, key).is_some_and(has_name),
            };
            has_matched.set(has_matched.get() || matches);
            matches
        },
        on_batch,
    )?;
    Ok(has_matched.get())
}

/// One page of a key listing, with all keys in their text form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) names: Vec<String>,
    /// The store key after which the next page starts, or `None` on the last page.
    pub(crate) after: Option<String>,
}

impl Page {
    /// Lists one page of the Redis keys in `database` that start with `prefix`, resuming after the
    /// store key `after`.
    pub(super) fn of(store: &Store, database: Database, prefix: &str, after: Option<&str>) -> Self {
        let (prefix, after) = (key_of_text(prefix), after.map(key_of_text));
        let view = store.by_bytes().view();
        let values = view.values(wall());
        let (mut page, mut bytes) = (Self::default(), 0);
        for key in keys_in(values, database, &prefix, after.as_deref()) {
            let name = name_of_key(values, key).map(|(_, name)| name);
            if let Some(name) = name.filter(|name| name.starts_with(&prefix)) {
                page.names.push(key_text(name).into_owned());
                bytes += name.len();
            }
            bytes += key.len();
            if bytes >= PAGE_BYTES {
                page.after = Some(key_text(key).into_owned());
                break;
            }
        }
        page
    }
}
