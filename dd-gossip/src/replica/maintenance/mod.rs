//! Background work that keeps the state small and intact.

pub(super) mod counter_inheritance;
pub(super) mod scrub;
pub(super) mod sealing;
pub(super) mod tombstone_gc;
