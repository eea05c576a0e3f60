//! Formats keys as shell arguments for the output of admin commands, and parses such arguments.
//!
//! Requests and replies on the control socket contain keys in their [`key_text`] form. A printed
//! key also has its invisible characters escaped, and is quoted so that a POSIX shell or `xargs`
//! passes it on unchanged.

use std::borrow::Cow;

use dd_store::by_bytes::{key_argument, key_of_argument, key_of_text, key_text};

/// Escapes and quotes `key`, as received from the node, so that it is a single shell argument.
pub(super) fn key_as_word(key: &str) -> String {
    shell_quote(&key_argument(&key_of_text(key))).into_owned()
}

/// Converts a key or prefix from the command line to the text form that the node expects.
pub(super) fn parse_key(argument: &str) -> String {
    key_text(&key_of_argument(argument)).into_owned()
}

/// Returns other interpretations of `argument`, to try if the key from [`parse_key`] does not
/// exist. One takes `argument` literally. The other strips its shell quotes, which are still
/// present if a script reads printed keys in a `read` loop.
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
