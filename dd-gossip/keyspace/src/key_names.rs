//! Reserved key names, and helpers to tell them from user keys.

use std::ops::Bound;

use crdt_core::Name;
use crdt_core::kernel::Node;

/// The shape (type name) that holds a key's expiry record; see
/// [`expiry_record`](crate::expiry_record).
pub const DEADLINE: &[u8] = b"deadline";
/// The key under which releases up to 0.1.8 store the idle timeout of each key prefix.
pub const IDLE: &[u8] = b"\0idle";
/// A marker key. An expiry record on it signals that the store has keys with deadlines, which makes
/// nodes track key expiry.
pub const DEADLINES: &[u8] = b"\0deadlines";
/// The key that holds the prefixes of owned keys. All keys that start with this name are reserved.
pub const OWNED_PREFIXES: &[u8] = b"\0owned";
/// The key that counts gaps: occasions on which the cluster may have lost
/// confirmed writes.
pub const GAPS: &[u8] = b"\0gaps";
/// The key that lists all inventory budgets.
pub const STOCKS: &[u8] = b"\0stocks";
/// The key that records how many units of each inventory budget each process holds.
pub const HOLDINGS: &[u8] = b"\0holdings";
/// The key that lists the stocks whose units were carried over by a failed count.
pub const CARRIED: &[u8] = b"\0carried";
/// The key that lists the rate limits that may grant units again after the latest possible loss of
/// confirmed writes.
pub const REOPENED: &[u8] = b"\0reopened";
/// The key that lists the members that are out of memory.
pub const OUT_OF_MEMORY: &[u8] = b"\0out-of-memory";
/// The key that holds the nodes' profiles.
pub const PROFILES: &[u8] = b"\0profiles";
/// The key that holds the term of the primary.
pub const PRIMARY: &[u8] = b"\0primary";
/// The key that holds the latest term whose primary has begun to serve, with the events that it had.
pub const EPOCH: &[u8] = b"\0epoch";
/// The key that lists the processes which acknowledge no write without a fence, each with the last
/// of its events that has passed one.
pub const STRICT: &[u8] = b"\0strict";
/// The key that holds the term of each role.
pub const ROLES: &[u8] = b"\0roles";
/// The key that records the last key merged from each set-aside file.
pub const SALVAGED: &[u8] = b"\0salvaged";
/// A bound that sorts after all internal keys and before all user keys.
pub(crate) const USER_KEYS_START: &[u8] = &[0, 0xff];

/// Returns whether `key` is reserved for internal use and therefore not available to users.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&0)
}

/// Returns up to `limit` keys that start with `prefix` and sort after `after`, in order.
pub(crate) fn keys_of(root: &Node, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Vec<Name> {
    let from = match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    };
    let keys = root.children().iter_from(from);
    keys.map(|(key, _)| Name::new(key))
        .take_while(|key| key.starts_with(prefix))
        .take(limit)
        .collect()
}
