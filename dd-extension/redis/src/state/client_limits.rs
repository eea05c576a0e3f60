//! The limits on client connections, and how much of them is in use.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use dd_store::Store;
use dd_store::by_bytes::{ClientLimit, Contribution};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::config::RedisConfig;
use crate::state::buffer_limit::BufferLimit;

/// How long a connection is silent before TCP starts to probe the client.
pub(crate) const KEEPALIVE_TIME: Duration = Duration::from_secs(300);
/// How long the status reports a refusal. That spans several scrapes, but is too short for a single
/// burst to trigger the alert for warnings.
const REFUSAL_REPORT_TIME: Duration = Duration::from_secs(300);

/// Limits the number of clients, their buffers and their idle time.
pub(crate) struct ClientLimits {
    /// Number of connected clients.
    pub(crate) client_count: Arc<AtomicUsize>,
    pub(crate) max_clients: usize,
    pub(crate) buffered: BufferLimit,
    pub(crate) idle: Option<Duration>,
    pub(crate) last_refusal: LastRefusal,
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
            last_refusal: LastRefusal::default(),
        }
    }
}

/// When and why the server last refused a client.
#[derive(Default)]
pub(crate) struct LastRefusal(Mutex<Option<(Instant, ClientLimit)>>);

impl LastRefusal {
    pub(crate) fn record(&self, limit: ClientLimit) {
        *self.0.lock() = Some((Instant::now(), limit));
    }

    /// Returns the limit that caused the refusal, for as long as the status should report it.
    pub(crate) fn recent(&self) -> Option<ClientLimit> {
        let (time, limit) = (*self.0.lock())?;
        (time.elapsed() < REFUSAL_REPORT_TIME).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_reported_for_a_limited_time() {
        let last = LastRefusal::default();
        assert_eq!(last.recent(), None);
        last.record(ClientLimit::OpenFiles);
        tokio::time::advance(REFUSAL_REPORT_TIME - Duration::from_millis(1)).await;
        assert_eq!(last.recent(), Some(ClientLimit::OpenFiles));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!(last.recent(), None);
    }
}
