//! The limits on client connections, and how much of them is in use.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use dd_store::Store;
use dd_store::by_bytes::Contribution;

use crate::config::RedisConfig;
use crate::state::buffer_limit::BufferLimit;

/// Limits the number of clients, their buffers and their idle time.
pub(crate) struct ClientLimits {
    /// Number of connected clients.
    pub(crate) client_count: Arc<AtomicUsize>,
    pub(crate) max_clients: usize,
    pub(crate) buffered: BufferLimit,
    pub(crate) idle: Option<Duration>,
}

impl ClientLimits {
    pub(crate) fn new(store: &Store, config: &RedisConfig) -> Self {
        let client_count = Arc::default();
        store
            .by_bytes()
            .contribute(Contribution::RedisClients, &client_count);
        Self {
            client_count,
            max_clients: config.clients,
            buffered: BufferLimit::default(),
            idle: config.idle,
        }
    }
}
