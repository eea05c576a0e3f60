//! Certificates for cluster nodes.
//!
//! This crate is internal and has no stable API. Use it through `dd-transport-quic`.
//!
//! An [`Authority`] issues the certificates. A node loads its [`Identity`] from PEM files,
//! obtains it from an [`Enrolment`] service with a [`JoinToken`], or derives it from a
//! [`SharedSecret`].
//!
//! Each certificate identifies its node and cluster with the DNS name `<node>.<cluster>.dd`.
//! `dd-transport-quic` uses them to authenticate peers, and re-exports everything from this crate
//! that an application needs.

mod enrolment;
mod error;
mod identity;
pub mod network;

pub use enrolment::identity_folder::IdentityFolder;
pub use enrolment::{
    ENROLLED_VALIDITY, EnrolError, Enrolment, EnrolmentOptions,
    MAX_CONNECTIONS as MAX_ENROLMENT_CONNECTIONS, MAX_PER_SECOND as MAX_ENROLMENTS_PER_SECOND,
    MAX_USED as MAX_USED_TOKENS,
};
pub use error::{AuthorityError, BindError, IdentityError, RenewError};
pub use identity::Identity;
pub use identity::authority::Authority;
pub use identity::certificate_folder::{CertificateFolder, CertificateFolderError};
pub use identity::issued_certificate::IssuedCertificate;
pub use identity::join_token::{
    DEFAULT_TOKEN_VALIDITY, JoinToken, MAX_TOKEN_VALIDITY, TokenError, TokenNames, TokenOptions,
};
pub use identity::peer_name::PeerName;
pub use identity::shared_secret::SharedSecret;
pub use identity::tls;
pub use identity::trust::Trust;
