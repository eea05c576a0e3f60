//! Disconnects the clients with the largest buffers while the process is almost out of memory.
//!
//! Memory reservations keep a single client from exhausting memory. However, many small buffers can
//! add up, and the data can grow after a buffer was reserved.
//!
//! A cache shrinks long before memory is critical, and on all nodes. Clients that have stopped
//! reading are therefore disconnected as soon as their buffers would cost it keys.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crdt_core::holds;
use tokio::time::sleep;

use crate::state::clients::Client;
use crate::state::log_throttle::LogThrottle;
use crate::state::shared::Shared;

/// Delay between two memory checks. It gives evicted clients time to free their memory before more
/// are evicted.
const SHED_INTERVAL: Duration = Duration::from_millis(100);
/// Clients that buffer no more than this many bytes are never evicted. This is twice what an
/// ordinary pipeline needs.
const MAX_SPARED_BYTES: usize = 128 * 1024;
/// Number of checks without progress after which a client has stopped reading. That is longer than
/// a TCP retransmission, and the cache shrinks by at most a point per check.
const STALLED_CHECKS: usize = 5;
/// Percentage of the memory limit that the output of such clients may take in a shrinking cache. A
/// full cache is often close to shrinking by itself, and a few replies don't matter. The backlogs
/// of unread pipelines get as much, and so do the unread lines of `MONITOR`.
pub(crate) const MAX_STALLED_PERCENT: u64 = 10;

impl Shared {
    /// Keeps the cached indexes within their limit, and evicts clients whenever memory is critical.
    pub(crate) async fn shed_clients(&self) -> ! {
        let store = &self.raw;
        let Some(limit) = store.data_limit() else {
            std::future::pending::<!>().await
        };
        let warnings = LogThrottle::default();
        loop {
            sleep(SHED_INTERVAL).await;
            self.caches.indexes.trim(&self.memory);
            let quota = limit / 100 * MAX_STALLED_PERCENT;
            if store.is_memory_critical() {
                // A cache still accepts large writes, which wait in buffers while it slows them.
                let is_cache = store.may_shrink_cache();
                self.evict_largest(if is_cache { quota } else { 0 }, &warnings);
            }
            if store.may_shrink_cache() && holds!("cache-sheds-stalled-clients") {
                self.evict_stalled(quota, &warnings);
            }
        }
    }

    /// Returns the clients that may be evicted, each with the size of its buffers.
    fn large_clients(&self) -> Vec<(usize, Arc<Client>)> {
        let clients = self.clients.all().into_iter();
        clients
            .map(|client| (client.buffers.total(), client))
            .filter(|(bytes, client)| *bytes > MAX_SPARED_BYTES && !client.info().no_evict)
            .collect()
    }

    fn evict(&self, client: &Client) {
        client.buffers.evict();
        self.clients.counts.evicted.fetch_add(1, Ordering::Relaxed);
    }

    /// Evicts the clients that have stopped reading, if together they hold over `max_bytes`.
    fn evict_stalled(&self, max_bytes: u64, warnings: &LogThrottle) {
        let mut stalled = self.large_clients();
        stalled.retain(|(_, client)| client.buffers.check_stalled() >= STALLED_CHECKS);
        let bytes: usize = stalled.iter().map(|(bytes, _)| bytes).sum();
        if bytes as u64 <= max_bytes {
            return;
        }
        for (_, client) in &stalled {
            self.evict(client);
        }
        if warnings.try_acquire() {
            log!(
                warn,
                clients = stalled.len(),
                first = stalled.first().map(|(_, client)| client.address()),
                bytes,
                "unread replies are displacing the cache: disconnecting the Redis clients that \
                 have stopped reading"
            );
        }
    }

    /// If large buffers hold over `max_bytes`, evicts the largest clients until half is released.
    fn evict_largest(&self, max_bytes: u64, warnings: &LogThrottle) {
        let mut large = self.large_clients();
        large.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let total: usize = large.iter().map(|(bytes, _)| bytes).sum();
        if total as u64 <= max_bytes {
            return;
        }
        let mut excess = total / 2;
        for (bytes, client) in large {
            self.evict(&client);
            if warnings.try_acquire() {
                log!(
                    warn,
                    client = client.address(),
                    bytes,
                    "close to the memory ceiling: disconnecting the Redis clients with the largest \
                     buffers"
                );
            }
            excess = excess.saturating_sub(bytes);
            if excess == 0 {
                break;
            }
        }
    }
}
