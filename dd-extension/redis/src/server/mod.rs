//! The server's public handle and its TCP accept loop.

mod backpressure;
mod client_io;
mod client_limit;
mod connection;
mod counted;
mod finish;
mod gate;
pub(crate) mod in_memory;
pub(crate) mod primary_port;
mod running;

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{interval, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::config::RedisConfig;
use crate::config::certificate::{TlsConfig, TlsError};
use crate::server::client_limit::{MAX_CLIENTS_ERROR, MAX_REFUSED, refuse};
use crate::server::connection::serve;
use crate::server::gate::within_term;
use crate::server::primary_port::PrimaryPort;
use crate::state::exposure::Exposure;
use crate::state::log_throttle::LogThrottle;
use crate::state::session::Session;
use crate::state::shared::Shared;
use crate::users::UsersError;
use dd_store::Store;
use dd_store::by_bytes::{Contribution, Listeners, is_reserved};

/// Delay after a failed `accept`, such as when the system is out of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which unused resources, such as sorted set indexes, are freed.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// Interval at which the certificate files are checked for changes.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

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
        Self::serve_on(store, dd_store::by_bytes::listen(listen)?, config)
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
        shared.exposure = Some(Exposure::new(most_exposed));
        shared.apply_users();
        if !most_exposed.ip().is_loopback() && shared.users.is_open() {
            log!(
                warn,
                address = %most_exposed,
                "anyone who can reach this address can read and write all data: set a password"
            );
        }
        let shared = Arc::new(shared);
        shared.store.by_bytes().report_redis(&shared);
        let weak = Arc::downgrade(&shared);
        let accept = accept(listener, primary_port, shared, config);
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
        match shared.users.set_passwords(passwords) {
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
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A guard that decrements the client count when dropped.
struct ClientCountGuard(Arc<Shared>);

impl Drop for ClientCountGuard {
    fn drop(&mut self) {
        self.0.client_count.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn accept(
    listener: Listeners,
    primary_port: Option<PrimaryPort>,
    shared: Arc<Shared>,
    config: RedisConfig,
) {
    let stopped = shared.store.by_bytes().stopped();
    let serving = Arc::clone(&shared).serve_changed();
    tokio::pin!(stopped, serving);
    // Dropping the set aborts its tasks, so all connections close together with the listener.
    let mut connections = JoinSet::new();
    if let Some((primary, port)) = shared.primary.clone().zip(primary_port.as_ref()) {
        let cluster = port.cluster.clone();
        connections.spawn(async move { primary.run(&cluster).await });
    }
    let accept_for_primary = || async {
        match &primary_port {
            Some(port) => port.listener.accept().await,
            None => pending().await,
        }
    };
    let refused = Arc::new(Semaphore::new(MAX_REFUSED));
    let (accept_warnings, reload_warnings) = (LogThrottle::default(), LogThrottle::default());
    let (mut sweep, mut reload) = (
        interval(SWEEP_INTERVAL),
        interval(CERTIFICATE_POLL_INTERVAL),
    );
    let mut last_id = 0;
    loop {
        let (accepted, is_for_primary) = tokio::select! {
            accepted = listener.accept() => (accepted, false),
            accepted = accept_for_primary() => (accepted, true),
            _ = connections.join_next(), if !connections.is_empty() => continue,
            _ = sweep.tick() => {
                shared.sweep();
                continue;
            }
            _ = reload.tick(), if config.tls.is_some() => {
                config.tls.iter().for_each(|tls| reload_certificate(tls, &reload_warnings));
                continue;
            }
            () = &mut stopped => return,
            () = &mut serving => return,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if accept_warnings.try_acquire() {
                    log!(warn, %error, "failed to accept a Redis client connection");
                }
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let tls = config.tls.as_ref().map(TlsConfig::acceptor);
        let client = ClientCountGuard(Arc::clone(&shared));
        let clients = shared.client_count.fetch_add(1, Ordering::Relaxed);
        let is_low_on_files = is_reserved(&stream);
        if clients >= config.clients || is_low_on_files {
            let counts = &shared.clients.counts;
            counts.refused.fetch_add(1, Ordering::Relaxed);
            drop(client);
            if accept_warnings.try_acquire() && is_low_on_files {
                log!(
                    warn,
                    clients,
                    "refusing new Redis clients because the open file limit is too low: raise \
                     it with LimitNOFILE in systemd or `ulimit -n` in a shell"
                );
            } else if accept_warnings.try_acquire() {
                log!(
                    warn,
                    clients,
                    "too many clients: refusing new Redis connections"
                );
            }
            if let Ok(permit) = Arc::clone(&refused).try_acquire_owned() {
                connections.spawn(async move {
                    if let Err(error) = refuse(stream, tls).await {
                        log!(debug, %address, %error, "failed to send the error reply to a refused client");
                    }
                    drop(permit);
                });
            } else if tls.is_none() {
                // Best effort: we can't wait to see whether the client receives the error.
                let _ = stream.try_write(MAX_CLIENTS_ERROR);
            }
            continue;
        }
        last_id += 1;
        let accepted = Accepted {
            id: last_id,
            stream,
            address,
            tls,
            is_for_primary,
        };
        connections.spawn(async move {
            if let Err(error) = accepted.serve(&client.0).await {
                log!(debug, %address, %error, "client connection closed with an error");
            }
            drop(client);
        });
    }
}

/// Reloads the certificate if its files have changed, and logs the outcome.
fn reload_certificate(tls: &TlsConfig, reload_warnings: &LogThrottle) {
    match tls.renew() {
        Ok(true) => {
            log!(
                info,
                "reloaded the Redis TLS certificate; new connections will use it"
            )
        }
        Ok(false) => {}
        // The error may be temporary, for example if the certificate file has been replaced but the
        // key file has not yet.
        Err(error) if reload_warnings.try_acquire() => {
            log!(warn, %error, "failed to reload the Redis TLS certificate; keeping the previous one");
        }
        Err(_) => {}
    }
}

/// Returns the TCP keepalive settings, which detect a dead client after ten minutes.
fn keepalive() -> TcpKeepalive {
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(300));
    let keepalive = keepalive.with_interval(Duration::from_secs(100));
    keepalive.with_retries(3)
}

fn set_tcp_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    if let Err(error) = stream
        .set_nodelay(true)
        .and(socket.set_tcp_keepalive(&keepalive()))
    {
        log!(debug, %error, "failed to set TCP options on a client connection; using the system defaults");
    }
}

/// A connection that has been accepted on one of the ports.
struct Accepted {
    id: u64,
    stream: TcpStream,
    address: SocketAddr,
    tls: Option<TlsAcceptor>,
    is_for_primary: bool,
}

impl Accepted {
    /// Serves the client, or forwards it to the primary, until the connection ends.
    async fn serve(mut self, shared: &Arc<Shared>) -> io::Result<()> {
        set_tcp_options(&self.stream);
        let mut gate = None;
        if let Some(primary) = shared.primary.as_ref().filter(|_| self.is_for_primary) {
            let first = self.peek(shared).await?;
            gate = primary.accept(&mut self.stream, first).await?;
            if gate.is_none() {
                return Ok(());
            }
        }
        let client = shared.clients.connect(self.id, Some(&self.stream));
        let session = Session::new(Arc::clone(shared), Arc::clone(&client), gate.clone());
        let connection = async {
            let Some(tls) = self.tls else {
                return serve(self.stream, session, self.address).await;
            };
            let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(self.stream)).await??;
            serve(stream, session, self.address).await
        };
        within_term(gate, &client, pin!(connection)).await
    }

    /// Waits for the client's first byte, for as long as the ordinary port would.
    async fn peek(&self, shared: &Shared) -> io::Result<u8> {
        let limit = match self.tls {
            Some(_) => HANDSHAKE_TIMEOUT,
            None => shared.idle.unwrap_or(Duration::MAX),
        };
        let mut first = [0];
        match timeout(limit, self.stream.peek(&mut first)).await?? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(first[0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keepalive_detects_a_dead_client_after_ten_minutes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await;
        let stream = stream.unwrap();
        let socket = SockRef::from(&stream);
        socket.set_tcp_keepalive(&keepalive()).unwrap();
        assert!(socket.keepalive().unwrap());
        let [first, then] = [socket.tcp_keepalive_time(), socket.tcp_keepalive_interval()];
        let retries = socket.tcp_keepalive_retries().unwrap();
        let all = first.unwrap() + then.unwrap() * retries;
        assert_eq!(all, Duration::from_secs(600));
    }
}
