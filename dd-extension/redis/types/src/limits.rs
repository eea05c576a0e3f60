//! Limits and sizes that the Redis server, its protocol and the RDB format share.

/// Maximum size of a string in bytes: the maximum payload size, minus room for a header.
pub const MAX_STRING: usize = 64 * 1024 * 1024 - 64;
/// Maximum number of arguments in one command.
pub const MAX_ARGUMENTS: usize = 1024 * 1024;
/// Maximum number of delivered but unacknowledged entries per group. A group only reaches this
/// limit if its consumers never acknowledge, and would otherwise grow until memory runs out.
pub const MAX_PENDING: usize = 1_000_000;
/// Maximum number of stream entries per block, as in Redis. Approximate trimming (`~`) removes
/// whole blocks.
pub const BLOCK: usize = 100;
/// Bytes that each argument or element counts for, on top of its content.
pub const ELEMENT_OVERHEAD: usize = 24;
