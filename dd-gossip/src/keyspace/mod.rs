//! A replica's key space: the dot store that holds all keys, and the state derived from it.

pub(crate) mod budget_keys;
pub(crate) mod changed_keys;
pub(crate) mod dot_set;
pub(crate) mod event_range;
pub(crate) mod event_sums;
pub(crate) mod expiry_record;
pub(crate) mod fingerprint;
pub(crate) mod key_names;
pub(crate) mod key_range;
pub(crate) mod key_space;
pub(crate) mod key_versions;
pub(crate) mod live_events;
pub(crate) mod namespaces;
pub(crate) mod observer;
pub(crate) mod paths;
pub(crate) mod revocable_view;
pub(crate) mod snapshot;
pub(crate) mod stale_view;
pub(crate) mod use_counts;
pub(crate) mod values;
