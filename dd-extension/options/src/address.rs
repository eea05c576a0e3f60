//! Parses the addresses that a node listens on, and lists of seeds.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use crate::text::trim_invisible;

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

/// Returns the seeds in `list`, if it is a list of `host:port` in any common notation: separated
/// by commas, semicolons or whitespace, and optionally in quotes and brackets.
///
/// Otherwise the caller keeps the text as it is. It may be an address on a link, or its error
/// should quote what the user wrote.
pub fn parse_seeds(list: &str) -> Option<Vec<String>> {
    let list = trim_invisible(list);
    // An IPv6 address ends with its port, and not with the bracket.
    let inner = list.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let is_separator = |it: char| it.is_whitespace() || matches!(it, ',' | ';');
    let items = inner.unwrap_or(list).split(is_separator);
    let items = items.map(|item| trim_invisible(item).trim_matches(['"', '\'']));
    let seeds = Vec::from_iter(items.filter(|it| !it.is_empty()).map(str::to_owned));
    let has_host_and_port = |seed: &String| {
        let is_name = |(host, port): (&str, &str)| !host.is_empty() && port.parse::<u16>().is_ok();
        seed.parse::<SocketAddr>().is_ok() || seed.split_once(':').is_some_and(is_name)
    };
    (!seeds.is_empty() && seeds.iter().all(has_host_and_port)).then_some(seeds)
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

    #[test]
    fn seeds_are_only_split_if_each_has_a_host_and_a_port() {
        for list in [
            "[::1]:1,b:2",
            " [::1]:1  b:2\u{a0}",
            "[::1]:1; b:2;",
            "[::1]:1\r\nb:2\n",
            r#"["[::1]:1", "b:2"]"#,
            "[[::1]:1 b:2]",
        ] {
            assert_eq!(parse_seeds(list).unwrap(), ["[::1]:1", "b:2"], "{list}");
        }
        for other in ["", "[]", "[::1]", "::1:7400", "a b:2", "shop floor;a@1"] {
            assert_eq!(parse_seeds(other), None, "{other}");
        }
    }
}
