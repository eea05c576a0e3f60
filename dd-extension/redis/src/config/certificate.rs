//! The server's TLS certificate, which can be reloaded at runtime.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;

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
    /// The certificate's expiry time, in Unix seconds.
    pub(crate) expires_at: Arc<AtomicU64>,
}

/// The certificate presented to new connections.
struct Certificate {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<ServerConfig>,
}

impl TlsConfig {
    pub(crate) fn from_pem(certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let current = Certificate::from_pem(certificate, key)?;
        let expires_at = AtomicU64::new(current.expires_at());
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
        self.expires_at.store(new.expires_at(), Ordering::Relaxed);
        *current = new;
        Ok(true)
    }

    pub(crate) fn acceptor(&self) -> TlsAcceptor {
        Arc::clone(&self.current.lock().tls).into()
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
        let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>();
        let chain = chain.map_err(TlsError::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| match is_encrypted(key) {
            true => TlsError::EncryptedKey,
            false => TlsError::Key(error),
        })?;
        let tls = ServerConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key)?;
        let tls = Arc::new(tls);
        Ok(Self { chain, tls })
    }

    /// Returns the earliest expiry time in the chain, in Unix seconds, or 0 if it is unknown.
    fn expires_at(&self) -> u64 {
        let expires_at = self.chain.iter().filter_map(expiry_of);
        expires_at.min().unwrap_or_default()
    }
}

/// Returns true if the PEM text `key` has an encrypted key, in PKCS#8 or in the older format.
fn is_encrypted(key: &[u8]) -> bool {
    let text = String::from_utf8_lossy(key);
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains(",ENCRYPTED")
}

fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// Returns the `notAfter` time of `certificate`, in Unix seconds.
///
/// To avoid a second X.509 parser, we verify the certificate at a time when all certificates have
/// expired, and take the value from the resulting error.
fn expiry_of(certificate: &CertificateDer<'_>) -> Option<u64> {
    /// The start of the year 10000.
    const FAR_FUTURE: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(253_402_300_800));
    let read = ParsedCertificate::try_from(certificate).ok()?;
    let (no_roots, algorithms) = (RootCertStore::empty(), provider());
    let algorithms = algorithms.signature_verification_algorithms.all;
    match verify_server_cert_signed_by_trust_anchor(&read, &no_roots, &[], FAR_FUTURE, algorithms) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => Some(not_after.as_secs()),
        _ => None,
    }
}
