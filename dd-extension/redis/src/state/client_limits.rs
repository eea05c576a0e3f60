//! The limits on client connections, and how much of them is in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dd_store::by_bytes::{Contribution, Metric, Reporter};
use dd_store::{NodeId, Problem, ProblemKind, Store};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::config::RedisConfig;
use crate::state::buffer_limit::BufferLimit;
use crate::state::shared::Shared;

/// How long a connection is silent before TCP starts to probe the client.
pub(crate) const KEEPALIVE_TIME: Duration = Duration::from_secs(300);
/// How long the status reports a refusal. That spans several scrapes, but is too short for a single
/// burst to trigger the alert for warnings.
const REFUSAL_REPORT_TIME: Duration = Duration::from_secs(300);
/// Maximum number of TLS handshakes that we sign before other tasks get to run.
const MAX_HANDSHAKES: usize = 16;

/// Limits the number of clients, their buffers and their idle time.
pub(crate) struct ClientLimits {
    /// Number of connected clients.
    pub(crate) client_count: Arc<AtomicUsize>,
    pub(crate) max_clients: usize,
    pub(crate) buffered: BufferLimit,
    /// The commands of clients that don't read their replies yet.
    pub(crate) backlogs: BufferLimit,
    pub(crate) handshakes: Semaphore,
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
            backlogs: BufferLimit::default(),
            handshakes: Semaphore::new(MAX_HANDSHAKES),
            idle: config.idle,
            last_refusal: LastRefusal::default(),
        }
    }
}

impl Reporter for Shared {
    fn problems(&self, local: &NodeId, problems: &mut Vec<Problem>) {
        let (limit, remedy) = match self.limits.last_refusal.recent() {
            None => return,
            Some(ClientLimit::Clients(max)) => (
                format!("{max} clients"),
                "Look for leaked connections with CLIENT LIST, or restart the node with a higher \
                 --redis-max-clients (`RedisConfig::clients` in Rust)",
            ),
            Some(ClientLimit::OpenFiles) => (
                "open files".to_owned(),
                "Restart the node with a higher limit: LimitNOFILE in systemd, or `ulimit -n` in a \
                 shell",
            ),
        };
        let text = format!("{local} has recently refused Redis clients at its limit of {limit}");
        problems.push(Problem::of_node(
            local,
            ProblemKind::ClientsRefused,
            text,
            remedy,
        ));
    }

    fn metrics(&self, metrics: &mut Vec<Metric>) {
        metrics.push(Metric {
            name: "dd_redis_max_clients",
            help: "Maximum number of Redis clients",
            is_counter: false,
            value: self.limits.max_clients as u64,
        });
        metrics.push(Metric {
            name: "dd_redis_refused_clients",
            help: "Redis connections refused at the limit on clients or open files",
            is_counter: true,
            value: self.clients.counts.refused.load(Ordering::Relaxed),
        });
    }
}

/// A reason to refuse a new client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientLimit {
    /// The server has this many clients, which is its configured maximum.
    Clients(usize),
    /// The process is close to its limit on open files.
    OpenFiles,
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
