//! Shared benchmark code: deterministic test data, and traits that abstract over the CRDTs of
//! different libraries.

#[cfg(feature = "libraries")]
pub mod others;
pub mod ours;
pub mod subject;

/// Maps sequential numbers to values that are spread over the whole 64-bit range.
pub fn spread(at: u64) -> u64 {
    at.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
