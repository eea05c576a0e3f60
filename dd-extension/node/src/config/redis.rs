//! Command-line options of the Redis-compatible server.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dd_redis::{MAX_CLIENTS, RedisConfig, TlsError};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, RootCertStore};

use super::address::TcpAddress;
use super::reloaded::Credential;
use super::secrets::{self, Findings, Passwords};
use crate::error::Failure;

/// Maximum of the options that are durations: a year. A longer one could overflow a deadline.
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Settings of the Redis-compatible server.
#[derive(clap::Args)]
pub(crate) struct RedisArgs {
    /// TCP address for Redis clients, such as 127.0.0.1:6379; port 0 picks a free port. Without a
    /// password, anyone who can connect can read and write all data
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse)]
    pub(crate) redis: Option<TcpAddress>,
    /// A second TCP address for Redis clients, for queues and locks. Every node
    /// forwards it to one elected node, which replies once a majority has confirmed. Set it on all
    /// members. It needs --nodes, and uses the passwords and the certificate of --redis
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse, requires = "redis", conflicts_with = "reader")]
    pub(crate) redis_primary: Option<TcpAddress>,
    /// File containing the password that Redis clients must provide. If a second line has another
    /// password, both are valid. Reloaded on SIGHUP and `dd-node renew`
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,
    /// File with users and their permissions, in the format of Redis's ACL file. Reloaded on SIGHUP
    /// and `dd-node renew`
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_users: Option<PathBuf>,
    /// Enable TLS for Redis clients, using the certificate chain in this PEM file. Reloaded when
    /// the file changes and on the `renew` command
    #[arg(long, value_name = "FILE", requires_all = ["redis", "redis_key"])]
    redis_cert: Option<PathBuf>,
    /// PEM file with the private key for --redis-cert
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
    /// Enable keyspace notifications, like CONFIG SET notify-keyspace-events. Use KEA for all
    /// events
    #[arg(long, value_name = "FLAGS", requires = "redis")]
    redis_notifications: Option<String>,
    /// Disconnect Redis clients that have been idle for this long, such as 5m, except subscribers
    /// and blocked clients. By default, or with 0s, all stay connected
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "redis")]
    redis_idle_timeout: Option<Duration>,
    /// Maximum number of connected Redis clients. The open file limit must allow them too
    #[arg(long, value_name = "COUNT", default_value_t = MAX_CLIENTS as u32, value_parser = clap::value_parser!(u32).range(1..=1_000_000), requires = "redis")]
    redis_max_clients: u32,
    /// Record the commands that take at least this long in SLOWLOG
    #[arg(long, value_name = "DURATION", default_value = "10ms", value_parser = parse_duration, requires = "redis")]
    redis_slow_log_threshold: Duration,
    /// Number of commands that SLOWLOG keeps
    #[arg(long, value_name = "COUNT", default_value_t = 128, value_parser = clap::value_parser!(u32).range(..=100_000), requires = "redis")]
    redis_slow_log_entries: u32,
    /// Accepted but ignored: SET with NX and an expiry, which Redis clients use for locks, is
    /// always allowed. A lock is only exclusive on one node
    #[arg(long, requires = "redis", hide = true)]
    redis_local_locks: bool,
}

impl RedisArgs {
    /// Builds the server configuration, reading the password, users and TLS files.
    pub(crate) fn config(&self) -> Result<(RedisConfig, Option<Findings>), Failure> {
        let mut config = RedisConfig::default()
            .clients(self.redis_max_clients as usize)
            .slow_log(
                self.redis_slow_log_threshold,
                self.redis_slow_log_entries as usize,
            );
        if let Some(idle) = self.redis_idle_timeout.filter(|idle| !idle.is_zero()) {
            config = config.idle(idle);
        }
        let (passwords, findings) = self.passwords()?.unzip();
        if let Some(passwords) = passwords {
            config = config.passwords(passwords);
        }
        if let Some(users) = &self.redis_users {
            config = config.users_file(users)?;
        }
        if let (Some(certificate), Some(key)) = (&self.redis_cert, &self.redis_key) {
            let tls = config.tls_files(certificate, key);
            config = tls.map_err(|error| self.explain(&error))?;
        }
        if let Some(letters) = &self.redis_notifications {
            let notified = config.notifications(letters);
            config = notified.map_err(|error| format!("--redis-notifications: {error}"))?;
        }
        if self.redis_local_locks {
            config = config.local_locks();
        }
        Ok((config, findings))
    }

    /// Fails if there is a primary port but no cluster size `nodes`, or if the other nodes can reach
    /// the cluster address `listen` but not that port.
    pub(crate) fn check_primary(
        &self,
        nodes: Option<usize>,
        listen: SocketAddr,
    ) -> Result<(), Failure> {
        match self.redis_primary {
            Some(_) if nodes.is_none() => Err(
                "--redis-primary requires --nodes: pass the number of nodes, and --seed instead of any --peer".into(),
            ),
            Some(address) if address.is_loopback() && !TcpAddress::One(listen).is_loopback() => {
                Err(format!(
                    "--redis-primary {address} is a loopback address, but --listen {listen} is \
                     not: other nodes forward their clients to this port, so use the IP address \
                     of --listen"
                )
                .into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the TLS certificate is not valid now. A node starts with such a certificate,
    /// because its peers still need it, and reports a problem once it has expired.
    pub(crate) fn check_certificate_dates(&self) -> Result<(), Failure> {
        let Some(path) = &self.redis_cert else {
            return Ok(());
        };
        let no_roots = RootCertStore::empty();
        for certificate in read_certificates(path)? {
            // The dates are verified before the issuer.
            let verified = ParsedCertificate::try_from(&certificate).and_then(|parsed| {
                let now = UnixTime::now();
                verify_server_cert_signed_by_trust_anchor(&parsed, &no_roots, &[], now, &[])
            });
            let Err(rustls::Error::InvalidCertificate(error)) = verified else {
                continue;
            };
            let why = match error {
                CertificateError::ExpiredContext { .. } => "has expired: replace it",
                CertificateError::NotValidYetContext { .. } => "is not valid yet: check the clock",
                _ => continue,
            };
            return Err(format!("the Redis certificate in {} {why}", path.display()).into());
        }
        Ok(())
    }

    /// Describes `error`, starting with the file that is at fault.
    pub(crate) fn explain(&self, error: &TlsError) -> String {
        let (Some(certificate), Some(key)) = (&self.redis_cert, &self.redis_key) else {
            return error.to_string();
        };
        let (certificate, key) = (certificate.display(), key.display());
        match error {
            TlsError::File { .. } => error.to_string(),
            TlsError::Certificate(_) | TlsError::Version1 => format!("{certificate}: {error}"),
            TlsError::Key(_) | TlsError::EncryptedKey => format!("{key}: {error}"),
            _ => format!("{certificate} and {key}: {error}"),
        }
    }

    /// Returns the password, users and TLS files.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&PathBuf, Option<Credential>)> {
        let files = [
            (&self.redis_password_file, Some(Credential::Passwords)),
            (&self.redis_users, Some(Credential::Users)),
            // The server reloads these when they change.
            (&self.redis_cert, None),
            (&self.redis_key, None),
        ];
        let files = files.into_iter();
        files.filter_map(|(path, credential)| Some((path.as_ref()?, credential)))
    }

    /// Reads the password file. Returns `None` if none is configured.
    pub(crate) fn passwords(&self) -> Result<Option<Passwords>, Failure> {
        let file = self.redis_password_file.as_deref();
        file.map(secrets::passwords).transpose()
    }
}

/// Reads the certificates in the PEM file at `path`, ignoring byte-order marks.
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Failure> {
    let pem = std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let pem = String::from_utf8_lossy(&pem).replace('\u{feff}', "");
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
    Ok(certificates.filter_map(Result::ok).collect())
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(duration) if duration <= MAX_DURATION => Ok(duration),
        _ => Err("expected at most 365 days, with a unit, such as 10ms, 30s or 5m".to_owned()),
    }
}
