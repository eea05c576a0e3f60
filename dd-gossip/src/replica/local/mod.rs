//! Operations of the local application and its disk: reads, writes, transactions and persistence.

pub(super) mod disk;
pub(super) mod transaction;
pub(super) mod update_error;
pub(super) mod writes;
