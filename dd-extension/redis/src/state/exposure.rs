//! Reports a status problem if other machines can connect to the server without a password.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dd_store::Store;
use dd_store::by_bytes::Contribution;

/// Reports the `redis_unprotected` problem in the store's status. Dropping it clears the problem.
#[derive(Debug)]
pub(crate) struct Exposure {
    local: SocketAddr,
    /// The port that is open without a password, or 0 if there is none.
    port: Arc<AtomicU64>,
}

impl Exposure {
    /// Creates the report for a server that listens on `local`.
    pub(crate) fn new(local: SocketAddr) -> Self {
        let port = Arc::default();
        Self { local, port }
    }

    /// Raises or clears the `redis_unprotected` problem. Call this whenever the users change.
    pub(crate) fn update(&self, store: &Store, is_open: bool) {
        let local = self.local;
        if local.ip().to_canonical().is_loopback() || !is_open {
            self.port.store(0, Ordering::Relaxed);
            return;
        }
        self.port.store(local.port().into(), Ordering::Relaxed);
        // Register the port only if it is unprotected. Otherwise a second, protected server on the
        // same store would overwrite the report.
        let store = store.by_bytes();
        store.contribute(Contribution::UnprotectedRedisPort, &self.port);
    }
}
