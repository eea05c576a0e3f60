//! Tracks spent single-use tokens.

use std::collections::BTreeMap;

/// Maximum number of spent tokens to remember. Each is kept until it expires. At the limit, further
/// single-use tokens are refused.
pub const MAX_USED: usize = 4096;

/// Maps each spent token's id to its expiry time and the public key that it was used for.
#[derive(Debug, Default)]
pub(super) struct SpentTokens(BTreeMap<[u8; 16], (u64, Vec<u8>)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpendResult {
    /// The first use, or a retry with the same key in case the response was lost.
    Granted,
    Used,
    /// There is no room to record another token.
    Full,
}

impl SpentTokens {
    /// Tries to spend token `id`, which is valid until `expires`, on the public key `key`.
    pub(super) fn take(&mut self, now: u64, id: [u8; 16], expires: u64, key: &[u8]) -> SpendResult {
        self.0.retain(|_, (expires, _)| *expires > now);
        match self.0.get(&id) {
            Some((_, by)) if by == key => SpendResult::Granted,
            Some(_) => SpendResult::Used,
            None if self.0.len() >= MAX_USED => SpendResult::Full,
            None => {
                self.0.insert(id, (expires, key.to_vec()));
                SpendResult::Granted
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
        let mut used = SpentTokens::default();
        assert_eq!(used.take(1, id(1), 10, b"a"), SpendResult::Granted);
        assert_eq!(used.take(2, id(1), 10, b"a"), SpendResult::Granted);
        assert_eq!(used.take(2, id(1), 10, b"b"), SpendResult::Used);
        assert_eq!(used.take(2, id(2), 10, b"b"), SpendResult::Granted);
    }

    #[test]
    fn memory_is_bounded_and_expired_tokens_are_evicted() {
        let mut used = SpentTokens::default();
        for n in 0..MAX_USED {
            assert_eq!(used.take(1, id(n), 10, b"a"), SpendResult::Granted);
        }
        assert_eq!(used.take(1, id(MAX_USED), 10, b"a"), SpendResult::Full);
        assert_eq!(used.take(10, id(MAX_USED), 20, b"a"), SpendResult::Granted);
        assert_eq!(used.0.len(), 1);
    }
}
