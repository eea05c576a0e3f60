//! Decides when a key is announced as `expired`: once, and only when the [horizon](crate::horizon)
//! shows that no other node has extended it.
//!
//! The store reports an expired key twice: when it hides the value, and when it deletes it.

use std::collections::BTreeMap;

use crdt_core::{Name, holds};
use dd_store::MAX_PENDING_KEYS;

/// The expired store keys that the notifier knows of, each with its deadline. Both maps hold at
/// most [`MAX_PENDING_KEYS`].
#[derive(Default)]
pub(super) struct Expirations {
    /// Keys whose deadlines are not believed yet. One that does not fit is announced when its value
    /// is deleted.
    held: BTreeMap<Name, u64>,
    announced: BTreeMap<Name, u64>,
    /// The latest deadline that was dropped from `announced` to make room.
    forgotten: Option<u64>,
}

impl Expirations {
    /// Handles a value that is stored but has passed `deadline`. Returns whether to announce it.
    pub(super) fn handle_hidden(&mut self, key: &Name, deadline: u64, believed_until: u64) -> bool {
        self.held.remove(key);
        if deadline <= believed_until || !holds!("expired-event-waits-for-horizon") {
            return self.announce(key, deadline);
        }
        if self.held.len() < MAX_PENDING_KEYS {
            self.held.insert(key.clone(), deadline);
        }
        false
    }

    /// Handles a value that was deleted after `deadline`. Returns whether to announce it.
    pub(super) fn handle_deleted(&mut self, key: &Name, deadline: u64) -> bool {
        let was_held = self.held.remove(key).is_some();
        let may_repeat =
            Some(deadline) <= self.forgotten && holds!("forgotten-expiry-is-not-repeated");
        (was_held || !may_repeat) && self.announce(key, deadline)
    }

    /// Forgets `key`, because it is alive or was evicted.
    pub(super) fn remove(&mut self, key: &Name) {
        self.held.remove(key);
        self.announced.remove(key);
    }

    /// Returns the deadline with which `key` is held or was announced.
    pub(super) fn deadline(&self, key: &Name) -> Option<u64> {
        let held = self.held.get(key);
        held.or_else(|| self.announced.get(key)).copied()
    }

    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Returns the held keys in the order of their deadlines.
    pub(super) fn held(&self) -> Vec<Name> {
        let mut held: Vec<_> = self.held.iter().collect();
        held.sort_by_key(|(_, deadline)| **deadline);
        held.into_iter().map(|(key, _)| key.clone()).collect()
    }

    /// Records that `key` is announced. Returns `false` if it already was.
    fn announce(&mut self, key: &Name, deadline: u64) -> bool {
        if self.announced.get(key) == Some(&deadline) {
            return false;
        }
        if self.announced.len() >= MAX_PENDING_KEYS {
            self.forgotten = std::mem::take(&mut self.announced).into_values().max();
        }
        self.announced.insert(key.clone(), deadline);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: usize) -> Name {
        Name::new(&n.to_be_bytes())
    }

    #[test]
    fn more_expired_keys_than_are_remembered_are_announced_once() {
        let mut expirations = Expirations::default();
        for n in 0..=MAX_PENDING_KEYS {
            assert!(expirations.handle_hidden(&key(n), 1, 1));
        }
        assert!(expirations.announced.len() <= MAX_PENDING_KEYS);
        for n in 0..=MAX_PENDING_KEYS {
            assert!(!expirations.handle_deleted(&key(n), 1));
        }
        assert!(expirations.handle_deleted(&key(0), 2));
    }

    #[test]
    fn key_that_cannot_be_held_is_announced_when_it_is_deleted() {
        let mut expirations = Expirations::default();
        for n in 0..=MAX_PENDING_KEYS {
            assert!(!expirations.handle_hidden(&key(n), 2, 1));
        }
        assert_eq!(expirations.held().len(), MAX_PENDING_KEYS);
        assert!(expirations.handle_deleted(&key(MAX_PENDING_KEYS), 2));
    }
}
