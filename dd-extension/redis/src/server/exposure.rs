//! Reports a server that other machines can use without a password.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dd_store::by_bytes::Contribution;

use crate::state::shared::Shared;

/// The source of the store's `redis_unprotected` problem. Dropping it clears the problem.
#[derive(Debug, Default)]
pub(super) struct Exposure {
    /// The port that is open without a password, or 0 if there is none.
    port: Arc<AtomicU64>,
}

impl Exposure {
    /// Updates the problem for a server that listens on `local`. Call this whenever the passwords
    /// have changed.
    pub(super) fn update(&self, shared: &Shared, local: SocketAddr) {
        if local.ip().to_canonical().is_loopback() || !shared.passwords.is_empty() {
            self.port.store(0, Ordering::Relaxed);
            return;
        }
        self.port.store(local.port().into(), Ordering::Relaxed);
        // Only an exposed server registers, so that a protected server of the same store cannot
        // replace its entry.
        let store = shared.store.by_bytes();
        store.contribute(Contribution::UnprotectedRedisPort, &self.port);
    }
}
