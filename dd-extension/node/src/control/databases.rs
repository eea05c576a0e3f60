//! Lets the admin commands address the keys of Redis databases, and long keys, by their names.

use dd_redis::names::{key_of, key_prefixes, keys_in, name_of_key};
use dd_store::by_bytes::{Database, KeyForm, key_of_text, key_text, wall};
use dd_store::{MAX_KEY, RestoreKeysError, RestoreSource, Store};
use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// Total length in bytes of the keys and names after which a page of a listing ends.
const PAGE_BYTES: usize = 64 * 1024;

/// Returns the database with the number `index`.
pub(crate) fn database(index: u8) -> Result<Database, Failure> {
    let last = Database::COUNT - 1;
    Database::new(index).ok_or_else(|| format!("invalid database {index}: use 0 to {last}").into())
}

/// Returns the store key of `name` in `database`, both in their text form. Without a database,
/// `name` is a store key already, unless it is too long to be one.
pub(crate) fn store_key(database: Option<Database>, name: &str) -> String {
    let bytes = key_of_text(name);
    match database.or((bytes.len() > MAX_KEY).then_some(Database::ZERO)) {
        Some(database) => key_text(&key_of(database, &bytes)).into_owned(),
        None => name.to_owned(),
    }
}

/// Returns the prefix with which [`restore_keys`] selects the names in `database` that start with
/// `prefix`.
pub(crate) fn store_prefix(database: Option<Database>, prefix: &str) -> String {
    let Some(database) = database else {
        return prefix.to_owned();
    };
    let prefix = [&database.prefix(KeyForm::Short)[..], &key_of_text(prefix)].concat();
    key_text(&prefix).into_owned()
}

/// Restores the store keys that start with `prefix`, and the long keys whose names do. A prefix
/// that begins with that of a database selects names in that database. Passes the changed keys to
/// `on_batch`.
pub(super) fn restore_keys(
    store: &Store,
    source: impl Into<RestoreSource>,
    prefix: &str,
    dry_run: bool,
    on_batch: impl FnMut(Vec<String>),
) -> Result<(), RestoreKeysError> {
    let prefix = &*key_of_text(prefix);
    let (database, start) = match Database::split(prefix) {
        Some((database, KeyForm::Short, start)) => (database, start),
        _ => (Database::ZERO, prefix),
    };
    let mut prefixes = key_prefixes(database, start);
    prefixes.push(prefix.to_vec());
    store.restore_selected(
        source,
        &prefixes,
        dry_run,
        |values, key| {
            key.starts_with(prefix)
                || name_of_key(values, key)
                    .is_some_and(|(own, name)| own == database && name.starts_with(start))
        },
        on_batch,
    )
}

/// One page of a key listing, with all keys in their text form.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) names: Vec<String>,
    /// The store key after which the next page starts, or `None` on the last page.
    pub(crate) after: Option<String>,
}

impl Page {
    /// Lists the names in `database` that start with `prefix`, from the store key `after` on.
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
