//! Numbered databases: ranges of store keys in which a protocol server keeps its clients' keys.
//!
//! | store key | value |
//! | --- | --- |
//! | `\x01db07:<name>` | the value of `name` in database 7 |
//! | `\x01db07#<start of name><digest>` | a map from the long `name` to its value |
//!
//! The server chooses the keys. A replica only needs the layout to count the keys of each database,
//! to match eviction prefixes against names, and to delete long keys efficiently.

use std::fmt;

use crdt_core::Name;
use crdt_core::kernel::{EditError, NodeRef, Transaction, ValueRef};

/// The prefix of every store key in a numbered Redis database. Clients cannot address such a key
/// directly, because all versions of the server escape names that start with the byte 1.
const MARKER: &[u8; 3] = b"\x01db";

/// One of the 16 databases that a Redis client can select. The default is database 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Database(u8);

/// How a store key in a [`Database`] holds the name that a client gave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyForm {
    /// The key ends with the whole name.
    Short,
    /// The key ends with the start of the name and a digest. Each of its values is a map with one
    /// entry, from the whole name to the client's value.
    Long,
}

impl Database {
    /// Number of databases.
    pub const COUNT: usize = 16;
    /// Length of a [prefix](Self::prefix) in bytes.
    pub const PREFIX_LEN: usize = MARKER.len() + 3;
    /// Database 0, in which every client starts.
    pub const ZERO: Self = Self(0);

    /// Returns the database with the number `index`, or `None` if there is none.
    pub fn new(index: u8) -> Option<Self> {
        (usize::from(index) < Self::COUNT).then_some(Self(index))
    }

    /// Iterates over all databases in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT as u8).map(Self)
    }

    /// Returns the database's number.
    pub fn index(self) -> u8 {
        self.0
    }

    /// Returns the prefix of this database's store keys of the given `form`.
    pub fn prefix(self, form: KeyForm) -> [u8; Self::PREFIX_LEN] {
        let [a, b, c] = *MARKER;
        let separator = match form {
            KeyForm::Short => b':',
            KeyForm::Long => b'#',
        };
        [a, b, c, b'0' + self.0 / 10, b'0' + self.0 % 10, separator]
    }

    /// Splits `key` into its database, its form and the bytes after the [prefix](Self::prefix).
    /// Returns `None` if it has no such prefix.
    #[inline]
    pub fn split(key: &[u8]) -> Option<(Self, KeyForm, &[u8])> {
        let [tens @ b'0'..=b'9', ones @ b'0'..=b'9', separator, rest @ ..] =
            key.strip_prefix(MARKER)?
        else {
            return None;
        };
        let form = match separator {
            b':' => KeyForm::Short,
            b'#' => KeyForm::Long,
            _ => return None,
        };
        Some((Self::new((tens - b'0') * 10 + (ones - b'0'))?, form, rest))
    }

    /// Returns whether `key` is in some database and has the [long form](KeyForm::Long).
    #[inline]
    pub fn is_long_key(key: &[u8]) -> bool {
        matches!(Self::split(key), Some((_, KeyForm::Long, _)))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The number of keys in each database. The counts are `u32` to keep the struct small, because
/// every read copies it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DatabaseCounts([u32; Database::COUNT]);

impl DatabaseCounts {
    pub(crate) fn get(&self, database: Database) -> usize {
        self.0[usize::from(database.0)] as usize
    }

    /// Adds `change` to the count of the database that `key` is in, if any.
    pub(crate) fn add(&mut self, key: &[u8], change: i32) {
        if let Some((database, ..)) = Database::split(key) {
            let count = &mut self.0[usize::from(database.0)];
            *count = count.wrapping_add_signed(change);
        }
    }
}

/// Removes everything at and below `path`, and returns whether anything was there.
///
/// A tombstone stores the relative path of each counter that it removes. For a key in the long
/// form, a tombstone above the key's full name would repeat that name for every counter, and could
/// exceed [`MAX_CUT_NAMES`](crdt_core::kernel::MAX_CUT_NAMES). A long key with several counters is
/// therefore removed at the level of its name first. Other long keys are removed in one step, which
/// frees the name immediately.
pub(crate) fn remove_subtree(tx: &mut Transaction<'_>, path: &[Name]) -> bool {
    /// Length of the path to the full name of a long key: the store key, the shape (type) and the
    /// name.
    const NAME_DEPTH: usize = 3;
    if path.len() >= NAME_DEPTH || !path.first().is_some_and(|key| Database::is_long_key(key)) {
        return tx.at(path).remove();
    }
    // Try to remove the key in one step. That can still exceed the tombstone size limit, because
    // the tombstone also lists counters that were removed earlier.
    if !tx.node(path).is_some_and(has_several_counter_runs)
        && let Ok(is_removed) = tx.attempt(|tx| Ok::<_, EditError>(tx.at(path).remove()))
    {
        return is_removed;
    }
    let children = tx.node(path).into_iter().flat_map(NodeRef::children);
    let children: Vec<Name> = children.map(|(name, _)| Name::new(name)).collect();
    let mut is_removed = false;
    for child in children {
        is_removed |= remove_subtree(tx, &[path, &[child]].concat());
    }
    tx.at(path).remove() || is_removed
}

fn has_several_counter_runs(node: NodeRef<'_>) -> bool {
    let mut runs = 0;
    node.visit(&mut Vec::new(), &mut |_, entry| {
        runs += usize::from(matches!(entry.value, ValueRef::Run(_)));
    });
    runs > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_prefixes_round_trip() {
        for database in Database::all() {
            for form in [KeyForm::Short, KeyForm::Long] {
                let key = [&database.prefix(form)[..], b"name"].concat();
                assert_eq!(Database::split(&key), Some((database, form, &b"name"[..])));
            }
        }
        assert_eq!(&Database(7).prefix(KeyForm::Short), b"\x01db07:");
        for key in [
            "db01:a",
            "\x01db16:a",
            "\x01db1:a",
            "\x01db01",
            "\x01db01-a",
        ] {
            assert_eq!(Database::split(key.as_bytes()), None);
        }
    }
}
