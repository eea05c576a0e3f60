//! The addresses that a node's options tell it to listen on, and the conflicts among them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::address::TcpAddress;
use super::options::Args;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Listener {
    pub(super) option: &'static str,
    pub(super) protocol: Protocol,
    pub(super) address: SocketAddr,
}

impl Listener {
    /// Returns `true` if the two can't both be bound.
    fn conflicts_with(&self, other: &Self) -> bool {
        let (a, b) = (self.address, other.address);
        // Other systems let a specific address take precedence over a wildcard.
        let overlaps = cfg!(target_os = "linux") && (covers(a, b.ip()) || covers(b, a.ip()));
        self.protocol == other.protocol
            && a.port() != 0
            && a.port() == b.port()
            && (a == b || overlaps)
    }
}

/// Returns the listeners that `args` asks for.
pub(super) fn of(args: &Args) -> Vec<Listener> {
    let udp = [
        ("--listen", Some(args.listen)),
        ("--enrolment", args.enrolment),
    ];
    let udp = udp.map(|(option, address)| (option, Protocol::Udp, address));
    let tcp = [
        ("--status", args.status),
        ("--metrics", args.metrics),
        ("--changes", args.changes),
        ("--redis", args.redis.redis),
        ("--redis-primary", args.redis.redis_primary),
    ];
    let tcp = tcp.map(|(option, address)| (option, Protocol::Tcp, address.map(required_address)));
    let all = udp.into_iter().chain(tcp);
    all.filter_map(|(option, protocol, address)| {
        Some(Listener {
            option,
            protocol,
            address: address?,
        })
    })
    .collect()
}

/// Fails if two of `listeners` need the same port.
pub(super) fn check_distinct(listeners: &[Listener]) -> Result<(), String> {
    for (index, second) in listeners.iter().enumerate() {
        if let Some(first) = listeners[..index]
            .iter()
            .find(|it| it.conflicts_with(second))
        {
            return Err(format!(
                "{} and {} both use port {}: give each its own",
                first.option,
                second.option,
                first.address.port()
            ));
        }
    }
    Ok(())
}

/// Returns the address without which the server does not start. `localhost` works without IPv6.
fn required_address(address: TcpAddress) -> SocketAddr {
    match address {
        TcpAddress::One(address) => address,
        TcpAddress::Localhost(port) => (Ipv4Addr::LOCALHOST, port).into(),
    }
}

/// Returns `true` if `wildcard` is an unspecified address that includes `ip`. `[::]` includes IPv4.
fn covers(wildcard: SocketAddr, ip: IpAddr) -> bool {
    wildcard.ip().is_unspecified() && (wildcard.is_ipv6() || ip.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_overlap_conflict() {
        let listener = |protocol, address: &str| Listener {
            option: "--option",
            protocol,
            address: address.parse().unwrap(),
        };
        let on_linux = cfg!(target_os = "linux");
        for (a, b, conflicts) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("127.0.0.1:1", "[::1]:1", false),
            ("0.0.0.0:1", "[::1]:1", false),
            ("0.0.0.0:1", "127.0.0.1:1", on_linux),
            ("127.0.0.1:1", "[::]:1", on_linux),
        ] {
            let first = listener(Protocol::Tcp, a);
            let same = check_distinct(&[first, listener(Protocol::Tcp, b)]);
            assert_eq!(same.is_err(), conflicts, "{a} and {b}");
            check_distinct(&[first, listener(Protocol::Udp, b)]).unwrap();
        }
    }
}
