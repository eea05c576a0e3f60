//! Replies, in the form that a client asked for: RESP2 or RESP3.

use crate::error_reply::ErrorReply;
use crate::number::float_text;

/// Bytes of the replies that wait to be written, at most. Beyond it the client is disconnected.
pub const MAX_REPLY: usize = 512 * 1024 * 1024;

/// A form of replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// The replies that wait to be written.
#[derive(Debug, Default)]
pub(super) struct Reply {
    bytes: Vec<u8>,
    pub(super) protocol: Protocol,
    is_too_large: bool,
}

impl Reply {
    pub(super) fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            ..Self::default()
        }
    }

    /// Appends replies that were written elsewhere.
    pub(super) fn append_all(&mut self, other: &Self) {
        self.append(&[&other.bytes]);
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Forgets what was written, and the room for it if that was a lot.
    pub(super) fn clear(&mut self) {
        const KEPT: usize = 64 * 1024;
        self.bytes.clear();
        self.bytes.shrink_to(KEPT);
    }

    /// Takes back everything behind a place.
    pub(super) fn truncate(&mut self, len: usize) {
        self.bytes.truncate(len);
    }

    /// Takes away everything behind a place, to go on elsewhere.
    pub(super) fn take_behind(&mut self, place: usize) -> Vec<u8> {
        self.bytes.split_off(place)
    }

    /// Appends replies that were written before.
    pub(super) fn append_raw(&mut self, bytes: &[u8]) {
        self.append(&[bytes]);
    }

    /// Returns true if something was left out, as it was beyond [`MAX_REPLY`].
    pub(super) fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    #[inline]
    fn append(&mut self, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        if self.bytes.len() + len > MAX_REPLY {
            self.is_too_large = true;
            return;
        }
        parts
            .iter()
            .for_each(|part| self.bytes.extend_from_slice(part));
    }

    fn counted(&mut self, kind: u8, n: impl itoa::Integer) {
        self.append(&[&[kind], itoa::Buffer::new().format(n).as_bytes(), b"\r\n"]);
    }

    /// A word of the protocol, such as `OK`.
    pub(super) fn word(&mut self, word: &str) {
        self.append(&[b"+", word.as_bytes(), b"\r\n"]);
    }

    /// A word of any bytes, which is one line.
    pub(super) fn word_of(&mut self, bytes: &[u8]) {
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

    pub(super) fn ok(&mut self) {
        self.word("OK");
    }

    pub(super) fn error(&mut self, error: &ErrorReply) {
        // An error is one line, whatever its text has from elsewhere.
        let text = error.to_string().replace(['\r', '\n'], " ");
        self.append(&[b"-", text.as_bytes(), b"\r\n"]);
    }

    pub(super) fn number(&mut self, n: i64) {
        self.counted(b':', n);
    }

    pub(super) fn count(&mut self, n: usize) {
        self.counted(b':', n);
    }

    pub(super) fn flag(&mut self, is_so: bool) {
        self.count(usize::from(is_so));
    }

    pub(super) fn bytes_of(&mut self, bytes: &[u8]) {
        self.counted(b'$', bytes.len());
        self.append(&[bytes, b"\r\n"]);
    }

    pub(super) fn text(&mut self, text: &str) {
        self.bytes_of(text.as_bytes());
    }

    /// Text for people.
    pub(super) fn report(&mut self, text: &str) {
        self.verbatim(b"txt", text.as_bytes());
    }

    /// Text in a format, which has three letters.
    pub(super) fn verbatim(&mut self, format: &[u8], text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bytes_of(text),
            Protocol::Resp3 => {
                let mut letters = *b"   ";
                letters
                    .iter_mut()
                    .zip(format)
                    .for_each(|(to, from)| *to = *from);
                self.counted(b'=', text.len() + 4);
                self.append(&[&letters, b":", text, b"\r\n"]);
            }
        }
    }

    pub(super) fn float(&mut self, n: f64) {
        let text = float_text(n);
        match self.protocol {
            Protocol::Resp2 => self.text(&text),
            Protocol::Resp3 => self.append(&[b",", text.as_bytes(), b"\r\n"]),
        }
    }

    /// True or false, which RESP2 has as a number.
    pub(super) fn truth(&mut self, is_so: bool) {
        match (self.protocol, is_so) {
            (Protocol::Resp2, is_so) => self.flag(is_so),
            (Protocol::Resp3, true) => self.append(&[b"#t\r\n"]),
            (Protocol::Resp3, false) => self.append(&[b"#f\r\n"]),
        }
    }

    /// A number of any length, as text.
    pub(super) fn big_number(&mut self, digits: &str) {
        match self.protocol {
            Protocol::Resp2 => self.text(digits),
            Protocol::Resp3 => self.append(&[b"(", digits.as_bytes(), b"\r\n"]),
        }
    }

    pub(super) fn nothing(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.append(&[b"$-1\r\n"]),
            Protocol::Resp3 => self.append(&[b"_\r\n"]),
        }
    }

    /// Nothing where a list would stand.
    pub(super) fn no_list(&mut self) {
        match self.protocol {
            Protocol::Resp2 => self.append(&[b"*-1\r\n"]),
            Protocol::Resp3 => self.append(&[b"_\r\n"]),
        }
    }

    pub(super) fn maybe(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bytes_of(bytes),
            None => self.nothing(),
        }
    }

    /// So many replies follow, in order.
    pub(super) fn list(&mut self, len: usize) {
        self.counted(b'*', len);
    }

    /// So many replies follow, in no order.
    pub(super) fn set(&mut self, len: usize) {
        let kind = match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => b'~',
        };
        self.counted(kind, len);
    }

    /// So many pairs of replies follow.
    pub(super) fn map(&mut self, len: usize) {
        match self.protocol {
            Protocol::Resp2 => self.counted(b'*', len * 2),
            Protocol::Resp3 => self.counted(b'%', len),
        }
    }

    /// So many replies follow that nobody asked for: a message of a channel.
    pub(super) fn push(&mut self, len: usize) {
        let kind = match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => b'>',
        };
        self.counted(kind, len);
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
    fn each_protocol_has_its_own_form() {
        let all = |reply: &mut Reply| {
            reply.map(1);
            reply.text("a");
            reply.float(1.5);
            reply.nothing();
            reply.no_list();
            reply.set(0);
            reply.push(0);
            reply.report("hi");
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
