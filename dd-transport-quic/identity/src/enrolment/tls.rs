//! TLS for enrolment. Only the server presents a certificate, because the client has none yet.

use std::sync::{Arc, OnceLock};

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use rustls::CertificateError;
use rustls::client::Resumption;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ResolvesServerCert;
use rustls::version::TLS13;

use crate::IdentityError;
use crate::enrolment::ALPN;
use crate::identity::join_token::{Claims, has_key_fingerprint};
use crate::identity::peer_name::service_name;
use crate::identity::tls::{key_error, provider};
use crate::identity::trust::{Trust, impl_signature_verification};

/// Builds the server configuration. The chain includes the authority certificates, because clients
/// only know a fingerprint.
pub(super) fn server(
    certificate: Arc<dyn ResolvesServerCert>,
) -> Result<Arc<QuicServerConfig>, IdentityError> {
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(key_error)?
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.send_tls13_tickets = 0;
    let config = QuicServerConfig::try_from(config)
        .map_err(|_| IdentityError::Key("no cipher suite for QUIC".to_owned()))?;
    Ok(Arc::new(config))
}

/// Builds the client configuration.
pub(super) fn client(
    verifier: Arc<ServiceVerifier>,
) -> Result<Arc<QuicClientConfig>, IdentityError> {
    let mut config = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(key_error)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    let config = QuicClientConfig::try_from(config)
        .map_err(|_| IdentityError::Key("no cipher suite for QUIC".to_owned()))?;
    Ok(Arc::new(config))
}

/// The reason why the server was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ServerRejection {
    /// The chain does not include the token's authority.
    Authority,
    /// The chain includes the authority, but the certificate is not a currently valid one for the
    /// cluster's enrolment service.
    Certificate(String),
}

/// A verifier that only accepts the enrolment service of the token's authority and cluster.
#[derive(Debug)]
pub(super) struct ServiceVerifier {
    authority: [u8; 32],
    name: Option<ServerName<'static>>,
    rejection: OnceLock<ServerRejection>,
}

impl ServiceVerifier {
    pub(super) fn new(claims: &Claims) -> Arc<Self> {
        Arc::new(Self {
            authority: claims.authority,
            name: ServerName::try_from(service_name(&claims.cluster)).ok(),
            rejection: OnceLock::new(),
        })
    }

    /// Returns the reason why the server was rejected, if it was.
    pub(super) fn rejection(&self) -> Option<&ServerRejection> {
        self.rejection.get()
    }

    /// Returns `true` if `der` is a certificate for the expected authority's key.
    pub(super) fn is_authority(&self, der: &CertificateDer<'_>) -> bool {
        has_key_fingerprint(der, &self.authority)
    }

    pub(super) fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ServerCertVerified, ServerRejection> {
        let mut chain = chain.iter();
        let authority = chain.find(|der| self.is_authority(der));
        let authority = authority
            .ok_or(ServerRejection::Authority)?
            .clone()
            .into_owned();
        let invalid = |error: String| ServerRejection::Certificate(error);
        let trust = Trust::new(vec![authority]).map_err(|error| invalid(error.to_string()))?;
        let name = self.name.as_ref();
        let name =
            name.ok_or_else(|| invalid("no valid server name to verify it against".to_owned()))?;
        let checked = trust.check_server(end_entity, &[], name, now);
        checked.map_err(|error| invalid(error.to_string()))
    }
}

impl ServerCertVerifier for ServiceVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _asked_for: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.check(end_entity, intermediates, now)
            .map_err(|rejection| {
                // Keep the first failure. Each connection attempt has its own verifier.
                let _ = self.rejection.set(rejection);
                CertificateError::ApplicationVerificationFailure.into()
            })
    }

    impl_signature_verification!();
}
