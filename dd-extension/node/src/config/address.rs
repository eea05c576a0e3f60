//! Parses the addresses that the node listens on.

use std::net::{SocketAddr, ToSocketAddrs};

/// Parses a local socket address, resolving the host name if there is one.
pub(crate) fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    const EXPECTED_FORMAT: &str = "\
        expected a host and port, such as 127.0.0.1:7400, localhost:7400 or [::1]:7400; use \
        0.0.0.0:7400 to listen on all interfaces";
    if let Ok(address) = text.parse() {
        return Ok(address);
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

#[cfg(test)]
mod tests {
    use super::*;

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
