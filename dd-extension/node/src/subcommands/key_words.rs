//! Keys as words of a shell command: how admin commands print them, and how they read them back.
//!
//! The node names a key by its [`key_text`]. A printed key also has its invisible characters
//! escaped, and is quoted so that a POSIX shell or `xargs` passes it on unchanged.

use std::borrow::Cow;

use dd_store::by_bytes::{key_argument, key_of_argument, key_of_text, key_text};

/// Formats the key that the node calls `key` as one word of a shell command.
pub(super) fn key_as_word(key: &str) -> String {
    shell_quote(&key_argument(&key_of_text(key))).into_owned()
}

/// Returns the node's name for the key or prefix that the user passed as `argument`.
pub(super) fn parse_key(argument: &str) -> String {
    key_text(&key_of_argument(argument)).into_owned()
}

/// Returns the keys that `argument` may mean if [`parse_key`] names none that exists: the argument
/// taken literally, and a printed key whose quotes no shell has removed, as in a `read` loop.
pub(super) fn other_readings(argument: &str) -> impl Iterator<Item = String> {
    let literal = Some(argument.to_owned()).filter(|literal| *literal != parse_key(argument));
    let unquoted = argument
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''))
        .map(|inner| parse_key(&inner.replace(r"'\''", "'")));
    literal.into_iter().chain(unquoted)
}

/// Quotes `word` for a shell, if necessary.
pub(super) fn shell_quote(word: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")).into(),
    }
}
