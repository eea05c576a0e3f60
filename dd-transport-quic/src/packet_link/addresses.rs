//! Translates between the addresses of a link and the socket addresses that quinn sees.
//!
//! Anyone on the link can claim any sender address, so the table is bounded and evicts the oldest.
//! The addresses that we dial or have authenticated are pinned, so a flood can't cut off a peer.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};

/// Maximum number of addresses in each of the two generations. Together they take at most 6 MB.
const GENERATION_SIZE: usize = 8192;
/// The discard-only prefix `100::/64` (RFC 6666), so that a stand-in is no machine's address.
const STAND_IN_PREFIX: u128 = 0x100 << 112;

/// Link addresses by their stand-ins.
#[derive(Default)]
pub(super) struct AddressTable {
    /// A stand-in is a keyed hash, so an evicted address gets the same one again, and a sender
    /// can't choose an address that collides with another.
    hasher: RandomState,
    recent: HashMap<SocketAddr, Arc<str>>,
    old: HashMap<SocketAddr, Arc<str>>,
    /// One entry per connection or connection attempt.
    pinned: HashMap<SocketAddr, Weak<str>>,
}

impl AddressTable {
    /// Records `address` as recently used, and returns its stand-in.
    pub(super) fn insert(&mut self, address: &str) -> SocketAddr {
        let hash = u128::from(self.hasher.hash_one(address));
        let socket = (Ipv6Addr::from_bits(STAND_IN_PREFIX | hash), 1).into();
        if !self.recent.contains_key(&socket) {
            if self.recent.len() >= GENERATION_SIZE {
                self.old = mem::take(&mut self.recent);
            }
            self.recent.insert(socket, address.into());
        }
        socket
    }

    pub(super) fn get(&self, socket: SocketAddr) -> Option<Arc<str>> {
        let pinned = self.pinned.get(&socket).and_then(Weak::upgrade);
        pinned.or_else(|| self.recent.get(&socket).or(self.old.get(&socket)).cloned())
    }

    /// Keeps the address behind `socket` for as long as the result or a clone of it lives.
    pub(super) fn pin(&mut self, socket: SocketAddr) -> Option<Arc<str>> {
        self.pinned.retain(|_, pin| pin.strong_count() > 0);
        let address = self.get(socket)?;
        self.pinned.insert(socket, Arc::downgrade(&address));
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flood(table: &mut AddressTable) {
        for number in 0..3 * GENERATION_SIZE {
            table.insert(&number.to_string());
            assert!(table.recent.len() + table.old.len() <= 2 * GENERATION_SIZE);
        }
    }

    #[test]
    fn a_flood_evicts_all_but_the_pinned_addresses() {
        let mut table = AddressTable::default();
        let (peer, stranger) = (table.insert("peer"), table.insert("stranger"));
        let pin = table.pin(peer);
        flood(&mut table);
        assert_eq!(table.get(peer).as_deref(), Some("peer"));
        assert_eq!(table.get(stranger), None);

        drop(pin);
        assert_eq!(table.get(peer), None);
        assert_eq!(table.insert("stranger"), stranger);
        assert!(table.pin(stranger).is_some());
        assert_eq!(table.pinned.len(), 1);
    }
}
