//! Certificate validity periods.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::date_time_ymd;
use rustls::pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};

/// The start of the year 10000 in Unix seconds, by which every certificate has expired.
const YEAR_10000: u64 = 253_402_300_800;

/// An inclusive validity period, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Period {
    pub(crate) starts_at: u64,
    pub(crate) expires_at: u64,
}

impl Period {
    /// Returns the validity period of `certificate`.
    ///
    /// webpki checks dates first and includes them in its errors. Verifying at extreme times
    /// therefore reveals both dates without a second X.509 parser.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let read = EndEntityCert::try_from(certificate)
            .map_err(|error| format!("it cannot be parsed ({error})"))?;
        let at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            read.verify_for_usage(&[], &[], &[], time, KeyUsage::client_auth(), None, None)
                .err()
        };
        let expires_at = match at(YEAR_10000) {
            Some(Error::CertExpired { not_after, .. }) => not_after.as_secs(),
            other => return Err(format!("its expiry date cannot be determined ({other:?})")),
        };
        let starts_at = match at(0) {
            Some(Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        Ok(Self {
            starts_at,
            expires_at,
        })
    }

    pub(crate) fn contains(&self, now: u64) -> bool {
        (self.starts_at..=self.expires_at).contains(&now)
    }
}

/// Converts `time` to Unix seconds, or 0 if it is before 1970.
pub(crate) fn seconds(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

/// Formats Unix seconds as a date, such as `2036-12-17`.
pub(crate) fn day(seconds: u64) -> String {
    let since = Duration::from_secs(seconds.min(YEAR_10000 - 1));
    (date_time_ymd(1970, 1, 1) + since).date().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::generate_key;

    #[test]
    fn the_dates_of_leaves_and_authorities_are_read() {
        let from = |starts_at, expires_at| {
            let mut params = rcgen::CertificateParams::default();
            params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(starts_at);
            params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expires_at);
            params
        };
        let key = generate_key().unwrap();
        for (starts_at, expires_at) in [(0, 5), (1_000, 2_000_000_000), (7, YEAR_10000 - 1)] {
            for is_ca in [false, true] {
                let mut params = from(starts_at, expires_at);
                if is_ca {
                    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
                }
                let certificate = params.self_signed(&key).unwrap();
                let period = Period::from_certificate(certificate.der());
                assert_eq!(
                    period,
                    Ok(Period {
                        starts_at,
                        expires_at
                    })
                );
            }
        }
        assert!(Period::from_certificate(&CertificateDer::from(vec![1, 2, 3])).is_err());
        assert_eq!(day(0), "1970-01-01");
        assert_eq!(day(u64::MAX), "9999-12-31");
    }
}
