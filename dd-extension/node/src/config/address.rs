//! Parses the addresses that the node listens on.

use std::net::{SocketAddr, ToSocketAddrs};

/// Parses a local socket address, resolving the host name if there is one.
pub(crate) fn own_address(text: &str) -> Result<SocketAddr, String> {
    const LOOKS: &str = "expected a host and port, such as 127.0.0.1:7400, localhost:7400 or [::1]:7400; use \
         0.0.0.0:7400 to listen on all interfaces";
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let port = text
        .rsplit_once(':')
        .map(|(host, port)| (host, port.parse::<u16>()));
    let Some((host, Ok(_))) = port else {
        return Err(format!("invalid socket address: {LOOKS}"));
    };
    if host.is_empty() || host.contains(':') {
        return Err(format!("invalid socket address: {LOOKS}"));
    }
    let addresses = text.to_socket_addrs();
    let addresses =
        addresses.map_err(|error| format!("failed to resolve {host}: {error}; {LOOKS}"))?;
    // Prefer IPv4, which other nodes dial by default.
    let addresses: Vec<_> = addresses.collect();
    let first = addresses.iter().find(|address| address.is_ipv4());
    let first = first.or(addresses.first()).copied();
    first.ok_or_else(|| format!("{host} does not resolve to any address; {LOOKS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stands_for_an_address() {
        for text in ["localhost:7400", "127.0.0.1:7400"] {
            assert_eq!(own_address(text).unwrap().to_string(), "127.0.0.1:7400");
        }
        assert!(own_address("[::1]:7400").unwrap().is_ipv6());
        for text in [
            "7400",
            ":7400",
            "localhost",
            "::1:7400",
            "",
            "localhost:http",
        ] {
            let error = own_address(text).unwrap_err();
            assert!(
                error.contains("localhost:7400 or [::1]:7400"),
                "{text}: {error}"
            );
        }
    }
}
