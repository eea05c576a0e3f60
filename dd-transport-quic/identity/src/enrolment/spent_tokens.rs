//! Tracks spent single-use tokens.

use std::collections::BTreeMap;

/// Maximum number of spent tokens to remember. Each is kept until it expires. At the limit, further
/// single-use tokens are refused.
pub const MAX_USED: usize = 4096;

/// Maps each spent token's id to its expiry time and the public key that it was used for.
#[derive(Debug, Default)]
pub(super) struct Used(BTreeMap<[u8; 16], (u64, Vec<u8>)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// The first use, or a retry with the same key in case the response was lost.
    Granted,
    Used,
    /// There is no room to record another token.
    Full,
}

impl Used {
    /// Tries to spend token `id`, which is valid until `expires`, on the public key `key`.
    pub(super) fn take(&mut self, now: u64, id: [u8; 16], expires: u64, key: &[u8]) -> Use {
        self.0.retain(|_, (expires, _)| *expires > now);
        match self.0.get(&id) {
            Some((_, by)) if by == key => Use::Granted,
            Some(_) => Use::Used,
            None if self.0.len() >= MAX_USED => Use::Full,
            None => {
                self.0.insert(id, (expires, key.to_vec()));
                Use::Granted
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: usize) -> [u8; 16] {
        (n as u128).to_be_bytes()
    }

    #[test]
    fn a_token_is_used_once_by_one_key() {
        let mut used = Used::default();
        assert_eq!(used.take(1, id(1), 10, b"a"), Use::Granted);
        assert_eq!(used.take(2, id(1), 10, b"a"), Use::Granted);
        assert_eq!(used.take(2, id(1), 10, b"b"), Use::Used);
        assert_eq!(used.take(2, id(2), 10, b"b"), Use::Granted);
    }

    #[test]
    fn memory_is_bounded_and_what_has_expired_makes_room() {
        let mut used = Used::default();
        for n in 0..MAX_USED {
            assert_eq!(used.take(1, id(n), 10, b"a"), Use::Granted);
        }
        assert_eq!(used.take(1, id(MAX_USED), 10, b"a"), Use::Full);
        assert_eq!(used.take(10, id(MAX_USED), 20, b"a"), Use::Granted);
        assert_eq!(used.0.len(), 1);
    }
}
