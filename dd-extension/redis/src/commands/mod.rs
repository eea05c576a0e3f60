//! Handlers for the commands that operate on keys.

pub(crate) mod aggregates;
pub(crate) mod bits;
pub(crate) mod dump;
pub(crate) mod encode;
pub(crate) mod groups;
pub(crate) mod hashes;
pub(crate) mod keys;
pub(crate) mod lists;
pub(crate) mod pops;
mod ranges;
pub(crate) mod reading;
mod scan;
pub(crate) mod sets;
pub(crate) mod sketches;
pub(crate) mod sort;
pub(crate) mod sorted_sets;
pub(crate) mod stream_dump;
pub(crate) mod stream_info;
pub(crate) mod stream_reads;
pub(crate) mod streams;
pub(crate) mod strings;
pub(crate) mod throttle;
mod value;
