//! Formats stored values as text, according to their shape.

use std::fmt::Display;

use crdt_core::kernel::Node;
use dd_lines::words::{as_field, as_item, as_text};
use dd_store::by_bytes::key_of_text;
use dd_store::show::tree_in_words;
use dd_store::types::{Crdt, GCounter, GSet, LwwMap, LwwRegister, MvRegister, OrMap, OrSet};
use dd_store::types::{PnCounter, Shape};
use dd_store::{Key, Store, StoreError};

// Types that commands can write.
pub(crate) type Tags = OrSet<String>;
pub(crate) type Text = LwwRegister<String>;
pub(crate) type Texts = MvRegister<String>;
pub(crate) type Fields = LwwMap<String, String>;
pub(crate) type Counts = OrMap<String, PnCounter>;

/// Formats the values stored under `key`, one string per shape.
pub(crate) fn describe(store: &Store, key: &str) -> Result<Vec<String>, StoreError> {
    let is_text = *key_of_text(key) == *key.as_bytes();
    let mut values = Vec::new();
    for (shape, tree) in trees(store, key)? {
        let value = match is_text {
            true => value(store, key, &shape)?,
            false => tree_in_words(&shape, &tree),
        };
        values.push(format!("{shape} {value}"));
    }
    Ok(values)
}

/// Returns the trees stored under `key`, which is given in its escaped text form.
pub(crate) fn trees(store: &Store, key: &str) -> Result<Vec<(Shape, Node)>, StoreError> {
    let found = store.by_bytes().trees(&key_of_text(key))?;
    match found.is_empty() {
        // The user may have typed a literal key that happens to look like an escaped one.
        true => store.by_bytes().trees(key.as_bytes()),
        false => Ok(found),
    }
}

fn value(store: &Store, key: &str, shape: &Shape) -> Result<String, StoreError> {
    fn is<T: Crdt>(shape: &Shape) -> bool {
        *shape == Shape::of::<T>()
    }
    let key = key.to_owned();
    Ok(match shape {
        s if is::<PnCounter>(s) => {
            store.read(&Key::<PnCounter>::of(key), |c| c.value().to_string())?
        }
        s if is::<GCounter>(s) => {
            store.read(&Key::<GCounter>::of(key), |c| c.value().to_string())?
        }
        s if is::<Tags>(s) => {
            store.read(&Key::<Tags>::of(key), |set| list(set.iter().map(item)))?
        }
        s if is::<GSet<String>>(s) => store.read(&Key::<GSet<String>>::of(key), |set| {
            list(set.iter().map(item))
        })?,
        s if is::<Text>(s) => store.read(&Key::<Text>::of(key), |register| {
            let lost = match register.conflicts() {
                0 => String::new(),
                n => format!(" ({n} concurrent writes lost)"),
            };
            match register.get() {
                Ok(value) => format!("{}{lost}", as_text(&value.unwrap_or_default())),
                Err(error) => not_text(error),
            }
        })?,
        s if is::<Texts>(s) => store.read(&Key::<Texts>::of(key), |register| {
            register
                .values()
                .map_or_else(not_text, |all| list(all.into_iter().map(item)))
        })?,
        s if is::<Fields>(s) => store.read(&Key::<Fields>::of(key), |map| {
            list(map.iter().map(|(field, value)| match value {
                Ok(value) => format!("{}={}", as_field(&field), as_item(&value)),
                Err(error) => format!("{}={}", as_field(&field), not_text(error)),
            }))
        })?,
        s if is::<Counts>(s) => store.read(&Key::<Counts>::of(key), |map| {
            list(
                map.iter()
                    .map(|(field, count)| format!("{}={}", as_field(&field), count.value())),
            )
        })?,
        _ => store.in_words(&key, shape)?.unwrap_or_default(),
    })
}

/// Formats the placeholder for a value that can't be decoded as a string.
fn not_text(error: impl Display) -> String {
    format!("(not text: {error})")
}

fn item(text: String) -> String {
    as_item(&text).into_owned()
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("{{{}}}", items.collect::<Vec<_>>().join(", "))
}
