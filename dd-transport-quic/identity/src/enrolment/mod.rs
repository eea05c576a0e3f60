//! Enrolment: lets a node obtain a certificate with a join token.
//!
//! The holder of the [`Authority`](crate::Authority) creates a
//! [`JoinToken`](crate::JoinToken) and runs an
//! [`Enrolment`] service on a dedicated address. A node passes the token and that address to
//! [`Identity::enrol`](crate::Identity::enrol), which generates a key. The private key never leaves
//! the node.
//!
//! The protocol runs over QUIC with the ALPN identifier `dd-join/1`:
//!
//! 1. The client verifies that the server's certificate has the service name, which no node can
//!    have, and chains to the authority whose fingerprint is in the token. This keeps the token
//!    from being revealed to any other server.
//! 2. The client sends the token, the requested name, its public key and a signature that is bound
//!    to this connection. The signature prevents it from obtaining a certificate for a key that it
//!    does not own.

mod certificate;
mod client;
pub(crate) mod identity_folder;
mod message;
mod proof;
mod service;
mod spent_tokens;
mod tls;

pub use client::EnrolError;
pub use service::{
    ENROLLED_VALIDITY, Enrolment, EnrolmentOptions, MAX_CONNECTIONS, MAX_PER_SECOND,
};
pub use spent_tokens::MAX_USED;

/// The ALPN identifier, which includes the protocol version.
const ALPN: &[u8] = b"dd-join/1";
