//! Reads lines of text in the encodings that editors and shells commonly produce.
//!
//! Supports UTF-8, and UTF-16 with a byte-order mark, with LF or CRLF line endings. Other encodings
//! are not guessed. An undecodable line yields an error that suggests a fix, and reading continues
//! with the next line.

use std::io::{self, BufRead, ErrorKind, Read};

/// Maximum line length in bytes: the largest register payload, plus room for a command and a key.
pub const MAX_LINE: usize = 64 * 1024 * 1024 + 64 * 1024;

/// The advice for a line that has an [invisible](is_invisible) character.
pub const HAS_INVISIBLE: &str =
    "The line has a no-break space, a control character or an invisible one: type it again";

/// Maximum number of characters of a line to quote in an error.
const MAX_QUOTED_CHARS: usize = 40;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The error for a line that cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LineError {
    /// The line is not valid UTF-8.
    #[error(
        "line {line} is not valid UTF-8: found byte 0x{byte:02x} after {before:?}; save or send \
         the text as UTF-8"
    )]
    NotUtf8 {
        /// The line number, starting at 1.
        line: usize,
        /// The text before the first invalid byte. If it is long, only its end is kept.
        before: String,
        /// The first invalid byte.
        byte: u8,
    },
    /// The line is UTF-16 that is truncated, corrupt or missing a byte-order mark.
    #[error(
        "line {line} is invalid UTF-16 or has no byte-order mark; save or send the text as UTF-8"
    )]
    Utf16 {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The line contains a carriage return, for example because the file has CR line endings.
    #[error(
        "line {line} contains a carriage return: use LF or CRLF line endings, and write a literal \
         carriage return as \\r in double quotes"
    )]
    Return {
        /// The line number, starting at 1.
        line: usize,
    },
    /// The line exceeds the length limit.
    #[error("line {line} is longer than {limit} bytes")]
    TooLong {
        /// The line number, starting at 1.
        line: usize,
        /// The maximum line length in bytes.
        limit: usize,
    },
    /// The underlying reader failed. This ends the iteration.
    #[error("failed to read line {line}: {source}")]
    Io {
        /// The line number, starting at 1.
        line: usize,
        /// The I/O error.
        source: io::Error,
    },
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

/// An iterator over the lines of a reader, without their line endings.
///
/// Iteration continues after any error except [`LineError::Io`].
#[derive(Debug)]
pub struct TextLines<R> {
    reader: R,
    /// `None` until the first byte has been read.
    encoding: Option<Encoding>,
    /// The number of lines read so far.
    line: usize,
    limit: usize,
    failed: bool,
}

impl<R: BufRead> TextLines<R> {
    /// Reads lines of up to [`MAX_LINE`] bytes from `reader`.
    pub fn new(reader: R) -> Self {
        Self::with_limit(reader, MAX_LINE)
    }

    /// Reads lines of up to `limit` bytes from `reader`.
    pub fn with_limit(reader: R, limit: usize) -> Self {
        Self {
            reader,
            encoding: None,
            line: 0,
            limit,
            failed: false,
        }
    }

    /// Reads and decodes the next line, including its line ending. Returns `None` at EOF.
    fn line(&mut self) -> Result<Option<String>, LineError> {
        let line = self.line;
        let failed = |source| LineError::Io { line, source };
        let (reader, mut bytes) = (&mut self.reader, Vec::new());
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => *self
                .encoding
                .insert(detect(reader, &mut bytes).map_err(failed)?),
        };
        let is_long = match encoding {
            Encoding::Utf8 if bytes.ends_with(b"\n") => Ok(false),
            Encoding::Utf8 => read_line(reader, &mut bytes, self.limit),
            Encoding::Utf16(unit) => read_wide_line(reader, &mut bytes, self.limit, unit),
        };
        if is_long.map_err(failed)? {
            let limit = self.limit;
            return Err(LineError::TooLong { line, limit });
        }
        if bytes.is_empty() {
            return Ok(None);
        }
        let text = match encoding {
            Encoding::Utf8 => utf8(bytes, line)?,
            Encoding::Utf16(unit) => {
                let (pairs, rest) = bytes.as_chunks::<2>();
                let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
                let text = String::from_utf16(&units).ok().filter(|_| rest.is_empty());
                text.ok_or(LineError::Utf16 { line })?
            }
        };
        Ok(Some(text))
    }
}

impl<R: BufRead> Iterator for TextLines<R> {
    type Item = Result<String, LineError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        self.line += 1;
        let line = self.line();
        self.failed = matches!(line, Err(LineError::Io { .. }));
        let mut line = match line.transpose()? {
            Ok(line) => line,
            Err(error) => return Some(Err(error)),
        };
        line.truncate(line.trim_end_matches(['\r', '\n']).len());
        if line.contains('\r') {
            return Some(Err(LineError::Return { line: self.line }));
        }
        // Check every line, because concatenated files can have byte-order marks in the middle.
        if line.starts_with(BYTE_ORDER_MARK) {
            line.remove(0);
        }
        Some(Ok(line))
    }
}

/// Reads all lines from `reader` and joins them with `\n`.
///
/// # Errors
///
/// Returns the [`LineError`] for the first line that cannot be read.
pub fn read_text(reader: impl BufRead) -> Result<String, LineError> {
    let lines = TextLines::new(reader).collect::<Result<Vec<_>, _>>()?;
    Ok(lines.join("\n"))
}

/// Returns true for a character that an editor does not show, or shows as an ordinary space. Spaces
/// and tabs don't count.
pub fn is_invisible(character: char) -> bool {
    let has_no_width = matches!(
        character,
        '\u{ad}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | BYTE_ORDER_MARK
    );
    let is_blank = character.is_control() || character.is_whitespace();
    has_no_width || is_blank && !matches!(character, ' ' | '\t')
}

/// Returns true if `text` starts and ends with a quote of any style.
pub fn is_quoted(text: &str) -> bool {
    let quotes = ['"', '\'', '`', '“', '”', '‘', '’'];
    text.starts_with(quotes) && text.ends_with(quotes)
}

/// Removes whitespace and [invisible](is_invisible) characters from both ends of `text`.
pub fn trim_invisible(text: &str) -> &str {
    text.trim_matches(|it: char| it.is_whitespace() || is_invisible(it))
}

/// Detects the encoding from a UTF-16 byte-order mark, whose two bytes never occur in UTF-8. Any
/// consumed bytes that turn out not to be a mark are left in `read`.
fn detect(reader: &mut impl BufRead, read: &mut Vec<u8>) -> io::Result<Encoding> {
    let first = loop {
        match reader.fill_buf() {
            Ok(bytes) => break bytes.first().copied(),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    };
    if !matches!(first, Some(0xfe | 0xff)) {
        return Ok(Encoding::Utf8);
    }
    reader.take(2).read_to_end(read)?;
    let encoding = match read[..] {
        [0xff, 0xfe] => Encoding::Utf16(u16::from_le_bytes),
        [0xfe, 0xff] => Encoding::Utf16(u16::from_be_bytes),
        _ => return Ok(Encoding::Utf8),
    };
    read.clear();
    Ok(encoding)
}

/// Reads a line, including its line ending, into `line`. If it is longer than `limit` bytes, skips
/// it and returns `true`.
fn read_line(reader: &mut impl BufRead, line: &mut Vec<u8>, limit: usize) -> io::Result<bool> {
    let max = limit as u64 + 1;
    reader.take(max).read_until(b'\n', line)?;
    if line.len() <= limit || line.ends_with(b"\n") {
        return Ok(false);
    }
    while !line.is_empty() && !line.ends_with(b"\n") {
        line.clear();
        reader.take(max).read_until(b'\n', line)?;
    }
    Ok(true)
}

/// Like `read_line`, but for UTF-16.
fn read_wide_line(
    reader: &mut impl BufRead,
    line: &mut Vec<u8>,
    limit: usize,
    unit: fn([u8; 2]) -> u16,
) -> io::Result<bool> {
    let max = limit as u64 + 2;
    let mut is_long = false;
    loop {
        let before = line.len();
        reader.take(max).read_until(b'\n', line)?;
        // The `\n` byte may be the first half of a UTF-16 code unit. If so, read the second half.
        if line.len() % 2 == 1 {
            reader.take(1).read_to_end(line)?;
        }
        let is_end = line
            .last_chunk()
            .is_none_or(|last| unit(*last) == u16::from(b'\n'));
        if is_end || line.len() == before || line.len() % 2 == 1 {
            return Ok(is_long || line.len() > limit + 2);
        }
        if line.len() > limit {
            is_long = true;
            line.clear();
        }
    }
}

fn utf8(bytes: Vec<u8>, line: usize) -> Result<String, LineError> {
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = error.utf8_error().valid_up_to();
        let before = String::from_utf8_lossy(&error.as_bytes()[..valid]);
        let skipped = before.chars().count().saturating_sub(MAX_QUOTED_CHARS);
        LineError::NotUtf8 {
            line,
            before: before.chars().skip(skipped).collect(),
            byte: error.as_bytes()[valid],
        }
    })?;
    // Detect UTF-16 without a byte-order mark: in English text, every other byte is zero.
    let zeros = text.bytes().filter(|byte| *byte == 0).count();
    if zeros > 0 && zeros * 3 > text.len() {
        return Err(LineError::Utf16 { line });
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> Vec<String> {
        let lines = TextLines::with_limit(bytes, 40);
        lines
            .map(|line| line.unwrap_or_else(|error| format!("! {error}")))
            .collect()
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn all_supported_encodings_yield_the_same_lines() {
        let text = "set motd café\n\nadd hits 3\n";
        let same = ["set motd café", "", "add hits 3"];
        let dos = text.replace('\n', "\r\n");
        let marked = format!("\u{feff}{dos}");
        for bytes in [
            text.as_bytes().to_vec(),
            text.trim_end().as_bytes().to_vec(),
            dos.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(lines(&bytes), same, "{bytes:x?}");
        }
        assert_eq!(lines("\u{feff}a\n\u{feff}b".as_bytes()), ["a", "b"]);
        assert_eq!(lines(b""), [""; 0]);
        assert_eq!(read_text(marked.as_bytes()).unwrap(), text.trim_end());
    }

    #[test]
    fn reading_continues_after_an_invalid_line() {
        let output = lines(b"add hits 1\nset motd caf\xe9\nadd hits 2\n");
        assert_eq!(
            output[1],
            "! line 2 is not valid UTF-8: found byte 0xe9 after \"set motd caf\"; save or send \
             the text as UTF-8"
        );
        assert_eq!(output[2], "add hits 2");
        let output = lines(b"add hits 1\radd hits 2\r\r\nadd hits 3\r");
        assert!(
            output[0].starts_with("! line 1 contains a carriage return"),
            "{output:?}"
        );
        assert_eq!(output[1..], ["add hits 3"]);
        let long = format!("{}\nnext\n{}", "x".repeat(200), "y".repeat(41));
        let output = lines(long.as_bytes());
        assert_eq!(output[0], "! line 1 is longer than 40 bytes");
        assert_eq!(output[1], "next");
        assert_eq!(output[2], "! line 3 is longer than 40 bytes");
        assert_eq!(lines("z".repeat(40).as_bytes()), ["z".repeat(40)]);

        let unmarked = utf16("add hits 1\n", u16::to_le_bytes);
        assert!(lines(&unmarked)[0].contains("invalid UTF-16"));
        let mut long = utf16(
            &format!("\u{feff}{}\nnext", "x".repeat(99)),
            u16::to_le_bytes,
        );
        assert_eq!(lines(&long), ["! line 1 is longer than 40 bytes", "next"]);
        long.pop();
        assert!(lines(&long)[1].contains("invalid UTF-16"));
        for text in [&b"\xff\nadd hits 1"[..], b"\xfe\xfe \nadd hits 1"] {
            let output = lines(text);
            assert!(output[0].starts_with("! line 1 is not valid UTF-8: found byte 0xf"));
            assert_eq!(output[1..], ["add hits 1"]);
        }
    }

    #[test]
    fn an_io_error_ends_the_iteration() {
        struct Broken;
        impl Read for Broken {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::Error::other("unplugged"))
            }
        }
        let mut lines = TextLines::new(io::BufReader::new(Broken));
        let error = lines.next().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "failed to read line 1: unplugged");
        assert!(lines.next().is_none());
    }
}
