//! A node certificate and key issued by an authority.

use std::fmt;
use std::time::SystemTime;

/// A node's certificate and private key, as PEM. The `Debug` output omits the key.
///
/// ```
/// # use dd_extension::certificates::Authority;
/// # let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
/// let issued = authority.issue(&"a".parse().unwrap()).unwrap();
/// assert!(issued.certificate_pem().starts_with("-----BEGIN CERTIFICATE-----"));
/// ```
#[derive(Clone)]
pub struct IssuedCertificate {
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: String,
    pub(crate) valid_until: SystemTime,
}

impl IssuedCertificate {
    /// Returns the certificate as PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Returns the time at which the certificate expires, with one-second precision.
    pub fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// Returns the private key as PEM. Store it in a file that only the node's user can read.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}
