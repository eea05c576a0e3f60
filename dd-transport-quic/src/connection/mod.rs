//! The hello message, framing and queues of a single peer connection.

pub(crate) mod framing;
pub(crate) mod hello;
pub(crate) mod state;
