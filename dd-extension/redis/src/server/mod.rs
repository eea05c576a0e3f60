//! The server's public handle.

mod accept;
mod accepted;
mod backlog;
mod backpressure;
mod client_io;
mod client_limit;
mod connection;
mod counted;
mod disk_watch;
mod finish;
mod gate;
pub(crate) mod in_memory;
mod node_tls;
pub(crate) mod primary_port;
mod running;

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dd_listen::Listeners;
use dd_store::Store;
use dd_store::by_bytes::Contribution;
use tokio::net::TcpListener;
use tokio::task::AbortHandle;

use crate::config::RedisConfig;
use crate::config::certificate::{TlsConfig, TlsError};
use crate::dispatch::command_names;
use crate::server::accept::accept;
use crate::server::primary_port::PrimaryPort;
use crate::state::exposure::Exposure;
use crate::state::shared::Shared;
use crate::users::UsersError;

/// Interval at which unused resources, such as sorted set indexes, are freed.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// A Redis-compatible server.
///
/// The server shuts down and closes all its connections when this handle is dropped or the store
/// stops.
///
/// Each client uses a file descriptor, and the server leaves
/// [`RESERVED_FILES`](crate::RESERVED_FILES) of them for the rest of the process. If the open file
/// limit is low, such as the 1024 that many shells default to, further clients are rejected. Raise
/// the limit to serve more clients.
#[derive(Debug)]
#[must_use = "keep this in a named variable, because dropping it stops the server"]
pub struct RedisServer {
    local: SocketAddr,
    task: AbortHandle,
    tls: Option<TlsConfig>,
    shared: Weak<Shared>,
}

impl RedisServer {
    /// Starts serving `store` on the TCP address `listen`. Port 0 selects a free port.
    ///
    /// Must be called from within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the address can't be bound, or if `config` defines the user `default` twice.
    pub async fn serve(store: Store, listen: SocketAddr, config: RedisConfig) -> io::Result<Self> {
        Self::serve_on(store, dd_listen::listen(listen)?, config)
    }

    /// Like [`serve`](Self::serve), but uses an existing listener. This lets an application make
    /// sure that its ports are free before it joins a cluster.
    ///
    /// # Errors
    ///
    /// Fails if the listener's local address can't be determined.
    pub fn serve_on(store: Store, listener: TcpListener, config: RedisConfig) -> io::Result<Self> {
        Self::serve_on_all(store, listener.into(), config)
    }

    /// Like [`serve_on`](Self::serve_on), for all addresses of `listener`.
    #[doc(hidden)]
    pub fn serve_on_all(
        store: Store,
        listener: Listeners,
        config: RedisConfig,
    ) -> io::Result<Self> {
        Self::serve_with_primary(store, listener, None, config)
    }

    /// Like [`serve_on_all`](Self::serve_on_all), and also serves `primary_port` if there is one.
    #[doc(hidden)]
    pub fn serve_with_primary(
        store: Store,
        listener: Listeners,
        primary_port: Option<PrimaryPort>,
        config: RedisConfig,
    ) -> io::Result<Self> {
        let local = listener.local_addr()?;
        let most_exposed = match &primary_port {
            Some(port) if local.ip().to_canonical().is_loopback() => port.listener.local_addr()?,
            _ => local,
        };
        let checked = config.users.check();
        checked.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let tls = config.tls.clone();
        if let Some(tls) = &tls {
            store
                .by_bytes()
                .contribute(Contribution::RedisCertificateEnds, &tls.expires_at);
        }
        let primary = primary_port.as_ref().map(|port| port.router(&store));
        let mut shared = Shared::new(store, &config, primary.transpose()?);
        shared.access.exposure = Some(Exposure::new(most_exposed));
        shared.command_names = command_names();
        shared.apply_users();
        if !most_exposed.ip().is_loopback() && shared.access.users.is_open() {
            log!(
                warn,
                address = %most_exposed,
                "anyone who can reach this address can access data or manage the server: set a password"
            );
        }
        let shared = Arc::new(shared);
        shared.raw.report_redis(&shared);
        shared.raw.add_reporter(&shared);
        let weak = Arc::downgrade(&shared);
        let accept = accept(listener, primary_port, shared, config.tls);
        Ok(Self {
            local,
            task: tokio::spawn(accept).abort_handle(),
            tls,
            shared: weak,
        })
    }

    /// Returns the address that the server is listening on, including the actual port.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    /// Shuts the server down. Unlike dropping it, this lets the clients of the primary port receive
    /// their last replies, and hands the primary's role to another node.
    #[doc(hidden)]
    pub async fn stop(self) {
        let primary = self.shared.upgrade().and_then(|it| it.primary.clone());
        if let Some(primary) = primary {
            primary.stop().await;
        }
    }

    /// See [`Primary::set_address_lost`](dd_primary::Primary::set_address_lost).
    #[doc(hidden)]
    pub fn set_address_lost(&self, is_lost: bool) {
        if let Some(primary) = self.shared.upgrade().and_then(|it| it.primary.clone()) {
            primary.set_address_lost(is_lost);
        }
    }

    /// Reloads the certificate from its [files](RedisConfig::tls_files), for use by new
    /// connections. Does nothing if the certificate was not loaded from files.
    ///
    /// # Errors
    ///
    /// Returns a [`TlsError`] if the files can't be loaded. The server then keeps its current
    /// certificate.
    pub fn renew(&self) -> Result<(), TlsError> {
        self.tls.as_ref().map_or(Ok(false), TlsConfig::renew)?;
        Ok(())
    }

    /// Replaces the accepted passwords, and disconnects clients that authenticated with a password
    /// that is no longer accepted.
    ///
    /// An empty list disables authentication. If authentication was disabled before, enabling it
    /// disconnects the existing clients. With a [users file](RedisConfig::users_file), an empty list
    /// turns the user `default` off instead, and if the file defines that user, the call only logs
    /// an error.
    pub fn set_passwords(&self, passwords: impl IntoIterator<Item = impl Into<Vec<u8>>>) {
        // The server has shut down, so there are no clients.
        let Some(shared) = self.shared.upgrade() else {
            return;
        };
        let passwords = passwords.into_iter().map(Into::into).collect();
        match shared.access.users.set_passwords(passwords) {
            Ok(()) => shared.apply_users(),
            Err(error) => log!(error, %error, "ignoring the new Redis passwords"),
        }
    }

    /// Reads the [users file](RedisConfig::users_file) again, if there is one. Disconnects the
    /// clients whose user, password or permissions it removes or changes.
    ///
    /// # Errors
    ///
    /// Returns a [`UsersError`] if the file can't be loaded. The server then keeps its current
    /// users.
    pub fn reload_users(&self) -> Result<(), UsersError> {
        self.shared.upgrade().map_or(Ok(()), |it| it.reload_users())
    }

    /// Returns when the users file was last reloaded, which includes `ACL LOAD`.
    #[doc(hidden)]
    pub fn users_reloaded_at(&self) -> Option<std::time::SystemTime> {
        *self.shared.upgrade()?.users_reloaded_at.lock()
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}
