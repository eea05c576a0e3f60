//! General-purpose collections that are independent of replication.

pub(crate) mod capacity;
pub(crate) mod cow_map;
