//! Reversible escaping of keys. Redis keys can be arbitrary bytes, but people read and type
//! strings.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Converts `key` to a string that identifies it uniquely.
///
/// A key is escaped if it is not UTF-8 or contains a zero byte, which command lines cannot pass.
/// Untypeable bytes and backslashes are then written in the form `\xff`.
pub fn key_text(key: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(key) {
        Ok(text) if !needs_escapes(key) => text.into(),
        _ => escaped(key).into(),
    }
}

/// Reverses [`key_text`]. A string that is not the escaped form of a key is taken literally.
pub fn key_of_text(text: &str) -> Cow<'_, [u8]> {
    match unescaped(text) {
        Some(key) if needs_escapes(&key) => key.into(),
        _ => text.as_bytes().into(),
    }
}

/// Returns true if `key` must be escaped. This includes keys that could be mistaken for an escaped
/// key, such as the four characters `\xff`.
fn needs_escapes(key: &[u8]) -> bool {
    let mut key = Cow::Borrowed(key);
    loop {
        match std::str::from_utf8(&key) {
            Ok(text) if !text.contains('\0') => match unescaped(text) {
                Some(shorter) => key = shorter.into(),
                None => return false,
            },
            _ => return true,
        }
    }
}

fn escaped(key: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a `String` cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    for part in key.utf8_chunks() {
        for letter in part.valid().chars() {
            match letter == '\\' || letter.is_control() {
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
