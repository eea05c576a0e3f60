//! UDP sockets for IPv4 and IPv6.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use socket2::{Domain, Protocol, SockRef, Socket, Type};

/// The receive buffer that a node asks for, in bytes. It holds the packets that arrive while the
/// node is busy, which at 400 Mbit/s may then take 80 ms. A dropped packet slows the sender down.
const RECEIVE_BUFFER: usize = 4 * 1024 * 1024;

/// Binds a UDP socket to `address`. A socket bound to `[::]` is dual-stack.
pub fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::DGRAM, Some(Protocol::UDP))?;
    enable_dual_stack(&socket, address);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Raises the receive buffer of `socket` to 4 MiB, or as far as the system allows.
pub fn enlarge_receive_buffer(socket: &UdpSocket) -> io::Result<()> {
    // Linux lowers the size to `net.core.rmem_max`, even if that is below the default. So we first
    // try it on another socket.
    let trial = Socket::new(Domain::for_address(socket.local_addr()?), Type::DGRAM, None)?;
    let socket = SockRef::from(socket);
    let (current, mut size) = (socket.recv_buffer_size()?, RECEIVE_BUFFER);
    // macOS and the BSDs refuse a size above their limit.
    while size > current && trial.set_recv_buffer_size(size).is_err() {
        size /= 2;
    }
    if trial.recv_buffer_size()? > current {
        socket.set_recv_buffer_size(size)?;
    }
    Ok(())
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
    #[cfg(target_os = "linux")]
    fn the_receive_buffer_grows_up_to_the_limit_of_the_system() {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let send_buffer = SockRef::from(&socket).send_buffer_size().unwrap();
        enlarge_receive_buffer(&socket).unwrap();
        // Some containers hide this file. The limit is then at least the default.
        let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max");
        let limit = limit.map_or(212_992, |text| text.trim().parse().unwrap());
        let socket = SockRef::from(&socket);
        // Linux doubles the size, to allow for its overhead.
        assert!(socket.recv_buffer_size().unwrap() >= 2 * RECEIVE_BUFFER.min(limit));
        assert_eq!(socket.send_buffer_size().unwrap(), send_buffer);
    }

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
