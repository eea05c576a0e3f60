//! IP and socket addresses as elements. The encodings sort as the addresses do.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use crate::Element;

/// Implements the rest of [`Element`] for a type whose only encoding is that of `encode_part`.
macro_rules! self_delimiting {
    ($shape:literal) => {
        fn shape(out: &mut String) {
            out.push_str($shape);
        }

        fn encode(&self, out: &mut Vec<u8>) {
            self.encode_part(out);
        }

        fn decode(mut bytes: &[u8]) -> Option<Self> {
            Self::decode_part(&mut bytes).filter(|_| bytes.is_empty())
        }
    };
}

impl Element for Ipv4Addr {
    self_delimiting!("ipv4_addr");

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.to_bits().encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        u32::decode_part(bytes).map(Self::from_bits)
    }
}

impl Element for Ipv6Addr {
    self_delimiting!("ipv6_addr");

    fn encode_part(&self, out: &mut Vec<u8>) {
        self.to_bits().encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        u128::decode_part(bytes).map(Self::from_bits)
    }
}

impl Element for SocketAddrV4 {
    self_delimiting!("socket_addr_v4");

    fn encode_part(&self, out: &mut Vec<u8>) {
        (*self.ip(), self.port()).encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        let (ip, port) = Element::decode_part(bytes)?;
        Some(Self::new(ip, port))
    }
}

/// As with `==`, addresses that differ in their flow information or scope ID are different.
impl Element for SocketAddrV6 {
    self_delimiting!("socket_addr_v6");

    fn encode_part(&self, out: &mut Vec<u8>) {
        (*self.ip(), self.port(), self.flowinfo(), self.scope_id()).encode_part(out);
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        let (ip, port, flowinfo, scope_id) = Element::decode_part(bytes)?;
        Some(Self::new(ip, port, flowinfo, scope_id))
    }
}

impl Element for IpAddr {
    self_delimiting!("ip_addr");

    fn encode_part(&self, out: &mut Vec<u8>) {
        match *self {
            Self::V4(address) => (4u8, address).encode_part(out),
            Self::V6(address) => (6u8, address).encode_part(out),
        }
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        match u8::decode_part(bytes)? {
            4 => Element::decode_part(bytes).map(Self::V4),
            6 => Element::decode_part(bytes).map(Self::V6),
            _ => None,
        }
    }
}

impl Element for SocketAddr {
    self_delimiting!("socket_addr");

    fn encode_part(&self, out: &mut Vec<u8>) {
        match *self {
            Self::V4(address) => (4u8, address).encode_part(out),
            Self::V6(address) => (6u8, address).encode_part(out),
        }
    }

    fn decode_part(bytes: &mut &[u8]) -> Option<Self> {
        match u8::decode_part(bytes)? {
            4 => Element::decode_part(bytes).map(Self::V4),
            6 => Element::decode_part(bytes).map(Self::V6),
            _ => None,
        }
    }
}
