//! An incremental parser for commands, in both RESP array and inline form.
//!
//! We don't use `redis-protocol`, because it parses arbitrary replies: it starts over whenever more
//! bytes arrive, and recurses into nested arrays without a depth limit. Commands are flat, so this
//! parser can resume where it stopped. It allocates memory only for data that has arrived, never
//! for an announced length.

use std::ops::Range;

use dd_redis_types::limits::{MAX_ARGUMENTS, MAX_STRING};
use smallvec::SmallVec;

/// Maximum size of one command, in bytes.
pub const MAX_REQUEST: usize = 2 * MAX_STRING;
/// Capacity of the argument list to retain between commands.
const RETAINED_ARGS: usize = 16;
/// Maximum size in bytes of an inline command or a length header.
const MAX_LINE: usize = 64 * 1024;

/// The stricter limits that apply before a client has authenticated.
const UNAUTHENTICATED: Limits = Limits {
    arguments: 10,
    argument: 16 * 1024,
};
const AUTHENTICATED: Limits = Limits {
    arguments: MAX_ARGUMENTS,
    argument: MAX_STRING,
};

#[derive(Clone, Copy)]
struct Limits {
    arguments: usize,
    argument: usize,
}

/// A protocol error, after which the connection is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {0}")]
pub struct Malformed(&'static str);

/// A command's name followed by its arguments.
pub type Argv<'a> = SmallVec<&'a [u8], 8>;

/// A connection's input buffer and parser state.
#[derive(Debug, Default)]
pub struct Requests {
    bytes: Vec<u8>,
    /// Offset at which the current command starts.
    start: usize,
    /// Offset up to which the input has been parsed.
    at: usize,
    arguments: Vec<Range<usize>>,
    /// The number of arguments still expected.
    expected: Option<usize>,
    /// The length of the next argument, once its header has been parsed.
    len: Option<usize>,
    /// The result of parsing the current command, or `None` while it is incomplete.
    next: Option<Result<(), Malformed>>,
}

impl Requests {
    /// Returns the buffer to append input to, after making room in it.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        const READ_CAPACITY: usize = 16 * 1024;
        if self.start == self.bytes.len() {
            self.bytes.clear();
            self.bytes.shrink_to(READ_CAPACITY);
            (self.start, self.at) = (0, 0);
        } else if self.start >= self.bytes.len() / 2 {
            // Reclaim the space of commands that have been consumed.
            self.bytes.drain(..self.start);
            self.at -= self.start;
            let start = std::mem::take(&mut self.start);
            let moved = self.arguments.iter_mut();
            moved.for_each(|range| *range = range.start - start..range.end - start);
        }
        self.bytes.reserve(READ_CAPACITY);
        &mut self.bytes
    }

    /// Returns the number of buffered bytes.
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the memory that the unconsumed input needs, in bytes.
    #[inline]
    pub fn pending_bytes(&self) -> usize {
        let per_argument = size_of::<Range<usize>>() + size_of::<&[u8]>();
        self.bytes.len() - self.start + self.arguments.len() * per_argument
    }

    /// Returns `true` if there is unconsumed input, such as a partial command.
    #[inline]
    pub fn is_incomplete(&self) -> bool {
        self.start < self.bytes.len()
    }

    /// Returns `true` if more input follows the current command.
    #[inline]
    pub fn is_followed(&self) -> bool {
        self.at < self.bytes.len()
    }

    /// Returns a separate parser for up to `max` bytes of the input that has not been consumed.
    pub fn lookahead(&self, max: usize) -> Self {
        let rest = &self.bytes[self.start..];
        Self {
            bytes: rest[..rest.len().min(max)].to_vec(),
            ..Self::default()
        }
    }

    /// Iterates over the words at two `positions` of each buffered command, without parsing the
    /// commands in full. A word that the command lacks is empty. Ends early at anything unusual,
    /// and may be wrong if the input is malformed.
    pub fn words_at(&self, positions: [usize; 2]) -> impl Iterator<Item = [&[u8]; 2]> {
        let mut rest = &self.bytes[self.start..];
        std::iter::from_fn(move || {
            let count = skip_header(&mut rest, b'*')?;
            let mut words = [&[][..]; 2];
            for at in 0..count {
                let len = skip_header(&mut rest, b'$')?;
                if let Some(slot) = positions.iter().position(|wanted| *wanted == at) {
                    words[slot] = rest.get(..len)?;
                }
                rest = rest.get(len + 2..)?;
            }
            Some(words)
        })
    }

    /// Parses the next command without consuming it. Returns `true` if it is complete.
    #[inline]
    pub fn parse_next(&mut self, is_authenticated: bool) -> Result<bool, Malformed> {
        let limits = if is_authenticated {
            AUTHENTICATED
        } else {
            UNAUTHENTICATED
        };
        while self.next.is_none() {
            match self.read(limits) {
                Ok(false) => return Ok(false),
                // Skip empty lines and empty arrays.
                Ok(true) if self.arguments.is_empty() => self.consume(),
                read => self.next = Some(read.map(drop)),
            }
        }
        self.next.unwrap_or(Ok(())).map(|()| true)
    }

    /// Returns the current command's name and arguments. It remains current until it is
    /// [consumed](Self::consume).
    #[inline]
    pub fn argv(&self) -> Argv<'_> {
        let mut argv = Argv::with_capacity(self.arguments.len());
        for range in &self.arguments {
            argv.push(&self.bytes[range.clone()]);
        }
        argv
    }

    /// Consumes the current command.
    #[inline]
    pub fn consume(&mut self) {
        self.start = self.at;
        (self.expected, self.next) = (None, None);
        self.arguments.clear();
        self.arguments.shrink_to(RETAINED_ARGS);
    }

    /// Consumes and returns the next command, or returns `None` if it is incomplete.
    #[inline]
    pub fn next(&mut self, is_authenticated: bool) -> Result<Option<Argv<'_>>, Malformed> {
        if !self.parse_next(is_authenticated)? {
            return Ok(None);
        }
        (self.start, self.expected, self.next) = (self.at, None, None);
        let bytes = &self.bytes;
        let argv = self
            .arguments
            .drain(..)
            .map(|range| &bytes[range])
            .collect();
        self.arguments.shrink_to(RETAINED_ARGS);
        Ok(Some(argv))
    }

    /// Continues parsing the current command. Returns `true` if it is complete.
    fn read(&mut self, limits: Limits) -> Result<bool, Malformed> {
        let mut expected = match self.expected {
            Some(expected) => expected,
            None if self.bytes.get(self.at) == Some(&b'*') => {
                let Some(count) = self.number("too big mbulk count string")? else {
                    return Ok(false);
                };
                let count = count.filter(|count| *count <= limits.arguments as i64);
                let count = count.ok_or(Malformed("invalid multibulk length"))?;
                usize::try_from(count).unwrap_or(0)
            }
            None => return self.read_inline(),
        };
        while expected > 0 {
            self.expected = Some(expected);
            let len = match self.len {
                Some(len) => len,
                None => {
                    let is_length = self.bytes.get(self.at) == Some(&b'$');
                    let Some(len) = self.number("too big bulk count string")? else {
                        return Ok(false);
                    };
                    if !is_length {
                        return Err(Malformed("expected '$' before the length of an argument"));
                    }
                    let len = len.and_then(|len| usize::try_from(len).ok());
                    if len.is_some_and(|len| len > MAX_STRING) {
                        return Err(Malformed(
                            "invalid bulk length: an argument must be smaller than 64 MiB",
                        ));
                    }
                    let len = len.filter(|len| *len <= limits.argument);
                    len.ok_or(Malformed("invalid bulk length"))?
                }
            };
            self.len = Some(len);
            if self.at + len - self.start > MAX_REQUEST {
                return Err(Malformed("the command is too long"));
            }
            if self.bytes.len() < self.at + len + 2 {
                return Ok(false);
            }
            self.arguments.push(self.at..self.at + len);
            self.at += len + 2;
            self.len = None;
            expected -= 1;
        }
        Ok(true)
    }

    /// Consumes a length header, and returns the number after its type byte. Returns `None` if the
    /// line is incomplete, and `Some(None)` if it does not contain a number.
    #[inline]
    fn number(&mut self, too_long: &'static str) -> Result<Option<Option<i64>>, Malformed> {
        let digit = |digit: u8| i64::from(digit - b'0');
        // Fast path for one or two digits. Every argument has a header, and nearly all are short.
        let (number, len) = match self.bytes[self.at..] {
            [b'$' | b'*', ones @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(ones), 4),
            [
                b'$' | b'*',
                tens @ b'0'..=b'9',
                ones @ b'0'..=b'9',
                b'\r',
                b'\n',
                ..,
            ] => (10 * digit(tens) + digit(ones), 5),
            _ => {
                let line = self.line(too_long)?;
                let parse = |digits| std::str::from_utf8(digits).ok()?.parse().ok();
                return Ok(line.map(|line| parse(self.bytes[line].get(1..)?)));
            }
        };
        self.at += len;
        Ok(Some(Some(number)))
    }

    /// Consumes a line and returns its range without the terminator, or `None` if it is incomplete.
    fn line(&mut self, too_long: &'static str) -> Result<Option<Range<usize>>, Malformed> {
        let rest = &self.bytes[self.at..];
        let rest = &rest[..rest.len().min(MAX_LINE)];
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            if rest.len() == MAX_LINE {
                return Err(Malformed(too_long));
            }
            return Ok(None);
        };
        let start = self.at;
        self.at += end + 1;
        let is_return = end > 0 && rest[end - 1] == b'\r';
        Ok(Some(start..start + end - usize::from(is_return)))
    }

    /// Parses an inline command: space-separated words, as typed into a terminal. Quoted words may
    /// contain spaces, and double quotes also allow escapes such as `\n` and `\x00`.
    fn read_inline(&mut self) -> Result<bool, Malformed> {
        const UNBALANCED: Malformed = Malformed("unbalanced quotes in request");
        let Some(line) = self.line("too big inline request")? else {
            return Ok(false);
        };
        let (mut at, bytes) = (line.start, &mut self.bytes[..line.end]);
        let is_space = |byte: &u8| byte.is_ascii_whitespace();
        while at < bytes.len() {
            if is_space(&bytes[at]) {
                at += 1;
                continue;
            }
            // Unescape in place, since the result is never longer than the input.
            let (start, mut end, mut quote) = (at, at, None);
            while at < bytes.len() {
                let (byte, rest) = (bytes[at], &bytes[at + 1..]);
                at += 1;
                let byte = match (quote, byte) {
                    (None, byte) if is_space(&byte) => break,
                    (None, b'"' | b'\'') => {
                        quote = Some(byte);
                        continue;
                    }
                    (Some(quoted), byte) if byte == quoted => {
                        if !rest.first().is_none_or(is_space) {
                            return Err(UNBALANCED);
                        }
                        quote = None;
                        break;
                    }
                    (Some(b'"'), b'\\') if !rest.is_empty() => {
                        let (byte, len) = escaped(rest);
                        at += len;
                        byte
                    }
                    (Some(_), b'\\') if rest.first() == Some(&b'\'') => {
                        at += 1;
                        b'\''
                    }
                    (_, byte) => byte,
                };
                bytes[end] = byte;
                end += 1;
            }
            if quote.is_some() {
                return Err(UNBALANCED);
            }
            self.arguments.push(start..end);
        }
        Ok(true)
    }
}

/// Decodes the escape sequence after a backslash. Returns the byte and the number of input bytes
/// used.
fn escaped(rest: &[u8]) -> (u8, usize) {
    if let [b'x', digits @ ..] = rest
        && let Some(digits) = digits.get(..2)
        && let [Some(high), Some(low)] = [digits[0], digits[1]].map(|d| (d as char).to_digit(16))
    {
        return ((high * 16 + low) as u8, 3);
    }
    let byte = match rest[0] {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    };
    (byte, 1)
}

/// Reads a line that consists of `mark` and a number of up to seven digits from the front of `rest`.
#[inline]
fn skip_header(rest: &mut &[u8], mark: u8) -> Option<usize> {
    let digits = rest.strip_prefix(&[mark])?;
    let mut number = 0;
    for (at, byte) in digits.iter().enumerate().take(8) {
        if !byte.is_ascii_digit() {
            *rest = digits.get(at + 2..)?;
            return Some(number);
        }
        number = 10 * number + usize::from(byte - b'0');
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_found_in_all_complete_commands() {
        let mut requests = Requests::default();
        requests.buffer().extend_from_slice(
            b"*4\r\n$4\r\nZADD\r\n$1\r\nz\r\n$1\r\n1\r\n$1\r\nm\r\n\
              *2\r\n$3\r\nGET\r\n$1\r\nk\r\n*2\r\n$3\r\nGET\r\n$9\r\nk",
        );
        let words: Vec<_> = requests.words_at([1, 3]).collect();
        assert_eq!(words, [[&b"z"[..], b"m"], [b"k", b""]]);
    }

    /// Parses all commands in `bytes`, feeding the parser `piece` bytes at a time.
    fn read(bytes: &[u8], piece: usize) -> Result<Vec<Vec<Vec<u8>>>, Malformed> {
        let (mut requests, mut all) = (Requests::default(), Vec::new());
        for piece in bytes.chunks(piece) {
            requests.buffer().extend_from_slice(piece);
            while let Some(command) = requests.next(true)? {
                all.push(command.into_iter().map(<[u8]>::to_vec).collect());
            }
        }
        assert!(!requests.is_incomplete());
        Ok(all)
    }

    #[test]
    fn commands_are_parsed_from_chunks_of_any_size() {
        let bytes =
            b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n\r\n*0\r\n PING  'a b' \r\n*1\r\n$0\r\n\r\nquit\n";
        let expected: Vec<Vec<Vec<u8>>> = [
            vec!["GET", "a\r\nb"],
            vec!["PING", "a b"],
            vec![""],
            vec!["quit"],
        ]
        .iter()
        .map(|command| command.iter().map(|arg| arg.as_bytes().to_vec()).collect())
        .collect();
        for piece in 1..bytes.len() + 1 {
            assert_eq!(
                read(bytes, piece).as_ref(),
                Ok(&expected),
                "in pieces of {piece}"
            );
        }
    }

    #[test]
    fn inline_commands_support_quotes_and_escapes() {
        let typed = br#"SET "a \x00\n\"" 'it\'s \n' a"b" "" x\n
"#;
        let argv = read(typed, typed.len()).unwrap().remove(0);
        let expected: [&[u8]; 6] = [b"SET", b"a \0\n\"", b"it's \\n", b"ab", b"", b"x\\n"];
        assert_eq!(argv, expected);
    }

    #[test]
    fn malformed_input_is_a_protocol_error() {
        for bytes in [
            "*1048577\r\n",
            "*x\r\n",
            "*1\r\n:1\r\n",
            "*1\r\n$-1\r\n",
            "*1\r\n$99999999999\r\n",
            "*1\r\n$99999999999999999999999999\r\n",
            "say 'it\r\n",
            "say 'it'self\r\n",
        ] {
            let mut requests = Requests::default();
            requests.buffer().extend_from_slice(bytes.as_bytes());
            assert!(requests.next(true).is_err(), "{bytes:?}");
        }
        let mut requests = Requests::default();
        requests.buffer().resize(MAX_LINE, b'a');
        assert!(requests.next(true).is_err());
    }

    #[test]
    fn unauthenticated_clients_have_stricter_limits() {
        for bytes in ["*11\r\n", "*1\r\n$16385\r\n"] {
            let next = |is_authenticated| {
                let mut requests = Requests::default();
                requests.buffer().extend_from_slice(bytes.as_bytes());
                requests
                    .next(is_authenticated)
                    .map(|command| command.is_some())
            };
            assert_eq!(next(true), Ok(false));
            assert!(next(false).is_err());
        }
    }

    #[test]
    fn announced_length_is_not_preallocated() {
        let mut requests = Requests::default();
        requests
            .buffer()
            .extend_from_slice(b"*1000000\r\n$60000000\r\n");
        assert_eq!(requests.next(true), Ok(None));
        assert!(requests.bytes.capacity() < 100_000 && requests.arguments.capacity() == 0);
    }
}
