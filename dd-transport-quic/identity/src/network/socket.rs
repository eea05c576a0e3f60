//! UDP sockets for IPv4 and IPv6.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, Socket, Type};

/// Binds a UDP socket to `address`. A socket bound to `[::]` is dual-stack.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    enable_dual_stack(&socket, address);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Enables IPv4 on a socket for `[::]`. Otherwise a system setting decides (`net.ipv6.bindv6only`
/// on Linux).
fn enable_dual_stack(socket: &Socket, address: SocketAddr) {
    if address.is_ipv6()
        && address.ip().is_unspecified()
        && let Err(error) = socket.set_only_v6(false)
    {
        tracing::warn!(target: "dd_transport_quic::socket", %address, %error, "failed to enable dual-stack mode; nodes with an IPv4 address are unreachable");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_ipv6_socket_is_dual_stack() {
        let only_v6 = |address: &str| {
            let socket = Socket::new(Domain::IPV6, Type::DGRAM, None).unwrap();
            // Simulate a system that defaults to IPv6 only.
            socket.set_only_v6(true).unwrap();
            enable_dual_stack(&socket, address.parse().unwrap());
            socket.only_v6().unwrap()
        };
        assert!(!only_v6("[::]:0"));
        assert!(only_v6("[::1]:0"));
        let any = bind("[::]:0".parse().unwrap()).unwrap();
        let port = any.local_addr().unwrap().port();
        let other = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        other.send_to(b"hello", ("127.0.0.1", port)).unwrap();
        assert_eq!(any.recv(&mut [0; 8]).unwrap(), 5);
    }
}
