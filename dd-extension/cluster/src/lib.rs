//! Joins a cluster, and drives its transport and membership. This is an inner crate of
//! `dd-extension`, and has no stable API of its own.
//!
//! A node is a member whether or not a store is running. A task of this crate polls the
//! [`NetworkHandle`] until a store [takes it](ClusterNode::take_network).
//!
//! * `node` has [`ClusterNode`], with the node's name, member list and data directory.
//! * `quic` joins or bootstraps over QUIC, renews certificates, and detects moved or cloned nodes.
//! * `network` runs the membership protocol over a transport, and dials the members.
//! * `certificate`, `dial_failure` and `transport_health` describe the network for the status.
//! * `incarnation` numbers the starts of a node.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(feature = "quic"),
    allow(
        dead_code,
        reason = "parts of this crate are only used by QUIC clusters"
    )
)]

#[macro_use]
mod log;

mod certificate;
mod dial_failure;
mod error;
mod incarnation;
mod network;
mod node;
#[cfg(feature = "quic")]
mod quic;
mod seed_checks;
mod transport_health;

pub use certificate::{Certificate, CertificateState, Validity};
pub use dial_failure::DialFailure;
pub use error::{JoinError, NetworkUnavailable, RemoveError, RenewError, listed};
pub use incarnation::generation_start;
pub use network::{LatestNotes, NetworkEvent, NetworkHandle};
pub use node::{ClusterNode, ClusterRef};
#[cfg(feature = "quic")]
pub use quic::{config::ClusterConfig, environment::EnvError, simulated::SimulatedNode};
pub use transport_health::{RejectedFrame, TransportHealth};
