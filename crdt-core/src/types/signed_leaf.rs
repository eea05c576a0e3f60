//! A leaf of "plus" and "minus" entries in which a minus wins, shared by `DwFlag` and
//! `RemoveWinsSet`.
//!
//! Every write replaces all the entries it has seen at the leaf, so a minus is an ordinary live dot
//! and needs no special handling. A plus has no payload, so it costs no more than a set element.

use crate::kernel::{Cursor, NodeRef, Value, ValueRef};

const MINUS: &[u8] = b"-";

/// Returns `true` if `node` has at least one live plus and no live minus.
pub(super) fn is_on(node: NodeRef<'_>) -> bool {
    let mut signs = node.entries().map(|entry| entry.value == ValueRef::Unit);
    node.has_entries() && signs.all(|plus| plus)
}

pub(super) fn write_plus(cursor: &mut Cursor<'_>) {
    cursor.write(Value::Unit);
}

pub(super) fn write_minus(cursor: &mut Cursor<'_>) {
    cursor.write_bytes(MINUS);
}
