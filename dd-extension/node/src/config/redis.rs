//! Command-line options of the Redis-compatible server.

use std::net::SocketAddr;
use std::path::PathBuf;

use dd_redis::{RedisConfig, TlsError};

use super::address::TcpAddress;
use super::secrets::{self, Findings, Passwords};
use crate::error::Failure;

/// Settings of the Redis-compatible server.
#[derive(clap::Args)]
pub(crate) struct RedisArgs {
    /// TCP address for Redis clients, such as 127.0.0.1:6379; port 0 picks a free port. Without a
    /// password, anyone who can connect can read and write all data
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse)]
    pub(crate) redis: Option<TcpAddress>,
    /// Experimental: a second TCP address for Redis clients, for queues and locks. Every node
    /// forwards it to one elected node, which replies once a majority has confirmed. Set it on all
    /// members. It needs --nodes, and uses the passwords and the certificate of --redis
    #[arg(long, value_name = "ADDRESS", value_parser = TcpAddress::parse, requires = "redis", conflicts_with = "reader")]
    pub(crate) redis_primary: Option<TcpAddress>,
    /// File containing the password that Redis clients must provide. If a second line has another
    /// password, both are valid. Reloaded on SIGHUP and `dd-node renew`
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_password_file: Option<PathBuf>,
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
    /// Accepted but ignored: SET with NX and an expiry, which Redis clients use for locks, is
    /// always allowed. A lock is only exclusive on one node
    #[arg(long, requires = "redis", hide = true)]
    redis_local_locks: bool,
}

impl RedisArgs {
    /// Builds the server configuration, reading the password and TLS files.
    pub(crate) fn config(&self) -> Result<(RedisConfig, Option<Findings>), Failure> {
        let mut config = RedisConfig::default();
        let (passwords, findings) = self.passwords()?.unzip();
        if let Some(passwords) = passwords {
            config = config.passwords(passwords);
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
                "--redis-primary requires --nodes: pass it instead of --bootstrap or --peer".into(),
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

    /// Describes `error`, starting with the file that is at fault.
    pub(crate) fn explain(&self, error: &TlsError) -> String {
        let (Some(certificate), Some(key)) = (&self.redis_cert, &self.redis_key) else {
            return error.to_string();
        };
        let (certificate, key) = (certificate.display(), key.display());
        match error {
            TlsError::File { .. } => error.to_string(),
            TlsError::Certificate(_) => format!("{certificate}: {error}"),
            TlsError::Key(_) | TlsError::EncryptedKey => format!("{key}: {error}"),
            _ => format!("{certificate} and {key}: {error}"),
        }
    }

    /// Returns the password and TLS files.
    pub(crate) fn files(&self) -> impl Iterator<Item = &PathBuf> {
        let files = [&self.redis_password_file, &self.redis_cert, &self.redis_key];
        files.into_iter().flatten()
    }

    /// Reads the password file. Returns `None` if none is configured.
    pub(crate) fn passwords(&self) -> Result<Option<Passwords>, Failure> {
        let file = self.redis_password_file.as_deref();
        file.map(secrets::passwords).transpose()
    }
}
