//! Turns quinn and TLS errors into readable messages that suggest a remedy.

use crdt_core::printable;
use dd_gossip_types::PEER_SHUT_DOWN;
use quinn::{ConnectionError, TransportErrorCode};

use crate::network::close_code::{CloseCode, MAX_REASON};

/// The QUIC error codes that carry TLS alerts (RFC 9001, section 4.8).
const TLS_ALERTS: std::ops::Range<u64> = 0x100..0x200;

/// Returns a human-readable explanation of why a connection ended.
pub fn connection_error(error: &ConnectionError) -> String {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            let reason = peer_text(&close.reason);
            let code = close.error_code;
            if CloseCode::Bye.is(code) {
                PEER_SHUT_DOWN.to_owned()
            } else if CloseCode::Dropped.is(code) {
                "the peer stopped without a clean close".to_owned()
            } else if CloseCode::Refused.is(code) || CloseCode::Namesake.is(code) {
                format!("the peer refused this node: {reason}")
            } else if reason.is_empty() {
                format!("the peer aborted the connection (code {code})")
            } else {
                format!("the peer closed the connection: {reason}")
            }
        }
        ConnectionError::ConnectionClosed(close) => match alert(close.error_code) {
            Some(alert) => format!("the peer refused this node: {}", refused_by_peer(alert)),
            None if close.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                "the peer is not accepting connections: it is shutting down or has too many \
                 handshakes in flight"
                    .to_owned()
            }
            None if close.error_code == TransportErrorCode::APPLICATION_ERROR => {
                "the connection was closed during the handshake, possibly because the peer exited \
                 during startup; see the peer's log"
                    .to_owned()
            }
            None => format!(
                "the peer closed the connection: {}",
                peer_text(close.to_string().as_bytes())
            ),
        },
        ConnectionError::TransportError(local) => match alert(local.code) {
            Some(alert) => {
                format!(
                    "{} ({})",
                    refused_locally(alert),
                    peer_text(local.reason.as_bytes())
                )
            }
            None => format!("QUIC protocol violation: {local}"),
        },
        ConnectionError::TimedOut => {
            "nothing was received from the peer within the idle timeout; check that its process \
             is running and that UDP passes between the machines in both directions"
                .to_owned()
        }
        ConnectionError::Reset => "the peer restarted and reset the connection".to_owned(),
        ConnectionError::LocallyClosed => "this node closed the connection".to_owned(),
        ConnectionError::VersionMismatch => {
            "the peer supports none of our QUIC versions; is it another service?".to_owned()
        }
        ConnectionError::CidsExhausted => "too many connections on this socket".to_owned(),
    }
}

/// Returns `true` if `error` means that the peer is unreachable or no longer accepts connections.
pub fn is_away(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::TimedOut | ConnectionError::Reset => true,
        ConnectionError::ConnectionClosed(close) => {
            // `APPLICATION_ERROR` comes from a process that exits during startup.
            let codes = [
                TransportErrorCode::CONNECTION_REFUSED,
                TransportErrorCode::APPLICATION_ERROR,
            ];
            codes.contains(&close.error_code)
        }
        other => CloseCode::Bye.has_closed(other) || CloseCode::Dropped.has_closed(other),
    }
}

fn alert(code: TransportErrorCode) -> Option<u8> {
    let code = u64::from(code);
    TLS_ALERTS.contains(&code).then_some((code & 0xff) as u8)
}

/// Explains a TLS alert that the peer sent to us.
fn refused_by_peer(alert: u8) -> String {
    match alert {
        48 => "our certificate is not signed by an authority that the peer trusts; configure both \
             nodes with the same authority (or the same secret and cluster name)"
            .to_owned(),
        45 => "our certificate, or the authority that issued it, has expired or isn't valid yet \
             according to the peer's clock; issue a new one from a valid authority, or correct \
             the clocks"
            .to_owned(),
        44 => "our certificate was revoked; issue a new one".to_owned(),
        42 => "our certificate does not match the node or cluster that the peer expected; correct \
             the address, node name or cluster name in the peer's configuration"
            .to_owned(),
        43 => "our certificate doesn't allow both server and client use; get a new one \
               from the cluster's CA"
            .to_owned(),
        51 => "our certificate's signature was rejected: the peer trusts another authority of the \
             same name; configure both nodes with the same authority (or the same secret)"
            .to_owned(),
        116 => "this node presented no certificate".to_owned(),
        120 => "the peer uses a different protocol or protocol version".to_owned(),
        other => format!("TLS alert {other}"),
    }
}

/// Explains a TLS alert that we sent to the peer.
fn refused_locally(alert: u8) -> String {
    match alert {
        48 => "the peer's certificate is not signed by an authority that this node trusts; \
             configure both nodes with the same authority (or the same secret and cluster name)"
            .to_owned(),
        45 => {
            "the peer's certificate, or the authority that issued it, has expired or isn't valid \
             yet; issue a new one from a valid authority, or correct the clocks"
                .to_owned()
        }
        44 => "the peer's certificate was revoked".to_owned(),
        42 => "the peer's certificate does not match the expected node or cluster; correct the \
             address, node name or cluster name in the configuration"
            .to_owned(),
        43 => "the peer's certificate doesn't allow both server and client use; get a new one \
               from the cluster's CA"
            .to_owned(),
        51 => "the peer's certificate is signed by another authority of the same name; configure \
             both nodes with the same authority (or the same secret)"
            .to_owned(),
        116 => "the peer presented no certificate; is it a node of this cluster?".to_owned(),
        120 => "the peer uses a different protocol or protocol version".to_owned(),
        other => format!("rejected the peer with TLS alert {other}"),
    }
}

/// Truncates and escapes text from a peer so that it is safe to log.
fn peer_text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_REASON)]);
    printable(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_a_peer_is_escaped_and_truncated() {
        assert_eq!(peer_text(b"a\n\x1b[31mb"), r"a\n\u001b[31mb");
        assert!(peer_text(&[0xff; 5000]).chars().count() <= MAX_REASON);
    }

    #[test]
    fn close_reasons_have_distinct_messages() {
        let close = |code, reason: &'static str| {
            connection_error(&ConnectionError::ApplicationClosed(
                quinn::ApplicationClose {
                    error_code: code,
                    reason: reason.into(),
                },
            ))
        };
        assert_eq!(close(CloseCode::Bye.into(), ""), "the peer shut down");
        assert!(close(CloseCode::Refused.into(), "who").contains("refused this node: who"));
        assert!(connection_error(&ConnectionError::TimedOut).contains("UDP"));
    }
}
