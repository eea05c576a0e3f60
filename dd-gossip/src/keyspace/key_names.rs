//! Names of keys: those that are the store's own, and those of users.

use std::ops::Bound;

use crdt_core::Name;
use crdt_core::kernel::Node;

/// The shape under which the end of a key stands: see [`lifetime`](crate::keyspace::lifetime).
pub(crate) const DEADLINE: &[u8] = b"deadline";
/// For how long the keys that begin with a prefix last, in milliseconds.
pub(crate) const IDLE: &[u8] = b"\0idle";
/// A word of this key says that keys of the store have deadlines, so that nodes follow the lives of keys.
pub(crate) const DEADLINES: &[u8] = b"\0deadlines";
/// Where the families are kept. Keys that begin so are the store's own.
pub(crate) const FAMILIES: &[u8] = b"\0owned";
/// How many [gaps](crate::replica) the memory of the cluster has had.
pub(crate) const GAPS: &[u8] = b"\0gaps";
/// Where the members are listed that have no memory left.
pub(crate) const OUT_OF_MEMORY: &[u8] = b"\0out-of-memory";
/// Where the [profiles](crate::replica) of the nodes are kept.
pub(crate) const PROFILES: &[u8] = b"\0profiles";
/// The last key merged from each [set-aside file](crate::Salvage).
pub(crate) const SALVAGED: &[u8] = b"\0salvaged";
/// Before all keys that a user names, behind all that are the store's own.
pub(crate) const FIRST: &[u8] = &[0, 0xff];

/// Returns true if a key is the store's own, and no user can name it.
pub fn is_reserved(key: &[u8]) -> bool {
    key.first() == Some(&0)
}

/// Up to `limit` keys that begin with `prefix` and come after `after`, in order.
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
