//! Write backpressure for server clients, based on the events written since the driver last ran.
//!
//! Clients and the driver may share a thread. Fifty pipelining clients could write more events
//! between two driver ticks than fit in a push. Peers would then need a sync, which is several
//! times as expensive. To prevent this, clients wait for the next tick. They never wait for a peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

/// Number of events after which clients wait for the driver: a quarter of the maximum push size.
const MAX_BACKLOG: u64 = dd_gossip::MAX_PUSH_EVENTS / 4;
/// Maximum time a client waits. A long script blocks the driver, and must not stall reading
/// clients.
const MAX_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct WriteBackpressure {
    events: AtomicU64,
    /// FIFO queue of waiting clients. A driver tick wakes only the first.
    queue: Mutex<()>,
    cleared: Notify,
}

impl WriteBackpressure {
    pub(crate) fn add(&self, events: u64) {
        self.events.fetch_add(events, Ordering::Relaxed);
    }

    /// Clears the backlog on a driver tick. Returns the number of events, capped at the limit.
    pub(crate) fn take(&self) -> usize {
        let events = self.events.swap(0, Ordering::Relaxed);
        if events >= MAX_BACKLOG {
            self.cleared.notify_waiters();
        }
        events.min(MAX_BACKLOG) as usize
    }

    fn is_full(&self) -> bool {
        self.events.load(Ordering::Relaxed) >= MAX_BACKLOG
    }

    /// Waits until the backlog has room, or for `MAX_WAIT`. `driver` is used to wake the driver.
    pub(crate) async fn wait(&self, driver: &Notify) {
        // Other executors don't compete with the driver, and have no tokio timer.
        if !self.is_full() || Handle::try_current().is_err() {
            return;
        }
        let tick = async {
            let _first = self.queue.lock().await;
            let cleared = self.cleared.notified();
            if self.is_full() {
                driver.notify_one();
                cleared.await;
            }
        };
        // On timeout, the client proceeds anyway.
        timeout(MAX_WAIT, tick).await.unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use tokio::time::Instant;

    use super::*;

    #[test]
    fn backpressure_is_skipped_outside_tokio() {
        let (backpressure, driver) = (WriteBackpressure::default(), Notify::new());
        backpressure.add(MAX_BACKLOG);
        let mut context = Context::from_waker(Waker::noop());
        assert!(
            pin!(backpressure.wait(&driver))
                .poll(&mut context)
                .is_ready()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn clients_wait_for_a_driver_tick_or_time_out() {
        let (backpressure, driver, began) =
            (WriteBackpressure::default(), Notify::new(), Instant::now());
        backpressure.add(MAX_BACKLOG - 1);
        backpressure.wait(&driver).await;
        assert_eq!(began.elapsed(), Duration::ZERO);

        backpressure.add(1);
        let tick = async {
            driver.notified().await;
            tokio::time::sleep(MAX_WAIT / 2).await;
            assert_eq!(backpressure.take() as u64, MAX_BACKLOG);
        };
        tokio::join!(backpressure.wait(&driver), backpressure.wait(&driver), tick);
        assert_eq!(began.elapsed(), MAX_WAIT / 2);

        backpressure.add(MAX_BACKLOG);
        backpressure.wait(&driver).await;
        assert_eq!(began.elapsed(), MAX_WAIT / 2 + MAX_WAIT);
    }
}
