//! Reversible escaping of keys. Redis keys can be arbitrary bytes, but people read and type
//! strings.

use std::borrow::Cow;
use std::fmt::Write as _;

use dd_gossip::{Database, KeyForm};

/// Converts `key` to a string that identifies it uniquely.
///
/// A key is escaped if it is not UTF-8 or contains a zero byte, which command lines cannot pass.
/// Untypeable bytes and backslashes are then written in the form `\xff`.
pub fn key_text(key: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(key) {
        Ok(text) if !needs_escapes(key, has_zero) => text.into(),
        _ => escaped(key, |_, letter| letter.is_control()).into(),
    }
}

/// Reverses [`key_text`]. A string that is not the escaped form of a key is taken literally.
pub fn key_of_text(text: &str) -> Cow<'_, [u8]> {
    match unescaped(text) {
        Some(key) if needs_escapes(&key, has_zero) => key.into(),
        _ => text.as_bytes().into(),
    }
}

/// Like [`key_text`], but for a person to copy into a command line. Also escapes invisible
/// characters, and a leading `-`, which would start an option.
pub fn key_argument(key: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(key) {
        Ok(text) if !needs_escapes(key, is_hard_to_copy) => text.into(),
        _ => escaped(key, is_escaped_in_argument).into(),
    }
}

/// Reverses [`key_argument`], and also accepts the result of [`key_text`] for a binary key.
pub fn key_of_argument(text: &str) -> Cow<'_, [u8]> {
    match unescaped(text) {
        Some(key) if needs_escapes(&key, is_hard_to_copy) => key.into(),
        _ => text.as_bytes().into(),
    }
}

/// Names `key` for a person, as in `'cart' in database 1`. `quote` formats the name that the key has
/// in its Redis database. A long name ends with `…`, because the key holds only its start.
pub fn key_in_words(key: &[u8], quote: impl Fn(&[u8]) -> String) -> String {
    match split_database(key) {
        Some((database, name)) => format!("{} in database {database}", quote(&name)),
        None => quote(key),
    }
}

/// Returns the Redis database whose prefix `key` has, and the name to show for it there.
pub fn split_database(key: &[u8]) -> Option<(Database, Cow<'_, [u8]>)> {
    /// Length of the hash at the end of a long key: SHA-256 in hex.
    const DIGEST_LEN: usize = 64;
    Some(match Database::split(key)? {
        (database, KeyForm::Short, name) => (database, name.into()),
        (database, KeyForm::Long, rest) => {
            let start = &rest[..rest.len().saturating_sub(DIGEST_LEN)];
            (database, [start, "…".as_bytes()].concat().into())
        }
    })
}

/// Names `key` in a problem or a log message, with the escapes that admin commands accept.
pub(crate) fn key_in_message(key: &[u8]) -> String {
    key_in_words(key, |name| format!("\"{}\"", key_argument(name)))
}

fn has_zero(text: &str) -> bool {
    text.contains('\0')
}

fn is_hard_to_copy(text: &str) -> bool {
    let mut letters = text.char_indices();
    letters.any(|(at, letter)| is_escaped_in_argument(at, letter))
}

/// Returns true if `letter`, at the offset `at` of a key, is invisible or would start an option.
fn is_escaped_in_argument(at: usize, letter: char) -> bool {
    // Unicode's default-ignorable code points, and the blank Braille pattern.
    let is_blank = matches!(
        u32::from(letter),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f
            | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0x2800 | 0x3164
            | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xfff0..=0xfffb | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff
    );
    let is_odd_space = letter.is_whitespace() && letter != ' ';
    is_blank || is_odd_space || letter.is_control() || (at, letter) == (0, '-')
}

/// Returns true if `key` is not UTF-8 or satisfies `is_unusable`. This includes keys that could be
/// mistaken for an escaped key, such as the four characters `\xff`.
fn needs_escapes(key: &[u8], is_unusable: fn(&str) -> bool) -> bool {
    let mut key = Cow::Borrowed(key);
    loop {
        match std::str::from_utf8(&key) {
            Ok(text) if !is_unusable(text) => match unescaped(text) {
                Some(shorter) => key = shorter.into(),
                None => return false,
            },
            _ => return true,
        }
    }
}

/// Escapes invalid UTF-8, backslashes, and each character for which `is_escaped` returns true.
/// `is_escaped` receives the character's offset in the output, and the character.
fn escaped(key: &[u8], is_escaped: fn(usize, char) -> bool) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    for part in key.utf8_chunks() {
        for letter in part.valid().chars() {
            match letter == '\\' || is_escaped(text.len(), letter) {
                true => escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
                false => text.push(letter),
            }
        }
        escape(&mut text, part.invalid());
    }
    text
}

/// Decodes the escapes in `text`. Returns `None` if there are none or one is malformed.
fn unescaped(text: &str) -> Option<Vec<u8>> {
    let (first, rest) = text.split_once("\\x")?;
    let mut key = first.as_bytes().to_vec();
    for part in rest.split("\\x") {
        let digits = part.get(..2)?;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        key.push(u8::from_str_radix(digits, 16).ok()?);
        key.extend_from_slice(&part.as_bytes()[2..]);
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_argument_round_trips() {
        for (key, text) in [
            ("caf\u{e9} a-b".as_bytes(), "caf\u{e9} a-b"),
            ("a\u{200b}\u{a0}\n".as_bytes(), r"a\xe2\x80\x8b\xc2\xa0\x0a"),
            (b"-a-", r"\x2da-"),
            (b"a\xff-\x00", r"a\xff-\x00"),
            (br"a\x0a", r"a\x5cx0a"),
            (br"a\x41", r"a\x41"),
        ] {
            assert_eq!(key_argument(key), text);
            assert_eq!(&*key_of_argument(text), key, "{text}");
        }
    }

    #[test]
    fn key_text_round_trips() {
        for (key, text) in [
            (&b"cart/ann"[..], "cart/ann"),
            ("caf\u{e9}\n".as_bytes(), "caf\u{e9}\n"),
            (b"a\xff\x00b\xc3", "a\\xff\\x00b\\xc3"),
            (b"id\x00\x01", "id\\x00\\x01"),
            (b"\\x41", "\\x41"),
            (b"\\xzz", "\\xzz"),
            (b"\\x+f\\x", "\\x+f\\x"),
            (b"C:\\dir", "C:\\dir"),
            // These keys look like the escaped forms of other keys.
            (b"b'\\xff'", "b'\\x5cxff'"),
            (b"\\x5cxff", "\\x5cx5cxff"),
            (b"\\xff\xff", "\\x5cxff\\xff"),
            (b"", ""),
        ] {
            assert_eq!(key_text(key), text);
            assert_eq!(&*key_of_text(text), key, "{text}");
        }
    }
}
