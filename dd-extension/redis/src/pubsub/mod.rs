//! Pub/sub: local subscribers, keyspace notifications and cluster-wide subscriber counts.
//!
//! Messages travel between nodes through the [relay](crate::relay).

pub(crate) mod channels;
pub(crate) mod notifications;
pub(crate) mod subscriber_counts;
