//! Whether Redis would store a collection in a compact encoding, with its default limits.
//!
//! We have no such encodings, but clients can observe them: `OBJECT ENCODING` names them, and one
//! scan call returns a compact value whole. Each function takes the elements of a collection.

use crdt_core::Crdt;
use crdt_core::kernel::ChildrenRef;
use dd_redis_types::number::integer;
use dd_redis_types::{Text, bytes_of};

/// Maximum number of fields in a listpack-encoded hash.
const MAX_LISTPACK_FIELDS: usize = 512;
/// Maximum number of members in a listpack-encoded set or sorted set.
const MAX_LISTPACK_MEMBERS: usize = 128;
/// Maximum size of a listpack element, in bytes.
const MAX_LISTPACK_VALUE: usize = 64;
/// Maximum number of members in an intset.
const MAX_INTSET_MEMBERS: usize = 512;

/// Returns whether a hash fits into a listpack.
pub(super) fn fields_fit_listpack(fields: ChildrenRef<'_>) -> bool {
    fields.len() <= MAX_LISTPACK_FIELDS
        && fields.iter().all(|(name, node)| {
            is_short(name) && bytes_of(&Text::view(Some(node))).is_ok_and(|value| is_short(&value))
        })
}

/// Returns whether a set or sorted set fits into a listpack. Sets have that encoding since Redis
/// 7.2.
pub(super) fn members_fit_listpack(members: ChildrenRef<'_>) -> bool {
    members.len() <= MAX_LISTPACK_MEMBERS && members.iter().all(|(name, _)| is_short(name))
}

/// Returns whether a set fits into an intset.
pub(super) fn members_fit_intset(members: ChildrenRef<'_>) -> bool {
    members.len() <= MAX_INTSET_MEMBERS && members.iter().all(|(name, _)| integer(name).is_some())
}

fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= MAX_LISTPACK_VALUE
}
