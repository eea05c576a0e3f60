//! The enrolment service's own certificate, which is renewed automatically before it expires.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::identity::period::seconds;
use crate::identity::tls::{key_error, provider};
use crate::{Authority, IdentityError};

/// Delay before retrying a failed renewal.
const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// Holds and renews the service's certificate. The private key is never exported.
pub(super) struct CertificateResolver {
    authority: Arc<Authority>,
    current: Mutex<Current>,
}

struct Current {
    certificate: Arc<CertifiedKey>,
    /// Unix time in seconds at which to renew, when a third of the lifetime remains.
    renew_at: u64,
}

impl Current {
    fn new(authority: &Authority, now: SystemTime) -> Result<Self, IdentityError> {
        let issued = authority.service_certificate(now)?;
        let certificate = CertifiedKey::from_der(issued.chain, issued.key, &provider());
        let remaining = issued.expires_at.saturating_sub(seconds(now));
        Ok(Self {
            certificate: Arc::new(certificate.map_err(key_error)?),
            renew_at: issued.expires_at - remaining / 3,
        })
    }
}

impl CertificateResolver {
    pub(super) fn new(authority: Arc<Authority>, now: SystemTime) -> Result<Self, IdentityError> {
        let current = Mutex::new(Current::new(&authority, now)?);
        Ok(Self { authority, current })
    }

    /// Returns the certificate to present at `now`, renewing it if due. If renewal fails, returns
    /// the old certificate, which clients reject once it has expired.
    fn at(&self, now: SystemTime) -> Arc<CertifiedKey> {
        let current = self.current.lock();
        let mut current = current.unwrap_or_else(PoisonError::into_inner);
        if seconds(now) >= current.renew_at {
            match Current::new(&self.authority, now) {
                Ok(next) => *current = next,
                Err(error) => {
                    tracing::error!(target: "dd_transport_quic::enrolment::certificate", %error, "failed to renew the enrolment service's certificate");
                    current.renew_at = seconds(now) + RENEWAL_RETRY_DELAY.as_secs();
                }
            }
        }
        Arc::clone(&current.certificate)
    }
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.at(SystemTime::now()))
    }
}

impl fmt::Debug for CertificateResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateResolver")
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TokenOptions;
    use crate::enrolment::tls::{ServerRejection, ServiceVerifier};
    use rustls::pki_types::UnixTime;

    #[test]
    fn clients_accept_the_service_as_long_as_its_authority_is_valid() {
        let authority = Arc::new(Authority::new(&"shop".parse().unwrap()).unwrap());
        let token = authority.token(TokenOptions::new("*".parse().unwrap()));
        let claims = token.unwrap().claims;
        let begin = SystemTime::now();
        let own = CertificateResolver::new(authority, begin).unwrap();
        let day = Duration::from_secs(24 * 60 * 60);
        let joins_after = |days: u32| {
            let now = begin + day * days;
            let presented = own.at(now);
            let (leaf, rest) = presented.cert.split_first().unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds(now)));
            ServiceVerifier::new(&claims)
                .check(leaf, rest, now)
                .map(drop)
        };
        let first = own.at(begin);
        for days in [0, 1, 200] {
            assert_eq!(joins_after(days), Ok(()), "after {days} days");
            assert!(Arc::ptr_eq(&first, &own.at(begin + day * days)));
        }
        for days in [300, 366, 1000, 3600] {
            assert_eq!(joins_after(days), Ok(()), "after {days} days");
        }
        let Err(ServerRejection::Certificate(why)) = joins_after(3700) else {
            panic!("expected an error for the expired authority");
        };
        assert!(
            why.contains("the authority that issued it expired"),
            "{why}"
        );
    }
}
