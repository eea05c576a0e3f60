//! The addresses of the node's TCP servers.

use std::net::SocketAddr;
use std::{fmt, io};

use dd_listen::BoundPort;
use dd_options::address::parse_listen_address;

/// The address of one of the node's TCP servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TcpAddress {
    One(SocketAddr),
    /// A port to listen on at both the IPv4 and the IPv6 loopback address.
    Localhost(u16),
}

impl TcpAddress {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if let Some((host, port)) = text.rsplit_once(':')
            && host.eq_ignore_ascii_case("localhost")
            && let Ok(port) = port.parse()
        {
            return Ok(Self::Localhost(port));
        }
        parse_listen_address(text).map(Self::One)
    }

    pub(crate) fn is_loopback(self) -> bool {
        match self {
            Self::One(address) => address.ip().to_canonical().is_loopback(),
            Self::Localhost(_) => true,
        }
    }

    pub(crate) fn bind(self) -> io::Result<BoundPort> {
        match self {
            Self::One(address) => BoundPort::at(address),
            Self::Localhost(port) => BoundPort::localhost(port),
        }
    }
}

impl fmt::Display for TcpAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One(address) => write!(f, "{address}"),
            Self::Localhost(port) => write!(f, "localhost:{port}"),
        }
    }
}
