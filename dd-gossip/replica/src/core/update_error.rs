//! Write errors, and validation of user-supplied keys and key prefixes.

use crdt_core::kernel::EditError;
use dd_gossip_keyspace::key_names::is_reserved;

use crate::config::MAX_KEY;

/// Maximum length in bytes of a prefix for owned keys. The minimum is one byte.
#[doc(alias = "key prefix")]
pub const MAX_FAMILY: usize = 255;

/// The reason why an update or a key was rejected. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The key is empty or longer than 1024 bytes ([`MAX_KEY`]). Contains its length.
    #[error("invalid key length {0}: must be 1 to {MAX_KEY} bytes")]
    Key(usize),
    /// The key starts with a zero byte. Such keys are reserved for the store.
    #[error("keys that start with a zero byte are reserved for the store")]
    Reserved,
    /// The prefix for owned keys is empty or longer than 255 bytes ([`MAX_FAMILY`]). Contains its
    /// length.
    #[error(
        "invalid key prefix length {0}: a prefix for owned keys must be 1 to {MAX_FAMILY} bytes"
    )]
    Family(usize),
    /// There are already [`MAX_FAMILIES`](crate::MAX_FAMILIES) prefixes for owned keys. Contains the
    /// current count.
    #[error("too many prefixes for owned keys: {0} already exist; reuse one of them")]
    TooManyFamilies(usize),
    /// This node is a read replica.
    #[error("this node is a read replica: write to a member of the cluster")]
    ReadOnly,
    /// Only the primary may change this key.
    #[doc(hidden)]
    #[error("this node is not the primary: write through the Redis port")]
    NotPrimary,
    /// This node is a candidate that has not become a member yet.
    #[error("this node is still loading the data: retry later, or use another node")]
    NotReady,
    /// The key has expired here, but another node may have extended it. See
    /// [`Replica::renew_horizon`](crate::Replica::renew_horizon).
    #[error("the key has expired on this node, which can't tell whether another has extended it")]
    ExpiryUnconfirmed,
    /// The store that runs this replica has stopped. The replica itself never returns this.
    #[error("the store was stopped")]
    Stopped,
    /// A value limit was exceeded.
    #[error(transparent)]
    Edit(#[from] EditError),
}

/// Validates a user-supplied key, as every write does.
///
/// Reads such as [`Replica::view`](crate::Replica::view) accept any key. Under an invalid key they
/// find nothing, except for the store's internal data.
///
/// # Errors
///
/// Returns [`UpdateError::Key`] if `key` is empty or too long, and [`UpdateError::Reserved`] if it
/// starts with a zero byte.
#[inline]
pub fn check_key(key: &[u8]) -> Result<(), UpdateError> {
    if !(1..=MAX_KEY).contains(&key.len()) {
        Err(UpdateError::Key(key.len()))
    } else if is_reserved(key) {
        Err(UpdateError::Reserved)
    } else {
        Ok(())
    }
}

/// Validates a new key prefix, given that `count` prefixes exist and `max` are allowed.
pub(crate) fn check_prefix(prefix: &[u8], count: usize, max: usize) -> Result<(), UpdateError> {
    if !(1..=MAX_FAMILY).contains(&prefix.len()) {
        Err(UpdateError::Family(prefix.len()))
    } else if is_reserved(prefix) {
        Err(UpdateError::Reserved)
    } else if count >= max {
        Err(UpdateError::TooManyFamilies(count))
    } else {
        Ok(())
    }
}
