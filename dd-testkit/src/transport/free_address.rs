//! Picks listen addresses before they are bound.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU16, Ordering};

/// These ports are below the ephemeral range, so the OS will not assign them to another socket that
/// binds port 0.
const PORTS: Range<u16> = 10_000..30_000;

/// Returns a loopback address with an unused UDP port, different on each call in this process. The
/// port stays free until something binds it explicitly.
///
/// # Errors
///
/// Fails if a socket cannot be created or no port is free.
pub fn free_address() -> io::Result<SocketAddr> {
    static HANDED_OUT: AtomicU16 = AtomicU16::new(0);
    let all = u32::from(PORTS.end - PORTS.start);
    // Concurrent processes start at different offsets.
    let begin = std::process::id().wrapping_mul(64);
    let mut last = None;
    for _ in PORTS {
        let issued = HANDED_OUT.fetch_add(1, Ordering::Relaxed);
        let at = begin.wrapping_add(u32::from(issued)) % all;
        let at = u16::try_from(at).expect("the offset is within the port range");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS.start + at));
        match UdpSocket::bind(address) {
            Ok(_) => return Ok(address),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| io::ErrorKind::AddrInUse.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_unique_and_outside_the_ephemeral_range() {
        let taken = free_address().unwrap();
        let _socket = UdpSocket::bind(taken).unwrap();
        let issued: Vec<_> = (0..100).map(|_| free_address().unwrap()).collect();
        assert!(!issued.contains(&taken));
        let different: std::collections::BTreeSet<_> = issued.iter().collect();
        assert_eq!(different.len(), issued.len());
        assert!(issued.iter().all(|address| PORTS.contains(&address.port())));
    }
}
