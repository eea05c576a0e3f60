//! Translates between *names*, which are keys as a client sends them, and store keys.
//!
//! | database | name | store key |
//! | --- | --- | --- |
//! | 0 | most names | the name |
//! | 0 | empty, or starts with the byte 0 or 1 | `\x01<name>` |
//! | 1 to 15 | | `\x01db07:<name>` |
//! | any | too long for the rows above | `\x01db07#<first 256 bytes><SHA-256 in hex>` |
//!
//! Because of the second row, no name in database 0 can collide with the other databases, with a
//! long name, or with the server's internal keys.

use std::borrow::Cow;
use std::ops::Bound;

use aws_lc_rs::digest::{SHA256, digest};
use dd_gossip::{Database, KeyForm, MAX_KEY, Values};
use dd_redis_protocol::ErrorReply;
use dd_redis_types::number::integer;

use crate::keyspace::stored::Stored;

/// Maximum length of a Redis key in bytes. A Redis key that is too long to be a store key is stored
/// as the key of a map entry, so the default size limit for map keys applies.
pub const MAX_KEY_NAME: usize = 64 * 1024;

/// The number of keys that this process has examined in order to list some, for tests of how the
/// cost of a command grows.
#[cfg(debug_assertions)]
#[doc(hidden)]
pub static KEYS_EXAMINED: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);

/// Prefix for names that are not valid store keys, and for names that start with this byte. Store
/// keys can't be empty, and those that start with a zero byte are reserved.
const ESCAPE: u8 = 1;
/// Prefix of the server's internal keys.
pub(crate) const INTERNAL_PREFIX: &str = "\u{1}\u{2}";
/// Number of leading bytes of a long Redis key that are kept in its hashed store key, so that
/// prefix searches still find it.
const HEAD_LEN: usize = 256;
/// Maximum number of bytes that a rate limit appends to its key: `#`, a window number of ten
/// digits, and `.recall`.
const LIMIT_SUFFIX_LEN: usize = 18;

/// Parses the number of a database.
pub fn parse_database(arg: &[u8]) -> Result<Database, ErrorReply> {
    let index = integer(arg).ok_or(ErrorReply::NOT_AN_INTEGER)?;
    let database = u8::try_from(index).ok().and_then(Database::new);
    database.ok_or(ErrorReply::from_static("ERR DB index is out of range"))
}

/// Fails if `name` is too long to be stored.
pub fn check_name(name: &[u8]) -> Result<(), ErrorReply> {
    match name.len() {
        ..=MAX_KEY_NAME => Ok(()),
        len => Err(ErrorReply::new(format!(
            "ERR invalid key length {len}: must be at most {MAX_KEY_NAME} bytes"
        ))),
    }
}

/// Returns the store key of `name` in `database`.
#[inline]
pub fn key_of(database: Database, name: &[u8]) -> Cow<'_, [u8]> {
    if database == Database::ZERO && name.len() <= MAX_KEY && name.first() > Some(&ESCAPE) {
        return Cow::Borrowed(name);
    }
    Cow::Owned(key_within(MAX_KEY, database, name))
}

/// Returns the store key of the rate limit `name`. The key is short enough for the limit's counters
/// to append their suffixes.
pub(crate) fn limit_key_of(database: Database, name: &[u8]) -> Cow<'_, [u8]> {
    const MAX_LEN: usize = MAX_KEY - LIMIT_SUFFIX_LEN;
    match key_of(database, name) {
        key if key.len() <= MAX_LEN => key,
        _ => Cow::Owned(key_within(MAX_LEN, database, name)),
    }
}

/// Returns the store key of `name`. If the plain form would exceed `max_len` bytes, returns the
/// long form, which ends with a hash of `name`.
fn key_within(max_len: usize, database: Database, name: &[u8]) -> Vec<u8> {
    const HEX_DIGITS: &[u8; 16] = b"0123456789abcdef";
    let short = database.prefix(KeyForm::Short);
    let prefix: &[u8] = match database {
        Database::ZERO if name.first() > Some(&ESCAPE) => &[],
        Database::ZERO => &[ESCAPE],
        _ => &short,
    };
    if prefix.len() + name.len() <= max_len {
        return [prefix, name].concat();
    }
    let mut key = long_prefix(database, name);
    for byte in digest(&SHA256, name).as_ref() {
        key.extend([byte >> 4, byte & 15].map(|digit| HEX_DIGITS[usize::from(digit)]));
    }
    key
}

/// Returns the store key prefix shared by all long (hashed) Redis keys that start with `prefix`.
fn long_prefix(database: Database, prefix: &[u8]) -> Vec<u8> {
    let head = &prefix[..prefix.len().min(HEAD_LEN)];
    [&database.prefix(KeyForm::Long), head].concat()
}

/// The ways to encode a Redis key as a store key. See the table in the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Plain,
    Escaped,
    Prefixed,
    Digest,
}

/// Splits `key` into its database, its encoding and the bytes after its prefix. Returns `None` for
/// keys that clients can't address, such as the server's internal keys.
fn decode(key: &[u8]) -> Option<(Database, Encoding, &[u8])> {
    match key {
        [] | [0, ..] => None,
        [ESCAPE] | [ESCAPE, 0 | ESCAPE, ..] => Some((Database::ZERO, Encoding::Escaped, &key[1..])),
        [ESCAPE, ..] => match Database::split(key)? {
            (Database::ZERO, KeyForm::Short, _) => None,
            (database, KeyForm::Short, name) => Some((database, Encoding::Prefixed, name)),
            (database, KeyForm::Long, rest) => Some((database, Encoding::Digest, rest)),
        },
        name => Some((Database::ZERO, Encoding::Plain, name)),
    }
}

/// Returns whether Redis clients can address the store key `key` in any database.
pub fn is_client_key(key: &[u8]) -> bool {
    decode(key).is_some()
}

/// Returns the part of a long key's name that its store key `key` contains.
pub(crate) fn head_of_key(key: &[u8]) -> &[u8] {
    let rest = decode(key).map_or(&[][..], |(_, _, rest)| rest);
    &rest[..rest.len().min(HEAD_LEN)]
}

/// Returns the name of the store key `key`, unless it is a long key or clients can't address it.
pub(crate) fn plain_name_of_key(key: &[u8]) -> Option<&[u8]> {
    let (_, encoding, name) = decode(key)?;
    (encoding != Encoding::Digest).then_some(name)
}

/// Maps a store key back to its database and name. Returns `None` for keys that clients can't
/// address, and for a long key that does not exist in `values`.
pub fn name_of_key<'a>(values: Values<'a>, key: &'a [u8]) -> Option<(Database, &'a [u8])> {
    match decode(key)? {
        (database, Encoding::Digest, _) => Some((database, Stored::at(values, key)?.long_name()?)),
        (database, _, name) => Some((database, name)),
    }
}

/// Returns the store key prefixes that cover the names in `database` that start with `prefix`.
pub fn key_prefixes(database: Database, prefix: &[u8]) -> Vec<Vec<u8>> {
    let ranges = ranges(database, prefix).into_iter();
    ranges.map(|(_, prefix)| prefix).collect()
}

/// Returns the key prefix for each encoding that names starting with `prefix` can have, in key
/// order.
fn ranges(database: Database, prefix: &[u8]) -> Vec<(Encoding, Vec<u8>)> {
    let long = (Encoding::Digest, long_prefix(database, prefix));
    if database != Database::ZERO {
        let short = [&database.prefix(KeyForm::Short), prefix].concat();
        return vec![long, (Encoding::Prefixed, short)];
    }
    let escaped = (Encoding::Escaped, [&[ESCAPE], prefix].concat());
    let plain = (Encoding::Plain, prefix.to_vec());
    match prefix.first() {
        None => vec![escaped, long, plain],
        Some(0 | &ESCAPE) => vec![escaped, long],
        Some(_) => vec![long, plain],
    }
}

/// Iterates in order over the store keys of `database` that sort after `after`, without visiting
/// other databases. Yields every key whose name starts with `prefix`, and may yield other long
/// keys.
pub fn keys_in<'a>(
    values: Values<'a>,
    database: Database,
    prefix: &[u8],
    after: Option<&[u8]>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    keys_in_while(values, database, prefix, after, |_| true)
}

/// Like [`keys_in`], but ends at the first key for which `goes_on` returns false. It is also called
/// for the expired and deleted keys that are skipped.
pub(crate) fn keys_in_while<'a, F: Fn(&[u8]) -> bool + Copy>(
    values: Values<'a>,
    database: Database,
    prefix: &[u8],
    after: Option<&[u8]>,
    goes_on: F,
) -> impl Iterator<Item = &'a [u8]> + use<'a, F> {
    let after = after.map(<[u8]>::to_vec);
    let ranges = ranges(database, prefix).into_iter();
    ranges.flat_map(move |(encoding, prefix)| {
        let first = match encoding {
            Encoding::Plain if prefix.is_empty() => vec![ESCAPE + 1],
            _ => prefix.clone(),
        };
        let from = match &after {
            Some(after) if *after >= first => Bound::Excluded(&after[..]),
            _ => Bound::Included(&first[..]),
        };
        values.keys_while(from, move |key| {
            #[cfg(debug_assertions)]
            KEYS_EXAMINED.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            key.starts_with(&prefix)
                && decode(key).is_some_and(|(_, own, _)| own == encoding)
                && goes_on(key)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_name_has_its_own_valid_key() {
        let mut names: Vec<Vec<u8>> = Vec::new();
        for start in ["", "\0", "\x01", "\x01\x02", "\x02", "a", "\x01db01:a"] {
            for len in [start.len(), 1018, 1019, 1023, 1024, 1025, MAX_KEY_NAME] {
                let mut name = start.as_bytes().to_vec();
                name.resize(len, b'x');
                names.push(name);
            }
        }
        // Also try a name that equals the hashed store key of a long name. The two must not
        // collide.
        names.push(key_of(Database::ZERO, &[b'x'; 1025]).into_owned());
        let mut keys = BTreeSet::new();
        for database in Database::all().take(3) {
            for name in &names {
                let key = key_of(database, name);
                assert!(dd_gossip::check_key(&key).is_ok());
                let (own, encoding, rest) = decode(&key).unwrap();
                assert_eq!(own, database);
                assert!(encoding == Encoding::Digest || rest == name);
                assert!(limit_key_of(database, name).len() + LIMIT_SUFFIX_LEN <= MAX_KEY);
                assert!(keys.insert(key.into_owned()));
            }
        }
        assert_eq!(
            decode(format!("{INTERNAL_PREFIX}messages").as_bytes()),
            None
        );
    }

    #[test]
    fn stored_keys_never_change() {
        let longest = [b'x'; MAX_KEY];
        assert!(matches!(key_of(Database::ZERO, &longest), Cow::Borrowed(key) if key == longest));
        assert_eq!(*key_of(Database::ZERO, &[1; MAX_KEY - 1]), [1; MAX_KEY]);
        assert_eq!(*key_of(Database::ZERO, b""), [1]);
        assert_eq!(*key_of(Database::new(15).unwrap(), b"a"), *b"\x01db15:a");
        let digest = "c6d8e9905300876046729949cc95c2385221270d389176f7234fe7ac00c4e430";
        let key = format!("\x01db00#{}{digest}", "x".repeat(256));
        assert_eq!(*key_of(Database::ZERO, &[b'x'; 1025]), *key.as_bytes());
    }
}
