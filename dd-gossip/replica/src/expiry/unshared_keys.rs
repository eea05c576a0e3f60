//! The keys that a replica has created while no peer was connected.
//!
//! No other node has seen their contents, so none can have extended them, and an edit may clear them
//! without a [horizon](super::horizon). The contents alone don't show that: a write can replace an
//! entry that other nodes have.

use std::collections::BTreeSet;
use std::sync::Arc;

use crdt_core::Name;

use crate::core::Core;
use crate::expiry::Expiry;

/// Maximum size of the keys in one generation, in bytes, which is about 40 000 short ones.
const MAX_GENERATION_BYTES: usize = 1 << 20;

/// The most recently created keys. Forgetting one only makes an edit fail needlessly.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnsharedKeys {
    current: BTreeSet<Name>,
    current_bytes: usize,
    previous: BTreeSet<Name>,
}

impl UnsharedKeys {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.current.contains(key) || self.previous.contains(key)
    }

    fn insert(&mut self, key: Name) {
        if self.current_bytes >= MAX_GENERATION_BYTES {
            (self.previous, self.current_bytes) = (std::mem::take(&mut self.current), 0);
        }
        let bytes = key.footprint();
        if self.current.insert(key) {
            self.current_bytes += bytes;
        }
    }
}

impl Expiry {
    /// Starts to record new keys if no peer is connected.
    pub(super) fn update_unshared_keys(&mut self, core: &Core) {
        match core.peers.is_empty() || core.peers.values().any(|peer| peer.connected) {
            true => self.forget_unshared_keys(),
            false => _ = self.unshared_keys.get_or_insert_default(),
        }
    }

    /// Forgets the recorded keys, because a peer has connected.
    pub(crate) fn forget_unshared_keys(&mut self) {
        self.unshared_keys = None;
    }

    /// Records that a transaction has edited `key`, which had no visible value.
    pub(crate) fn record_unshared_key(&mut self, key: Name) {
        if let Some(keys) = &mut self.unshared_keys {
            Arc::make_mut(keys).insert(key);
        }
    }
}
