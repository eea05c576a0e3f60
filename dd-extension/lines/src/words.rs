//! Splits lines into words, and handles quoting.
//!
//! A word, or the text at the end of a line, may be enclosed in quotes, which are removed.
//! Single-quoted text is taken literally. Double-quoted text is parsed as a JSON string, with
//! escapes such as `\"`, `\\` and `\n`. A quote in any other position is an ordinary character.

use std::borrow::Cow;

use crdt_core::printable;

/// The error for invalid quoting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum QuoteError {
    /// A word has an opening double quote but no closing quote.
    #[error("missing closing quote in {0}; to start a word with a quote, escape it: \"\\\"word\"")]
    Open(String),
    /// A closing quote is followed by something other than whitespace.
    #[error("unexpected {0:?} after a closing quote: separate words with a space")]
    Behind(String),
    /// Double-quoted text is not a valid JSON string.
    #[error(
        "invalid quoted string {0}: in double quotes, write \\ as \\\\ and a tab as \\t, or use \
         single quotes"
    )]
    Escape(String),
}

/// Maximum number of characters of the input to quote in an error.
const MAX_QUOTED_CHARS: usize = 40;

/// One word of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// The word without its quotes.
    pub text: String,
    /// Whether the word was quoted, in which case no character in it has a special meaning.
    pub is_quoted: bool,
}

/// Splits `text` into its first word and the remainder. Returns `None` if `text` is blank.
///
/// # Errors
///
/// Returns a [`QuoteError`] if the first word is quoted incorrectly.
pub fn first_word(text: &str) -> Result<Option<(Word, &str)>, QuoteError> {
    let text = text.trim_start();
    if let Some((quoted, rest)) = quoted(text)? {
        if !rest.is_empty() && !rest.starts_with(char::is_whitespace) {
            return Err(QuoteError::Behind(truncated(rest)));
        }
        let is_quoted = true;
        let text = quoted.into_owned();
        return Ok(Some((Word { text, is_quoted }, rest.trim_start())));
    }
    if text.starts_with('"') {
        return Err(QuoteError::Open(truncated(text)));
    }
    let end = text.find(char::is_whitespace).unwrap_or(text.len());
    let (word, rest) = text.split_at(end);
    let (text, is_quoted) = (word.to_owned(), false);
    Ok((end > 0).then(|| (Word { text, is_quoted }, rest.trim_start())))
}

/// Parses the text at the end of a line. Trims `text`, and unquotes it if it is quoted as a whole.
///
/// # Errors
///
/// Returns [`QuoteError::Escape`] if `text` starts with an invalid double-quoted string.
pub fn whole_text(text: &str) -> Result<Cow<'_, str>, QuoteError> {
    let text = text.trim();
    Ok(match quoted(text)? {
        Some((quoted, "")) => quoted,
        _ => Cow::Borrowed(text),
    })
}

/// If `text` starts with a quoted string, returns its contents and the text after it.
fn quoted(text: &str) -> Result<Option<(Cow<'_, str>, &str)>, QuoteError> {
    if let Some(inner) = text.strip_prefix('\'') {
        // Treat an unmatched single quote as an apostrophe, which is more likely than a typo.
        let end = inner.split_once('\'');
        let end = end.filter(|(_, rest)| rest.is_empty() || rest.starts_with(char::is_whitespace));
        return Ok(end.map(|(quoted, rest)| (Cow::Borrowed(quoted), rest)));
    }
    if !text.starts_with('"') {
        return Ok(None);
    }
    let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
    match strings.next() {
        Some(Ok(quoted)) => Ok(Some((Cow::Owned(quoted), &text[strings.byte_offset()..]))),
        Some(Err(error)) if !error.is_eof() => Err(QuoteError::Escape(truncated(text))),
        _ => Ok(None),
    }
}

fn truncated(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Splits `text` at every `separator` that is outside quotes.
pub fn split<'t>(text: &'t str, separator: &str) -> Vec<&'t str> {
    let (mut parts, mut begin, mut at) = (Vec::new(), 0, 0);
    let mut is_word = true;
    while let Some(next) = text[at..].chars().next() {
        if text[at..].starts_with(separator) {
            parts.push(&text[begin..at]);
            at += separator.len();
            begin = at;
            is_word = true;
            continue;
        }
        let quoted = if is_word {
            quoted(&text[at..])
        } else {
            Ok(None)
        };
        at = match quoted {
            Ok(Some((_, rest))) => text.len() - rest.len(),
            _ => at + next.len_utf8(),
        };
        is_word = next.is_whitespace();
    }
    parts.push(&text[begin..]);
    parts
}

/// Quotes `word`, such as a key or a field name, if it would not otherwise parse as one word.
pub fn as_word(word: &str) -> Cow<'_, str> {
    let is_plain =
        !word.starts_with('"') && !word.contains(char::is_whitespace) && round_trips(word);
    quote_unless(is_plain, word)
}

/// Quotes `text` if it would not otherwise parse unchanged at the end of a line.
pub fn as_text(text: &str) -> Cow<'_, str> {
    quote_unless(round_trips(text), text)
}

/// Like [`as_text`], but also keeps `text` unambiguous in a list separated by `, `.
pub fn as_item(text: &str) -> Cow<'_, str> {
    let is_plain = !text.starts_with('"') && !text.contains(", ") && round_trips(text);
    quote_unless(is_plain, text)
}

/// Like [`as_word`], but also keeps `name` unambiguous in a list of `name=value` pairs.
pub fn as_field(name: &str) -> Cow<'_, str> {
    if name.contains(['=', ',']) {
        quote_unless(false, name)
    } else {
        as_word(name)
    }
}

/// Returns whether `text` is printable and parses back unchanged without quotes.
fn round_trips(text: &str) -> bool {
    !text.is_empty()
        && matches!(printable(text), Cow::Borrowed(_))
        && text.trim() == text
        && !matches!(quoted(text), Err(_) | Ok(Some(_)))
}

fn quote_unless(is_plain: bool, text: &str) -> Cow<'_, str> {
    if is_plain {
        return Cow::Borrowed(text);
    }
    let quoted = serde_json::Value::from(text).to_string();
    Cow::Owned(printable(&quoted).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn word(text: &str) -> (String, String) {
        let (word, rest) = first_word(text).unwrap().unwrap();
        (word.text, rest.to_owned())
    }

    #[test]
    fn words_are_unquoted() {
        let cases = [
            (r#""my motd" hello"#, "my motd", "hello"),
            (r#""a \"b\" \\ c\n"  d"#, "a \"b\" \\ c\n", "d"),
            (r"'C:\new dir' x", r"C:\new dir", "x"),
            (r#""""#, "", ""),
            // Quotes that do not enclose a whole word are ordinary characters.
            (r#"5"-nail x"#, r#"5"-nail"#, "x"),
            ("'tis x", "'tis", "x"),
            ("'a'b c", "'a'b", "c"),
            ("rock 'n' roll", "rock", "'n' roll"),
        ];
        for (text, is, rest) in cases {
            assert_eq!(word(text), (is.to_owned(), rest.to_owned()), "{text}");
        }
        assert_eq!(first_word("  ").unwrap(), None);
        let output = |text| first_word(text).unwrap_err().to_string();
        assert!(output(r#""my motd"#).contains(r#"missing closing quote in "my motd;"#));
        assert!(output(r#""a"b"#).contains(r#"unexpected "b" after"#));
        assert!(output(r#""C:\dir""#).contains("use single quotes"));
    }

    #[test]
    fn text_is_unquoted_only_if_quoted_as_a_whole() {
        let cases = [
            (r#""  hello ""#, "  hello "),
            ("'hello'", "hello"),
            ("hello  world", "hello  world"),
            (r#""a" and "b""#, r#""a" and "b""#),
            (r#""tis the season"#, r#""tis the season"#),
            ("'a' and 'b'", "'a' and 'b'"),
            (r#"{"a": 1}"#, r#"{"a": 1}"#),
        ];
        for (text, is) in cases {
            assert_eq!(whole_text(text).unwrap(), is, "{text}");
        }
    }

    #[test]
    fn separators_in_quotes_are_ignored() {
        let text = r#"set a "x ; y" ; set 'b ; c' it's ; set d "e"#;
        let parts = [r#"set a "x ; y""#, "set 'b ; c' it's", r#"set d "e"#];
        assert_eq!(split(text, " ; "), parts);
        assert_eq!(split("a ; ; b", " ; "), ["a", "; b"]);
        assert_eq!(split("", " ; "), [""]);
    }

    #[test]
    fn quoting_round_trips() {
        for text in [
            "apple",
            "red  pear",
            "a, b",
            " x",
            "",
            "\"",
            "\"x\"",
            "'x'",
            "'tis",
            "a\nb",
            "a\tb",
            "\x1b[31m\x7f\u{9b}1m\u{2028}",
            "k=v",
            "{\"a\": 1}",
            "\\",
            "\u{feff}",
            "é",
        ] {
            assert_eq!(word(&as_word(text)).0, text);
            assert_eq!(word(&as_field(text)).0, text);
            assert_eq!(whole_text(&as_text(text)).unwrap(), text);
            assert_eq!(whole_text(&as_item(text)).unwrap(), text);
            assert_eq!(printable(&as_word(text)), as_word(text));
        }
        assert_eq!(as_word("cart-42"), "cart-42");
        assert_eq!(as_word("my motd"), "\"my motd\"");
        assert_eq!(as_item("red  pear"), "red  pear");
        assert_eq!(as_item("a, b"), "\"a, b\"");
        assert_eq!(as_field("k=v"), "\"k=v\"");
    }
}
