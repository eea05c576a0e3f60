//! Parses the addresses that a node listens on.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

/// Parses a local socket address, resolving the host name if there is one.
///
/// # Errors
///
/// Returns a message with the expected format.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    const EXPECTED_FORMAT: &str = "\
        expected a host and port, such as 127.0.0.1:7400, localhost:7400 or [::1]:7400; use \
        [::]:7400 to listen on all interfaces";
    if let Ok(address) = text.parse() {
        return Ok(with_ipv4_fallback(address, has_ipv6));
    }
    let port = text
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse::<u16>()));
    let Some((host, Ok(_))) = port else {
        return Err(format!("invalid socket address: {EXPECTED_FORMAT}"));
    };
    if host.is_empty() || host.contains(':') {
        return Err(format!("invalid socket address: {EXPECTED_FORMAT}"));
    }
    let addresses = text.to_socket_addrs();
    let addresses = addresses
        .map_err(|error| format!("failed to resolve {host}: {error}; {EXPECTED_FORMAT}"))?;
    // Prefer IPv4, which other nodes dial by default.
    let addresses: Vec<_> = addresses.collect();
    let first = addresses.iter().find(|address| address.is_ipv4());
    let first = first.or(addresses.first()).copied();
    first.ok_or_else(|| format!("{host} does not resolve to any address; {EXPECTED_FORMAT}"))
}

/// Replaces `[::]` with `0.0.0.0` on a system without IPv6, so that `[::]` works on every host.
fn with_ipv4_fallback(address: SocketAddr, has_ipv6: fn() -> bool) -> SocketAddr {
    if address.ip() == Ipv6Addr::UNSPECIFIED && !has_ipv6() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}

fn has_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ipv6_wildcard_falls_back_to_ipv4() {
        let used = |text: &str, has_ipv6: fn() -> bool| {
            with_ipv4_fallback(text.parse().unwrap(), has_ipv6).to_string()
        };
        assert_eq!(used("[::]:7400", || true), "[::]:7400");
        assert_eq!(used("[::]:7400", || false), "0.0.0.0:7400");
        assert_eq!(used("[::1]:7400", || false), "[::1]:7400");
    }

    #[test]
    fn host_names_are_resolved() {
        for text in ["localhost:7400", "127.0.0.1:7400"] {
            assert_eq!(
                parse_listen_address(text).unwrap().to_string(),
                "127.0.0.1:7400"
            );
        }
        assert!(parse_listen_address("[::1]:7400").unwrap().is_ipv6());
        for text in [
            "7400",
            ":7400",
            "localhost",
            "::1:7400",
            "",
            "localhost:http",
        ] {
            let error = parse_listen_address(text).unwrap_err();
            assert!(
                error.contains("localhost:7400 or [::1]:7400"),
                "{text}: {error}"
            );
        }
    }
}
