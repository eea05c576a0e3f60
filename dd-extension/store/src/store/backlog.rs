//! The events that a server's clients wrote since the driver's last turn.
//!
//! Clients and the driver may share one thread. Fifty clients with pipelines would write more between two turns than a push
//! takes, and peers would need a sync, which costs several times as much. So clients wait for the next turn. They never wait for a
//! peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

/// Events after which clients let the driver have a turn: a quarter of what a push takes.
const MAX_BACKLOG: u64 = dd_gossip::MAX_PUSH_EVENTS / 4;
/// How long a client waits for that, at most. A long script holds the driver up, and clients that read are to go on meanwhile.
const MAX_WAIT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    events: AtomicU64,
    /// Clients that wait, in order. Only the first is woken by a turn.
    queue: Mutex<()>,
    cleared: Notify,
}

impl Backlog {
    pub(crate) fn add(&self, events: u64) {
        self.events.fetch_add(events, Ordering::Relaxed);
    }

    /// The driver has its turn. Returns the number of events, up to the limit.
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

    /// Waits until there is room. `driver` wakes the driver.
    pub(crate) async fn wait(&self, driver: &Notify) {
        // Another executor takes no turn from the driver, and has no timer of tokio.
        if !self.is_full() || Handle::try_current().is_err() {
            return;
        }
        let turn = async {
            let _first = self.queue.lock().await;
            let cleared = self.cleared.notified();
            if self.is_full() {
                driver.notify_one();
                cleared.await;
            }
        };
        // Without a turn the client goes on all the same.
        timeout(MAX_WAIT, turn).await.unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use tokio::time::Instant;

    use super::*;

    #[test]
    fn nobody_waits_outside_of_tokio() {
        let (backlog, driver) = (Backlog::default(), Notify::new());
        backlog.add(MAX_BACKLOG);
        let mut context = Context::from_waker(Waker::noop());
        assert!(pin!(backlog.wait(&driver)).poll(&mut context).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn clients_wait_for_a_turn_of_the_driver_and_not_for_long() {
        let (backlog, driver, began) = (Backlog::default(), Notify::new(), Instant::now());
        backlog.add(MAX_BACKLOG - 1);
        backlog.wait(&driver).await;
        assert_eq!(began.elapsed(), Duration::ZERO);

        backlog.add(1);
        let turn = async {
            driver.notified().await;
            tokio::time::sleep(MAX_WAIT / 2).await;
            assert_eq!(backlog.take() as u64, MAX_BACKLOG);
        };
        tokio::join!(backlog.wait(&driver), backlog.wait(&driver), turn);
        assert_eq!(began.elapsed(), MAX_WAIT / 2);

        backlog.add(MAX_BACKLOG);
        backlog.wait(&driver).await;
        assert_eq!(began.elapsed(), MAX_WAIT / 2 + MAX_WAIT);
    }
}
