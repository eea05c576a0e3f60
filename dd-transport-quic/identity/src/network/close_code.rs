//! Application error codes that tell the peer why a connection was closed.

use quinn::{Connection, ConnectionError, VarInt};

/// Maximum length in bytes of a close reason that we send or display, so that it fits in one
/// packet.
pub(super) const MAX_REASON: usize = 400;

/// The reason for closing a connection. Code 0 is unused, because quinn sends it when a connection
/// is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// The sender is shutting down and has sent everything, or is acknowledging the peer's
    /// shutdown.
    Bye = 1,
    /// The peer's identity was rejected.
    Refused = 2,
    /// The two nodes are already connected.
    Duplicate = 3,
    /// A newer connection between the two nodes replaced this one.
    Replaced = 4,
    /// The peer violated the protocol.
    Violation = 5,
    /// A limit has been reached.
    Busy = 6,
    /// The transport was dropped without a graceful close.
    Dropped = 7,
    /// The handshake timed out.
    Slow = 8,
    /// Another process is running under the peer's name.
    Namesake = 9,
}

impl CloseCode {
    /// Closes `connection` with this code and `reason`, which is truncated if necessary.
    pub fn close(self, connection: &Connection, reason: &str) {
        connection.close(self.into(), clip(reason).as_bytes());
    }

    /// Returns `true` if `code` is the wire value of this close code.
    pub fn is(self, code: VarInt) -> bool {
        code == self.into()
    }

    /// Returns `true` if `error` means that the peer closed the connection with this code.
    pub fn has_closed(self, error: &ConnectionError) -> bool {
        matches!(error, ConnectionError::ApplicationClosed(close) if self.is(close.error_code))
    }

    /// Returns `true` if a new connection would probably fail in the same way.
    pub fn is_fault(self) -> bool {
        !matches!(
            self,
            Self::Bye | Self::Duplicate | Self::Replaced | Self::Dropped
        )
    }

    /// Returns `true` if the peer closed the connection for a reason that is likely to recur.
    pub fn is_fault_of(error: &ConnectionError) -> bool {
        let faults = [
            Self::Refused,
            Self::Violation,
            Self::Busy,
            Self::Slow,
            Self::Namesake,
        ];
        faults.iter().any(|code| code.has_closed(error))
    }
}

impl From<CloseCode> for VarInt {
    fn from(code: CloseCode) -> Self {
        Self::from_u32(code as u32)
    }
}

/// Truncates `text` to at most `MAX_REASON` bytes, at a character boundary.
fn clip(text: &str) -> &str {
    let mut end = text.len().min(MAX_REASON);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reasons_are_truncated_at_a_character_boundary() {
        assert_eq!(clip("short"), "short");
        let long = "x".repeat(MAX_REASON - 1) + "é";
        assert_eq!(clip(&long).len(), MAX_REASON - 1);
    }
}
