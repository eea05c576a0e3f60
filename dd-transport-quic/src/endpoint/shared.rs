//! State shared between the transport and its tasks.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quinn::{Connection, Endpoint};
use tokio::sync::watch;

use crate::QuicConfig;
use crate::connection::hello::{Confirmation, Hello};
use crate::connection::state::LinkId;
use crate::endpoint::credentials::Credentials;
use crate::endpoint::handshake;
use crate::endpoint::registry::Registry;
use crate::send_buffer::SendBuffer;
use dd_identity::PeerName;
use dd_identity::network::CloseCode;

/// Close reason for a peer whose authority is no longer trusted. Both sides log it.
const UNTRUSTED: &str = "the connection uses a certificate from an authority that is no longer trusted; the node can \
     reconnect with a newer certificate";

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) name: PeerName,
    pub(crate) config: QuicConfig,
    pub(crate) endpoint: Endpoint,
    pub(crate) send_buffer: SendBuffer,
    /// The address that the endpoint is bound to.
    pub(crate) local: SocketAddr,
    credentials: Mutex<Credentials>,
    /// Our random process id. Never 0.
    pub(crate) process: u64,
    registry: Mutex<Registry>,
    changes: watch::Sender<u64>,
}

impl Shared {
    #[expect(clippy::too_many_arguments, reason = "one per field")]
    pub(crate) fn new(
        name: PeerName,
        config: QuicConfig,
        endpoint: Endpoint,
        send_buffer: SendBuffer,
        local: SocketAddr,
        credentials: Credentials,
        process: u64,
        registry: Registry,
    ) -> Arc<Self> {
        let registry = Mutex::new(registry);
        let changes = watch::Sender::new(0);
        Arc::new(Self {
            name,
            config,
            endpoint,
            send_buffer,
            local,
            credentials: Mutex::new(credentials),
            process,
            registry,
            changes,
        })
    }

    /// Runs `change` with the registry locked, then wakes the tasks affected by it.
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut Registry) -> R) -> R {
        let (result, waker, changed) = {
            let mut registry = self.lock();
            let result = change(&mut registry);
            let waker = if registry.has_events() {
                registry.event_waker.take()
            } else {
                None
            };
            (result, waker, std::mem::take(&mut registry.changed))
        };
        if changed {
            self.changes
                .send_modify(|count| *count = count.wrapping_add(1));
        }
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }

    /// Returns the current credentials for new connections.
    pub(crate) fn credentials(&self) -> Credentials {
        let credentials = self.credentials.lock();
        credentials.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        let previous = self.credentials.lock();
        *previous.unwrap_or_else(PoisonError::into_inner) = credentials;
    }

    /// Closes all connections to peers whose certificate issuer we no longer trust.
    pub(crate) fn close_untrusted(&self) {
        for (link, connection) in self.with(|registry| registry.connections()) {
            self.close_if_untrusted(link, &connection);
        }
    }

    /// Closes `connection` if we no longer trust the issuer of the peer's certificate.
    pub(crate) fn close_if_untrusted(&self, link: LinkId, connection: &Connection) {
        let chain = handshake::peer_chain(connection).unwrap_or_default();
        if !self.credentials().trust.has_issued(&chain) {
            self.with(|registry| registry.close_link(link, CloseCode::Refused, UNTRUSTED));
        }
    }

    /// Returns a receiver that is notified whenever a connection is added or removed.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Builds our hello. `known` identifies the last connection that the peer confirmed to us.
    pub(crate) fn hello(&self, known: Confirmation) -> Hello {
        Hello {
            node: self.name.node.clone(),
            cluster: self.name.cluster.clone(),
            process: self.process,
            known,
        }
    }

    /// Locks the registry, ignoring poisoning. A panic under the lock would be our bug, and
    /// carrying on with the existing state is better than taking down the application.
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
