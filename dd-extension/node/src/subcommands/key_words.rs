//! Formats keys as shell arguments for the output of admin commands, and parses such arguments.
//!
//! Requests and replies on the control socket contain keys in their [`key_text`] form. A printed
//! key also has its invisible characters escaped, and is quoted so that a POSIX shell or `xargs`
//! passes it on unchanged.

use std::borrow::Cow;

use dd_store::by_bytes::{key_argument, key_of_argument, key_of_text, key_text};

/// Escapes and quotes `key`, as received from the node, so that it is a single shell argument.
pub(super) fn key_as_word(key: &str) -> String {
    shell_quote(&escape_star(&key_argument(&key_of_text(key)))).into_owned()
}

/// Converts a key or prefix from the command line to the text form that the node expects.
pub(super) fn parse_key(argument: &str) -> String {
    key_text(&key_of_argument(&unescape_star(argument))).into_owned()
}

/// Replaces a trailing `*` with `\x2a`, because commands that take a prefix ignore a trailing `*`.
/// If `text` already ends with `\x2a` or an escaped form of it, replaces the last backslash with
/// `\x5c` instead, so that the result is unambiguous.
fn escape_star(text: &str) -> String {
    match (text.strip_suffix('*'), split_at_star_escape(text)) {
        (Some(head), _) => format!(r"{head}\x2a"),
        (None, Some((head, tail))) => format!(r"{head}\x5c{tail}"),
        (None, None) => text.to_owned(),
    }
}

/// Reverses [`escape_star`].
fn unescape_star(text: &str) -> String {
    match split_at_star_escape(text) {
        Some((head, tail)) => match tail.strip_prefix("x5c") {
            Some(tail) => format!(r"{head}\{tail}"),
            None => format!("{head}*"),
        },
        None => text.to_owned(),
    }
}

/// Splits `text` at its last backslash if it ends with `\x2a`, `\x5cx2a`, `\x5cx5cx2a` and so on.
fn split_at_star_escape(text: &str) -> Option<(&str, &str)> {
    let parts = text.rsplit_once('\\');
    parts.filter(|(_, tail)| tail.trim_start_matches("x5c") == "x2a")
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
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%={}".contains(c);
    // Shells expand `{a,b}` and `{1..3}`, and zsh expands a leading `=`.
    let is_list = word.contains('{') && (word.contains(',') || word.contains(".."));
    let expands = is_list || word.starts_with('=');
    match !word.is_empty() && !expands && word.chars().all(is_plain) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_a_shell_would_change_are_quoted() {
        for word in ["user:{42}", "a=b", "a,b", "a..b"] {
            assert_eq!(shell_quote(word), word);
        }
        for word in ["{a,b}", "x{1..3}", "=ls", "$HOME", "a b", ""] {
            assert_eq!(shell_quote(word), format!("'{word}'"));
        }
    }
}
