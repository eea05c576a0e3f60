//! Escapes user-supplied strings for logs, terminals and line-based output.

use alloc::borrow::Cow;
use alloc::string::String;
use core::fmt::Write as _;

/// Escapes all characters in `text` that could break a line or control a terminal.
///
/// Uses JSON escapes: a newline becomes `\n`, and the ESC character becomes `\u001b`.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(is_control) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(2 * text.len());
    for c in text.chars() {
        // Writing to a `String` cannot fail.
        let _ = match c {
            '\n' => out.write_str("\\n"),
            '\r' => out.write_str("\\r"),
            '\t' => out.write_str("\\t"),
            c if is_control(c) => write!(out, "\\u{:04x}", u32::from(c)),
            c => out.write_char(c),
        };
    }
    Cow::Owned(out)
}

/// Returns `true` for control characters, Unicode line and paragraph separators, and bidirectional
/// text controls.
fn is_control(c: char) -> bool {
    let turns = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns || matches!(c, '\u{2028}' | '\u{2029}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_line_breaks_and_control_characters() {
        let text = "a\nWARN b\r\t\x1b[31m\x07\x7f\u{85}\u{9b}1m\u{2028}\u{202e}é \\n";
        let shown = r"a\nWARN b\r\t\u001b[31m\u0007\u007f\u0085\u009b1m\u2028\u202eé \n";
        assert_eq!(printable(text), shown);
        assert!(matches!(printable("é \"x\" \\"), Cow::Borrowed(_)));
    }
}
