//! Sessions and rate limits for web services that are built on tower, such as those using axum.
//!
//! Use them as `dd_extension::tower`, which requires the `tower` feature. The `dd-tower` crate that
//! implements them has no stable API of its own.
//!
//! [`Sessions`] is a session store for `tower-sessions` 0.15, and [`RateLimitLayer`] limits the
//! requests of each client across all nodes. The page "Sessions and rate limits" of the manual has
//! a complete service.

mod local_counts;
mod majority;
mod rate_limit;
mod session_changes;
mod sessions;

pub use rate_limit::{RateLimit, RateLimitLayer, WithoutMajority};
pub use sessions::Sessions;
