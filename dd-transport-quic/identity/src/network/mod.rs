//! Addresses, sockets and close reasons, shared by enrolment and the transport.

mod address;
mod close_code;
mod connection_error;
mod lookup;
mod socket;

pub use address::{Address, MAX_ADDRESSES, MAX_SEED_ADDRESSES, canonical, remote};
pub use close_code::CloseCode;
pub use connection_error::{connection_error, is_away};
pub use socket::{bind, enlarge_receive_buffer};
