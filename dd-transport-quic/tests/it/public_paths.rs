//! Imports the names in the crate root, so that removing one fails to compile.
//!
//! `cargo xtask semver` reads these imports, and lets only their paths become `#[doc(hidden)]`.
#![expect(unused_imports, reason = "the imports are the test")]

use dd_transport_quic::{
    Authority, AuthorityError, BindError, CertificateFolder, CertificateFolderError, ConfigError,
    DEFAULT_TOKEN_VALIDITY, ENROLLED_VALIDITY, EnrolError, Enrolment, EnrolmentOptions, Identity,
    IdentityError, IdentityFolder, IssuedCertificate, JoinToken, MAX_ENROLMENT_CONNECTIONS,
    MAX_ENROLMENTS_PER_SECOND, MAX_TOKEN_VALIDITY, MAX_USED_TOKENS, PacketLink, QuicConfig,
    QuicTransport, RenewError, Renewal, SharedSecret, TokenError, TokenNames, TokenOptions,
};
