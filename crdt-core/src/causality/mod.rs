//! Causality tracking: event ids (dots), and the sets of events that a replica has seen.

pub(crate) mod context;
pub(crate) mod id;
mod origins;
pub(crate) mod seals;
pub(crate) mod seqs;
pub(crate) mod version_vector;
