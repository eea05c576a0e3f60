//! A running node: the state and operations that line commands and admin commands share.

mod host;
pub(crate) mod leave_marker;
pub(crate) mod ports;
pub(crate) mod remedies;
pub(crate) mod running;
pub(crate) mod startup;
pub(crate) mod value;
