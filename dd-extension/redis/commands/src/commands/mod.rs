//! Handlers for the commands that operate on keys.

pub mod aggregates;
pub mod bits;
mod compact;
pub mod dump;
pub(crate) mod encode;
mod float_increments;
pub mod groups;
pub mod hashes;
pub mod keys;
pub mod lists;
pub mod pops;
mod ranges;
pub mod reading;
mod scan;
pub mod sets;
pub mod sketches;
pub mod sort;
pub mod sorted_sets;
pub(crate) mod stream_dump;
pub mod stream_info;
pub mod stream_reads;
pub mod streams;
pub mod strings;
pub mod throttle;
mod value;
