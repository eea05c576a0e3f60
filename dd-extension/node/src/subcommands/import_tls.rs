//! The TLS client of `import`.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme, StreamOwned,
};

use crate::config::redis::read_certificates;
use crate::error::Failure;

pub(super) struct Tls {
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Tls {
    /// Trusts the certificates in the PEM file `trusted`, for a server called `name`.
    pub(super) fn new(trusted: &Path, name: &str) -> Result<Self, Failure> {
        let certificates = read_certificates(trusted)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            return Err(format!("{} contains no PEM certificate", trusted.display()).into());
        }
        let provider = dd_identity::tls::provider_with_p384();
        let standard =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        let verifier = Verifier {
            standard: standard.build()?,
            certificates,
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(Self {
            config: Arc::new(config),
            name: ServerName::try_from(name.to_owned())
                .map_err(|error| format!("{name}: {error}"))?,
        })
    }

    pub(super) fn wrap(
        &self,
        socket: TcpStream,
    ) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
        let session = ClientConnection::new(Arc::clone(&self.config), self.name.clone());
        Ok(StreamOwned::new(session.map_err(io::Error::other)?, socket))
    }
}

/// Returns a sentence to append to `error` if it is about the node's certificate.
pub(super) fn advice(error: &io::Error) -> &'static str {
    let cause = error.get_ref().and_then(|it| it.downcast_ref::<Error>());
    let Some(Error::InvalidCertificate(cause)) = cause else {
        return "";
    };
    match cause {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            ". Give --tls-ca the authority that signed the node's --redis-cert, or that \
             certificate itself if it is self-signed"
        }
        CertificateError::NotValidForNameContext { .. } => {
            ". Give --tls-name one of the certificate's subjectAltName entries, or create a \
             certificate for this host with `dd-node certs --redis HOST`"
        }
        CertificateError::ExpiredContext { .. } => ". Replace the node's --redis-cert",
        _ => "",
    }
}

/// The standard verifier, extended to self-signed certificates.
///
/// `openssl req -x509` marks those as authorities and gives them no host name, and the standard
/// verifier refuses both. We accept one if it is itself in the trusted file: the handshake proves
/// that the server has its key, with which it could sign a certificate for any name.
#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    certificates: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self
            .standard
            .verify_server_cert(presented, intermediates, name, ocsp, now);
        let is_trusted = self.certificates.iter().any(|it| it[..] == presented[..]);
        match verified {
            // rustls only passes this error on in an opaque form. The dates are checked before it.
            Err(Error::InvalidCertificate(CertificateError::Other(cause)))
                if format!("{cause:?}").contains("CaUsedAsEndEntity") =>
            {
                match is_trusted {
                    true => Ok(ServerCertVerified::assertion()),
                    false => Err(CertificateError::UnknownIssuer.into()),
                }
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
