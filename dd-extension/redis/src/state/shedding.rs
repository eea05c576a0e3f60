//! Disconnects the clients with the largest buffers while the process is almost out of memory.
//!
//! Memory reservations keep a single client from exhausting memory. However, many small buffers can
//! add up, and the data can grow after a buffer was reserved.

use std::cmp::Reverse;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;

use crate::state::log_throttle::LogThrottle;
use crate::state::shared::Shared;

/// Delay between two memory checks. It gives evicted clients time to free their memory before more
/// are evicted.
const SHED_INTERVAL: Duration = Duration::from_millis(100);
/// Clients that buffer no more than this many bytes are never evicted. This is twice what an
/// ordinary pipeline needs.
const MAX_SPARED_BYTES: usize = 128 * 1024;

impl Shared {
    /// Keeps the cached indexes within their limit, and evicts clients whenever memory is critical.
    pub(crate) async fn shed_clients(&self) -> Infallible {
        let store = self.store.by_bytes();
        if store.data_limit().is_none() {
            return std::future::pending().await;
        }
        let warnings = LogThrottle::default();
        loop {
            sleep(SHED_INTERVAL).await;
            self.indexes.trim(&self.memory);
            if store.is_memory_critical() {
                self.evict_largest(&warnings);
            }
        }
    }

    /// Evicts the largest clients, until half of the bytes in large buffers are released.
    fn evict_largest(&self, warnings: &LogThrottle) {
        let clients = self.clients.all().into_iter();
        let mut large: Vec<_> = clients
            .filter(|client| !client.info().no_evict)
            .map(|client| (client.buffers.total(), client))
            .filter(|(bytes, _)| *bytes > MAX_SPARED_BYTES)
            .collect();
        large.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut excess = large.iter().map(|(bytes, _)| bytes).sum::<usize>() / 2;
        for (bytes, client) in large {
            client.buffers.evict();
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
