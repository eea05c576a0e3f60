//! Units, the deltas that replicas exchange: their events, atomic groups and wire encoding.

pub(super) mod atomic_group;
pub(super) mod atomic_groups;
pub(super) mod codec;
pub(super) mod expansion;
pub(super) mod reader;
pub(super) mod sibling_codec;
pub(super) mod unit;
pub(super) mod writer;
