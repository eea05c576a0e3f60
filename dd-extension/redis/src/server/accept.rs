//! The TCP accept loop, which also drives the server's periodic work.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dd_listen::{Listeners, is_reserved};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use crate::config::certificate::TlsConfig;
use crate::server::SWEEP_INTERVAL;
use crate::server::accepted::Accepted;
use crate::server::client_limit::{MAX_CLIENTS_ERROR, MAX_REFUSED};
use crate::server::disk_watch::watch_disks;
use crate::server::primary_port::PrimaryPort;
use crate::state::client_limits::{ClientLimit, KEEPALIVE_TIME};
use crate::state::clients::canonical;
use crate::state::log_throttle::LogThrottle;
use crate::state::shared::Shared;

/// Delay after a failed `accept`, such as when the system is out of resources.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Interval at which the certificate files are checked for changes.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which a node without a primary port checks whether the cluster has a primary.
const PRIMARY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Accepts and serves clients on both ports until the store stops.
pub(super) async fn accept(
    listener: Listeners,
    primary_port: Option<PrimaryPort>,
    shared: Arc<Shared>,
    tls: Option<TlsConfig>,
) {
    let stopped = shared.raw.stopped();
    let serving = Arc::clone(&shared).serve_changed();
    tokio::pin!(stopped, serving);
    let mut connections = Connections::new(Arc::clone(&shared));
    match shared.primary.clone() {
        Some(primary) => connections.tasks.spawn(async move { primary.run().await }),
        None => connections
            .tasks
            .spawn(watch_for_primary(Arc::clone(&shared))),
    };
    connections.tasks.spawn(watch_disks(Arc::clone(&shared)));
    let must_stop = shared.primary.as_ref().map(|it| it.must_stop_listening());
    let mut primary_port = primary_port.map(|port| port.listener).zip(must_stop);
    let accept_warnings = LogThrottle::default();
    let reload_warnings = LogThrottle::default();
    let mut sweep = interval(SWEEP_INTERVAL);
    let mut reload = interval(CERTIFICATE_POLL_INTERVAL);
    loop {
        let (accepted, is_for_primary) = tokio::select! {
            accepted = listener.accept() => (accepted, false),
            accepted = accept_for_primary(&mut primary_port) => (accepted, true),
            _ = connections.tasks.join_next(), if !connections.tasks.is_empty() => continue,
            _ = sweep.tick() => {
                shared.sweep();
                continue;
            }
            _ = reload.tick(), if tls.is_some() => {
                tls.iter().for_each(|tls| reload_certificate(tls, &reload_warnings));
                continue;
            }
            () = &mut stopped => return,
            () = &mut serving => return,
        };
        match accepted {
            Ok((stream, address)) => connections.admit(Accepted {
                stream,
                address: canonical(address),
                tls: tls.as_ref().map(TlsConfig::acceptor),
                is_for_primary,
            }),
            Err(error) => {
                if accept_warnings.try_acquire() {
                    log!(target: "server", warn, %error, "failed to accept a Redis client connection");
                }
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Waits for a connection to the primary `port`, if there is one. Closes it when its receiver
/// changes.
async fn accept_for_primary(
    port: &mut Option<(Listeners, watch::Receiver<()>)>,
) -> io::Result<(TcpStream, SocketAddr)> {
    if let Some((listener, must_stop)) = port {
        tokio::select! {
            accepted = listener.accept() => return accepted,
            _ = must_stop.changed() => *port = None,
        }
    }
    pending().await
}

/// Tracks whether another node is the primary, for a server that has no primary port itself.
async fn watch_for_primary(shared: Arc<Shared>) {
    loop {
        // A term remains stored after its process has ended, even if no node has the port any more.
        let view = shared.store.term().await;
        let is_held = view
            .term
            .is_some_and(|term| !term.is_resigned && view.running == Some(term.process));
        shared.uncoordinated.set_has_primary(is_held);
        sleep(PRIMARY_POLL_INTERVAL).await;
    }
}

/// The open connections of a server.
struct Connections {
    shared: Arc<Shared>,
    /// Dropping the set aborts its tasks, so all connections close together with the listener.
    tasks: JoinSet<()>,
    /// Limits the refusals in progress.
    refusals: Arc<Semaphore>,
    refusal_warnings: LogThrottle,
    last_id: u64,
}

impl Connections {
    fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            tasks: JoinSet::new(),
            refusals: Arc::new(Semaphore::new(MAX_REFUSED)),
            refusal_warnings: LogThrottle::default(),
            last_id: 0,
        }
    }

    /// Serves a new connection, or refuses it if the server has no room for another client.
    fn admit(&mut self, accepted: Accepted) {
        let client = ClientCountGuard(Arc::clone(&self.shared));
        let clients = self
            .shared
            .limits
            .client_count
            .fetch_add(1, Ordering::Relaxed);
        let max_clients = self.shared.limits.max_clients;
        let reached_limit = match clients >= max_clients {
            true => Some(ClientLimit::Clients(max_clients)),
            false => is_reserved(&accepted.stream).then_some(ClientLimit::OpenFiles),
        };
        if let Some(limit) = reached_limit {
            drop(client);
            self.record_refusal(accepted.address, clients, limit);
            return self.refuse(accepted);
        }
        self.last_id += 1;
        let id = self.last_id;
        let address = accepted.address;
        self.tasks.spawn(async move {
            if let Err(error) = accepted.serve(id, client).await {
                log!(target: "server", debug, %address, %error, "client connection closed with an error");
            }
        });
    }

    /// Counts and logs that `address` was refused at `limit`, with `clients` connected.
    fn record_refusal(&self, address: SocketAddr, clients: usize, limit: ClientLimit) {
        let counts = &self.shared.clients.counts;
        counts.refused.fetch_add(1, Ordering::Relaxed);
        self.shared.limits.last_refusal.record(limit);
        if !self.refusal_warnings.try_acquire() {
            return;
        }
        match limit {
            ClientLimit::OpenFiles => log!(
                target: "server", warn,
                clients, %address,
                "refusing new Redis clients because the open file limit is too low: raise \
                 it with LimitNOFILE in systemd or `ulimit -n` in a shell"
            ),
            ClientLimit::Clients(_) => log!(
                target: "server", warn,
                clients, %address,
                "too many clients: refusing new Redis connections. Close some, or raise \
                 --redis-max-clients"
            ),
        }
    }

    /// Tells the client that there are too many, and closes its connection.
    fn refuse(&mut self, accepted: Accepted) {
        if let Ok(permit) = Arc::clone(&self.refusals).try_acquire_owned() {
            let (shared, address) = (Arc::clone(&self.shared), accepted.address);
            self.tasks.spawn(async move {
                if let Err(error) = accepted.refuse(&shared, permit).await {
                    log!(target: "server", debug, %address, %error, "failed to send the error reply to a refused client");
                }
            });
        } else if accepted.tls.is_none() {
            // Best effort: we can't wait to see whether the client receives the error.
            let _ = accepted.stream.try_write(MAX_CLIENTS_ERROR);
        }
    }
}

/// A guard that decrements the client count when dropped.
pub(super) struct ClientCountGuard(pub(super) Arc<Shared>);

impl Drop for ClientCountGuard {
    fn drop(&mut self) {
        self.0.limits.client_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Reloads the certificate if its files have changed, and logs the outcome.
fn reload_certificate(tls: &TlsConfig, reload_warnings: &LogThrottle) {
    match tls.renew() {
        Ok(true) => {
            log!(
                target: "server", info,
                "reloaded the Redis TLS certificate; new connections will use it"
            )
        }
        Ok(false) => {}
        // The error may be temporary, for example if the certificate file has been replaced but the
        // key file has not yet.
        Err(error) if reload_warnings.try_acquire() => {
            log!(target: "server", warn, %error, "failed to reload the Redis TLS certificate; keeping the previous one");
        }
        Err(_) => {}
    }
}

/// Returns the TCP keepalive settings, which detect a dead client after ten minutes.
fn keepalive() -> TcpKeepalive {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME);
    let keepalive = keepalive.with_interval(Duration::from_secs(100));
    keepalive.with_retries(3)
}

pub(super) fn set_tcp_options(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    if let Err(error) = stream
        .set_nodelay(true)
        .and(socket.set_tcp_keepalive(&keepalive()))
    {
        log!(target: "server", debug, %error, "failed to set TCP options on a client connection; using the system defaults");
    }
}

// Windows does not report the keepalive times.
#[cfg(all(test, unix))]
mod tests {
    use tokio::net::TcpListener;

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
