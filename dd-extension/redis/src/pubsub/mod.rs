//! Pub/sub: local subscribers, keyspace notifications and cluster-wide subscriber counts.
//!
//! Messages travel between nodes through the [`relay`].

pub(crate) mod channels;
mod expirations;
pub(crate) mod hub;
pub(crate) mod notifications;
pub(crate) mod quota;
pub(crate) mod relay;
pub(crate) mod subscriber_counts;
mod unrelayed;
