//! The server's TLS certificate, which can be reloaded at runtime.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dd_identity::tls::provider;
use dd_store::by_bytes::Number;
use parking_lot::Mutex;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};

use crate::config::acceptor::TlsAcceptor;

/// Maximum time in seconds before a certificate's expiry at which the status warns: 30 days, as for
/// the cluster's certificates.
const MAX_NOTICE: u64 = 30 * 24 * 60 * 60;

/// An error loading a TLS certificate. The wrapped error types come from rustls 0.23.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The certificate PEM is malformed or contains no certificate.
    #[error("failed to parse the certificate as PEM: {0}")]
    Certificate(PemError),
    /// The key PEM is malformed or contains no private key.
    #[error("failed to parse the private key as PEM: {0}")]
    Key(PemError),
    /// The key is protected by a passphrase.
    #[error(
        "the private key is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE \
         -out DECRYPTED`, and make sure that only the node can read the new file"
    )]
    EncryptedKey,
    /// The certificate has X.509 version 1.
    #[error(
        "the certificate has X.509 version 1, which cannot list host names, so most clients \
         refuse it; sign it again with a subjectAltName (`openssl x509 -req -extfile FILE`), or \
         create one with `dd-node certs --redis HOST`"
    )]
    Version1,
    /// The key does not match the certificate, or its type is not supported.
    #[error("the certificate cannot be used with this private key: {0}")]
    Pair(#[from] rustls::Error),
    /// The certificate file or the key file could not be read.
    #[error("{path}: {source}")]
    File {
        /// The path of the file.
        path: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
}

/// The TLS configuration. Clones share the certificate.
#[derive(Clone)]
pub(crate) struct TlsConfig {
    /// The paths of the certificate and the key, if they were loaded from files.
    files: Option<Arc<[PathBuf; 2]>>,
    current: Arc<Mutex<Certificate>>,
    pub(crate) expires_at: Arc<CurrentExpiry>,
}

/// The expiry of the current certificate, for the store's status.
#[derive(Debug)]
pub(crate) struct CurrentExpiry(Mutex<Expiry>);

/// When a certificate expires and when it is due for renewal, in Unix seconds, or 0 if unknown.
#[derive(Clone, Copy, Debug, Default)]
struct Expiry {
    at: u64,
    warn_from: u64,
}

impl Number for CurrentExpiry {
    fn now(&self) -> u64 {
        self.0.lock().at
    }

    fn warn_from(&self) -> Option<u64> {
        Some(self.0.lock().warn_from)
    }
}

/// The certificate presented to new connections.
struct Certificate {
    chain: Vec<CertificateDer<'static>>,
    acceptor: TlsAcceptor,
}

impl TlsConfig {
    pub(crate) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let current = Certificate::from_pem(certificate, key)?;
        let expires_at = CurrentExpiry(Mutex::new(current.expiry()));
        Ok(Self {
            files: None,
            current: Arc::new(Mutex::new(current)),
            expires_at: Arc::new(expires_at),
        })
    }

    pub(crate) fn from_files(certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        let mut tls = Self::from_pem(&read(&certificate)?, &read(&key)?)?;
        tls.files = Some(Arc::new([certificate, key]));
        Ok(tls)
    }

    /// Reloads the certificate files. Returns `true` if the certificate changed.
    pub(crate) fn renew(&self) -> Result<bool, TlsError> {
        let Some([certificate, key]) = self.files.as_deref() else {
            return Ok(false);
        };
        let new = Certificate::from_pem(&read(certificate)?, &read(key)?)?;
        let mut current = self.current.lock();
        // If the certificate is unchanged, keep the current config, so that clients can still
        // resume the TLS sessions cached in it.
        if new.chain == current.chain {
            return Ok(false);
        }
        *self.expires_at.0.lock() = new.expiry();
        *current = new;
        Ok(true)
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        self.current.lock().acceptor.clone()
    }
}

impl std::fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut all = f.debug_struct("Encryption");
        all.field("files", &self.files).finish_non_exhaustive()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|source| TlsError::File {
        path: path.display().to_string(),
        source,
    })
}

impl Certificate {
    fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let (certificate, key) = (without_marks(certificate), without_marks(key));
        let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(TlsError::Certificate)?;
        if chain.first().is_some_and(is_version_1) {
            return Err(TlsError::Version1);
        }
        let key =
            PrivateKeyDer::from_pem_slice(&key).map_err(|error| match is_encrypted(&key) {
                true => TlsError::EncryptedKey,
                false => TlsError::Key(error),
            })?;
        let acceptor = TlsAcceptor::new(&chain, &key)?;
        Ok(Self { chain, acceptor })
    }

    /// Returns the expiry of the certificate in the chain that expires first.
    fn expiry(&self) -> Expiry {
        let all = self.chain.iter().filter_map(expiry_of);
        all.min_by_key(|expiry| expiry.at).unwrap_or_default()
    }
}

/// Removes byte-order marks from `pem`. A chain that was concatenated from files can have several.
fn without_marks(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem);
    text.replace('\u{feff}', "").into_bytes()
}

fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    // rustls only passes this error on in an opaque form.
    ParsedCertificate::try_from(certificate)
        .is_err_and(|error| format!("{error:?}").contains("UnsupportedCertVersion"))
}

/// Returns true if the PEM text `key` has an encrypted key, in PKCS#8 or in the older format.
fn is_encrypted(key: &[u8]) -> bool {
    let text = String::from_utf8_lossy(key);
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains(",ENCRYPTED")
}

/// Returns the expiry of `certificate`, which is due for renewal in the last third of its lifetime.
///
/// To avoid a second X.509 parser, we verify the certificate at times when no certificate is valid,
/// and take the dates from the resulting errors.
fn expiry_of(certificate: &CertificateDer<'_>) -> Option<Expiry> {
    /// The start of the year 10000, in Unix seconds.
    const FAR_FUTURE: u64 = 253_402_300_800;
    let read = ParsedCertificate::try_from(certificate).ok()?;
    let no_roots = RootCertStore::empty();
    let algorithms = provider().signature_verification_algorithms.all;
    let limit_violated_at = |seconds| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        match verify_server_cert_signed_by_trust_anchor(&read, &no_roots, &[], time, algorithms) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::ExpiredContext {
                    not_after: limit, ..
                }
                | CertificateError::NotValidYetContext {
                    not_before: limit, ..
                },
            )) => Some(limit.as_secs()),
            _ => None,
        }
    };
    let at = limit_violated_at(FAR_FUTURE)?;
    let lifetime = at.saturating_sub(limit_violated_at(0).unwrap_or(0));
    let warn_from = at - MAX_NOTICE.min(lifetime / 3);
    Some(Expiry { at, warn_from })
}
