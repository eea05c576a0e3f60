//! Encodes replies in RESP2 or RESP3, whichever the client selected.

use dd_redis_types::number::float_text;

use crate::error_reply::ErrorReply;
use crate::memory::{NoRoom, Reserver, SMALL, STEP};

/// Maximum number of bytes of replies buffered for one client. A client that exceeds it is
/// disconnected.
pub const MAX_REPLY: usize = 512 * 1024 * 1024;

/// The version of the Redis protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default for a new connection.
    #[default]
    Resp2,
    /// Adds types such as maps, sets, floats and pushes. Clients select it with `HELLO 3`.
    Resp3,
}

/// A buffer of encoded replies that have not been sent yet.
#[derive(Debug, Default)]
pub struct Reply {
    bytes: Vec<u8>,
    /// The version in which the next replies are encoded.
    pub protocol: Protocol,
    memory: Reserver,
    /// The length up to which `bytes` may grow before the size and memory limits are checked again.
    allowed: usize,
    is_too_large: bool,
    /// Whether output was dropped because a reservation failed.
    is_refused: bool,
}

impl Reply {
    /// Creates a buffer that is only limited by [`MAX_REPLY`].
    #[inline]
    pub fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            ..Self::default()
        }
    }

    /// Creates a buffer that reserves its space from `memory`.
    #[inline]
    pub fn within(memory: &Reserver, protocol: Protocol) -> Self {
        Self {
            memory: memory.clone(),
            ..Self::new(protocol)
        }
    }

    /// Returns the handle from which the buffer reserves its space.
    #[inline]
    pub fn memory(&self) -> &Reserver {
        &self.memory
    }

    /// Appends the replies buffered in `other`. If this buffer is empty, nothing is copied.
    pub fn append_all(&mut self, other: Self) {
        self.is_too_large |= other.is_too_large;
        self.is_refused |= other.is_refused;
        if self.bytes.is_empty() {
            self.bytes = other.bytes;
        } else {
            self.append(&[&other.bytes]);
        }
    }

    /// Returns the encoded replies.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Empties the buffer and releases any excess capacity.
    #[inline]
    pub fn clear(&mut self) {
        const RETAINED_CAPACITY: usize = 64 * 1024;
        self.bytes.clear();
        self.bytes.shrink_to(RETAINED_CAPACITY);
        (self.allowed, self.is_refused) = (SMALL, false);
    }

    /// Discards everything after the first `len` bytes.
    #[inline]
    pub fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
    }

    /// Removes and returns everything from `offset` on, so that a reply can be inserted
    /// there.
    pub fn split_off(&mut self, offset: usize) -> Vec<u8> {
        self.bytes.split_off(offset)
    }

    /// Appends already encoded replies.
    #[inline]
    pub fn append_raw(&mut self, bytes: &[u8]) {
        self.append(&[bytes]);
    }

    /// Returns `true` if output was dropped, for lack of memory or because it would have exceeded
    /// [`MAX_REPLY`]. The buffer must not be sent in that case.
    #[inline]
    pub fn is_too_large(&self) -> bool {
        self.is_too_large || self.is_refused
    }

    /// Fails if output was dropped for lack of memory since the last call. The caller must then
    /// [truncate](Self::truncate) the incomplete reply.
    #[inline]
    pub fn take_refusal(&mut self) -> Result<(), NoRoom> {
        match std::mem::take(&mut self.is_refused) {
            true => Err(NoRoom),
            false => Ok(()),
        }
    }

    /// Returns `true` if the buffer may grow to `len` bytes, and records the reason otherwise.
    #[cold]
    fn make_room(&mut self, len: usize) -> bool {
        if len > MAX_REPLY {
            self.is_too_large = true;
            return false;
        }
        let allowed = if len <= SMALL { SMALL } else { len + STEP };
        // Reserve the whole length, because the vector is copied when it runs out of capacity.
        self.is_refused = self.is_refused || self.memory.reserve(allowed).is_err();
        self.allowed = if self.is_refused {
            0
        } else {
            allowed.min(MAX_REPLY)
        };
        !self.is_refused
    }

    #[inline]
    fn append(&mut self, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let len = self.bytes.len() + len;
        if len > self.allowed && !self.make_room(len) {
            return;
        }
        parts
            .iter()
            .for_each(|part| self.bytes.extend_from_slice(part));
    }

    #[inline]
    fn header(&mut self, kind: u8, n: impl itoa::Integer) {
        self.append(&[&[kind], itoa::Buffer::new().format(n).as_bytes(), b"\r\n"]);
    }

    /// Writes a simple string, such as `OK`.
    #[inline]
    pub fn simple_string(&mut self, text: &str) {
        self.append(&[b"+", text.as_bytes(), b"\r\n"]);
    }

    /// Writes arbitrary bytes as a simple string, replacing line breaks with spaces.
    pub fn simple_bytes(&mut self, bytes: &[u8]) {
        let line = |byte: &u8| {
            if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                *byte
            }
        };
        let bytes: Vec<u8> = bytes.iter().map(line).collect();
        self.append(&[b"+", &bytes, b"\r\n"]);
    }

    /// Writes `OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.simple_string("OK");
    }

    /// Writes an error.
    pub fn error(&mut self, error: &ErrorReply) {
        // An error must be a single line, but its text may include external input.
        let text = error.to_string().replace(['\r', '\n'], " ");
        self.append(&[b"-", text.as_bytes(), b"\r\n"]);
    }

    /// Writes a signed integer.
    #[inline]
    pub fn integer(&mut self, n: i64) {
        self.header(b':', n);
    }

    /// Writes an unsigned integer.
    #[inline]
    pub fn count(&mut self, n: usize) {
        self.header(b':', n);
    }

    /// Writes the integer 1 or 0.
    #[inline]
    pub fn flag(&mut self, value: bool) {
        self.count(usize::from(value));
    }

    /// Writes a bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len());
        self.append(&[bytes, b"\r\n"]);
    }

    /// Writes `text` as a bulk string.
    #[inline]
    pub fn bulk_str(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    /// Writes human-readable text as a verbatim string.
    pub fn verbatim_text(&mut self, text: &str) {
        self.verbatim(b"txt", text.as_bytes());
    }

    /// Writes a verbatim string with the three-letter `format`, or a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &[u8], text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => {
                let mut letters = *b"   ";
                letters
                    .iter_mut()
                    .zip(format)
                    .for_each(|(to, from)| *to = *from);
                self.header(b'=', text.len() + 4);
                self.append(&[&letters, b":", text, b"\r\n"]);
            }
        }
    }

    /// Writes a float, or a bulk string in RESP2.
    pub fn float(&mut self, n: f64) {
        let text = float_text(n);
        match self.protocol {
            Protocol::Resp2 => self.bulk_str(&text),
            Protocol::Resp3 => self.append(&[b",", text.as_bytes(), b"\r\n"]),
        }
    }

    /// Writes a boolean, or an integer in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.protocol, value) {
            (Protocol::Resp2, value) => self.flag(value),
            (Protocol::Resp3, true) => self.append(&[b"#t\r\n"]),
            (Protocol::Resp3, false) => self.append(&[b"#f\r\n"]),
        }
    }

    /// Writes a big number, or a bulk string in RESP2.
    pub fn big_number(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.bulk_str(digits),
            Protocol::Resp3 => self.append(&[b"(", digits.as_bytes(), b"\r\n"]),
        }
    }

    /// Writes a null in place of a bulk string.
    #[inline]
    pub fn null(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.append(&[b"$-1\r\n"]),
            Protocol::Resp3 => self.append(&[b"_\r\n"]),
        }
    }

    /// Writes a null array.
    #[inline]
    pub fn null_array(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.append(&[b"*-1\r\n"]),
            Protocol::Resp3 => self.append(&[b"_\r\n"]),
        }
    }

    /// Writes a bulk string, or a null if `bytes` is `None`.
    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// Writes the header of an array with `len` elements.
    #[inline]
    pub fn array(&mut self, len: usize) {
        self.header(b'*', len);
    }

    /// Writes the header of a set with `len` elements.
    #[inline]
    pub fn set(&mut self, len: usize) {
        let kind = match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => b'~',
        };
        self.header(kind, len);
    }

    /// Writes the header of a map with `len` key-value pairs.
    #[inline]
    pub fn map(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.header(b'*', len * 2),
            Protocol::Resp3 => self.header(b'%', len),
        }
    }

    /// Writes the header of an out-of-band push with `len` elements, such as a pub/sub message.
    #[inline]
    pub fn push(&mut self, len: usize) {
        let kind = match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => b'>',
        };
        self.header(kind, len);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(protocol: Protocol, write: impl Fn(&mut Reply)) -> String {
        let mut reply = Reply {
            protocol,
            ..Reply::default()
        };
        write(&mut reply);
        String::from_utf8(reply.bytes).unwrap()
    }

    #[test]
    fn replies_are_encoded_in_resp2_and_resp3() {
        let all = |reply: &mut Reply| {
            reply.map(1);
            reply.bulk_str("a");
            reply.float(1.5);
            reply.null();
            reply.null_array();
            reply.set(0);
            reply.push(0);
            reply.verbatim_text("hi");
        };
        let resp2 = "*2\r\n$1\r\na\r\n$3\r\n1.5\r\n$-1\r\n*-1\r\n*0\r\n*0\r\n$2\r\nhi\r\n";
        assert_eq!(written(Protocol::Resp2, all), resp2);
        let resp3 = "%1\r\n$1\r\na\r\n,1.5\r\n_\r\n_\r\n~0\r\n>0\r\n=6\r\ntxt:hi\r\n";
        assert_eq!(written(Protocol::Resp3, all), resp3);
    }

    #[test]
    fn an_error_is_one_line() {
        let error = ErrorReply::new("ERR no 'a\r\nb'".to_owned());
        let written = written(Protocol::Resp2, |reply| reply.error(&error));
        assert_eq!(written, "-ERR no 'a  b'\r\n");
    }
}
