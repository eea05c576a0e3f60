//! Server configuration.

pub(crate) mod acceptor;
pub(crate) mod certificate;

use std::path::PathBuf;
use std::time::Duration;

use crate::config::certificate::{TlsConfig, TlsError};
use crate::pubsub::notifications::{EventKinds, NoNotifications};
use crate::scripts::MAX_SCRIPT_TIME;
use crate::users::{Definitions, UsersError};

/// Default maximum number of concurrent clients.
pub const MAX_CLIENTS: usize = 10_000;

/// Configuration for a [`RedisServer`](crate::RedisServer).
#[derive(Clone)]
pub struct RedisConfig {
    pub(crate) users: Definitions,
    pub(crate) tls: Option<TlsConfig>,
    pub(crate) clients: usize,
    pub(crate) idle: Option<Duration>,
    pub(crate) script_time: Duration,
    pub(crate) notifications: EventKinds,
    pub(crate) slow_log_threshold: Duration,
    pub(crate) slow_log_entries: usize,
}

impl Default for RedisConfig {
    fn default() -> Self {
        Self {
            users: Definitions::default(),
            tls: None,
            clients: MAX_CLIENTS,
            idle: None,
            script_time: MAX_SCRIPT_TIME,
            notifications: EventKinds::default(),
            slow_log_threshold: Duration::from_millis(10),
            slow_log_entries: 128,
        }
    }
}

impl RedisConfig {
    /// Requires clients to authenticate with `password`, using `AUTH` or `HELLO`. By default, no
    /// password is required.
    #[must_use]
    pub fn password(self, password: impl Into<Vec<u8>>) -> Self {
        self.passwords([password])
    }

    /// Like [`password`](Self::password), but accepts any of `passwords`.
    ///
    /// Accepting two passwords at once lets you rotate them without downtime. See
    /// [`RedisServer::set_passwords`](crate::RedisServer::set_passwords).
    #[must_use]
    pub fn passwords(mut self, passwords: impl IntoIterator<Item = impl Into<Vec<u8>>>) -> Self {
        self.users.set_passwords(passwords);
        self
    }

    /// Loads users and their permissions from a file in the ACL format of Redis.
    ///
    /// The user `default` is then off, unless the file or the [passwords](Self::passwords) define
    /// it. If both do, the server fails to start. `ACL LOAD` and
    /// [`reload_users`](crate::RedisServer::reload_users) read the file again.
    ///
    /// # Errors
    ///
    /// Returns a [`UsersError`] if the file can't be read, or has a rule that is invalid or not
    /// supported.
    pub fn users_file(mut self, path: impl Into<PathBuf>) -> Result<Self, UsersError> {
        self.users.load(path.into())?;
        Ok(self)
    }

    /// Makes `SLOWLOG` keep the latest `entries` commands that took at least `threshold`. The
    /// defaults are 10 ms and 128 entries.
    #[must_use]
    pub fn slow_log(mut self, threshold: Duration, entries: usize) -> Self {
        self.slow_log_threshold = threshold;
        self.slow_log_entries = entries;
        self
    }

    /// Enables TLS with a PEM-encoded certificate and private key.
    ///
    /// Any intermediate certificates must follow the server's own in `certificate`. TLS 1.2 and 1.3
    /// are supported, and clients don't need a certificate.
    ///
    /// # Errors
    ///
    /// Returns a [`TlsError`] if the certificate or the key is invalid, or if they don't match.
    pub fn tls(mut self, certificate: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        self.tls = Some(TlsConfig::from_pem(certificate, key)?);
        Ok(self)
    }

    /// Like [`tls`](Self::tls), but loads the certificate and the key from files.
    ///
    /// The server reloads the files every few seconds, and when you call
    /// [`renew`](crate::RedisServer::renew). New connections use the latest certificate.
    ///
    /// # Errors
    ///
    /// Returns a [`TlsError`] if a file can't be read, if the certificate or the key is invalid, or
    /// if they don't match.
    pub fn tls_files(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, TlsError> {
        self.tls = Some(TlsConfig::from_files(certificate.into(), key.into())?);
        Ok(self)
    }

    /// Sets the maximum number of concurrent clients. The default is [`MAX_CLIENTS`].
    ///
    /// Further clients receive an error and are disconnected. Regardless of this setting, the same
    /// happens to a client that would use one of the process's [reserved file
    /// descriptors](crate::RESERVED_FILES).
    #[must_use]
    pub fn clients(mut self, clients: usize) -> Self {
        self.clients = clients;
        self
    }

    /// Disconnects clients that have been idle for the duration `idle`, unless they have
    /// subscriptions or are blocked. By default, there is no idle timeout.
    #[must_use]
    pub fn idle(mut self, idle: Duration) -> Self {
        self.idle = Some(idle);
        self
    }

    /// Sets the time limit for a script. The default is [`MAX_SCRIPT_TIME`].
    ///
    /// A script that exceeds the limit is aborted, and its writes are rolled back. While a script
    /// runs, clients that write have to wait, and receive a `BUSY` error after half of `time`. All
    /// other writers to the store also wait, but get no error.
    #[must_use]
    pub fn script_time(mut self, time: Duration) -> Self {
        self.script_time = time;
        self
    }

    /// Enables keyspace notifications at startup.
    ///
    /// `letters` uses the syntax of `CONFIG SET notify-keyspace-events`, where `KEA` enables all
    /// events. Notifications are off by default, because they add overhead to every write while a
    /// client is subscribed.
    ///
    /// # Errors
    ///
    /// Returns [`NoNotifications`] if `letters` contains an unknown character.
    pub fn notifications(mut self, letters: &str) -> Result<Self, NoNotifications> {
        self.notifications = EventKinds::parse(letters)?;
        Ok(self)
    }

    /// Has no effect: `SET` with `NX` and an expiry, the usual way to take a lock, is always
    /// allowed.
    ///
    /// Such a lock only excludes clients of this node. A client of another node may acquire it at
    /// the same time.
    #[doc(hidden)]
    #[must_use]
    pub fn local_locks(self) -> Self {
        self
    }
}

impl std::fmt::Debug for RedisConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisConfig")
            .field("has_password", &self.users.has_passwords())
            .field("has_tls", &self.tls.is_some())
            .field("clients", &self.clients)
            .field("idle", &self.idle)
            .field("script_time", &self.script_time)
            .field("notifications", &self.notifications.text())
            .finish()
    }
}
