//! A replica's key space: the dot store that holds all keys, and the state derived from it.

pub(crate) mod changed_keys;
pub(crate) mod event_range;
pub(crate) mod event_sums;
pub(crate) mod fingerprint;
pub(crate) mod followed;
pub(crate) mod key_names;
pub(crate) mod key_space;
pub(crate) mod lifetime;
pub(crate) mod live_events;
pub(crate) mod paths;
pub(crate) mod snapshot;
pub(crate) mod stale_view;
pub(crate) mod values;
