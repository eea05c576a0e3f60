//! Write errors, and validation of user-supplied keys and key prefixes.

use std::time::Duration;

use crdt_core::kernel::EditError;
use dd_gossip_keyspace::key_names::is_reserved;

use crate::config::MAX_KEY;

/// Maximum length in bytes of a prefix for owned keys or idle timeouts. The minimum is one byte.
#[doc(alias = "key prefix")]
pub const MAX_FAMILY: usize = 255;
/// Minimum idle timeout: one second, which is how often expiry is checked.
pub const MIN_IDLE: Duration = Duration::from_secs(1);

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
    /// The prefix for owned keys or an idle timeout is empty or longer than 255 bytes
    /// ([`MAX_FAMILY`]). Contains its length.
    #[error(
        "invalid key prefix length {0}: a prefix for owned keys or an idle timeout must be 1 to {MAX_FAMILY} bytes"
    )]
    Family(usize),
    /// The limit on prefixes of this kind is reached: [`MAX_FAMILIES`](crate::MAX_FAMILIES) for
    /// owned keys, [`MAX_IDLE_FAMILIES`](crate::MAX_IDLE_FAMILIES) for idle timeouts. Contains the
    /// current count.
    #[error("too many key prefixes: {0} of this kind already exist; reuse one of them")]
    TooManyFamilies(usize),
    /// The idle timeout is below one second ([`MIN_IDLE`]), so writes would expire immediately.
    #[error("idle timeout {0:?} is too short: the minimum is {MIN_IDLE:?}")]
    Idle(Duration),
    /// This node is not a member: it is a read replica, or a new node that is not ready yet.
    #[error(
        "this node is a read replica, or a new node that is still loading the data; write to a \
         member of the cluster, or wait until this node is ready"
    )]
    ReadOnly,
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
