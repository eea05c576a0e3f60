//! Backpressure that makes writers wait while replication is behind.
//!
//! The driver sets a limit on the [weight](weight_written) of this node's own writes (see
//! `driver/pacing.rs`), and writers that ask for room wait until it is above the weight written.
//! The driver also times the waits, because a
//! writer may run on an executor without a timer.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dd_gossip::Replica;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// Maximum time that a writer waits for room before it proceeds anyway. It is below the default
/// timeouts of Redis clients.
pub const MAX_WRITE_WAIT: Duration = Duration::from_secs(1);

/// Bytes of payload that weigh as much as one event.
const BYTES_PER_EVENT: u64 = 1024;

/// Returns the weight of all that `replica` has written: one for each event, and one for each KiB of
/// payload.
pub(crate) fn weight_written(replica: &Replica) -> u64 {
    let bytes = replica.bytes_written() * u64::from(crdt_core::holds!("backpressure-counts-bytes"));
    replica.events_written() + bytes / BYTES_PER_EVENT
}

#[derive(Debug)]
pub(crate) struct WriteBackpressure {
    /// The weight of this incarnation's writes.
    written: AtomicU64,
    /// Writers wait once `written` reaches this value.
    limit: AtomicU64,
    /// Number of waiting writers.
    waiting: AtomicUsize,
    /// Total time that writers have waited, in microseconds.
    waited: AtomicU64,
    /// A fair mutex that queues waiting writers in FIFO order. Only its holder waits on `opened`.
    queue: Mutex<()>,
    opened: Notify,
    /// Wakes all waiting writers periodically, so that a stalled writer cannot block those queued
    /// behind it.
    pulse: Notify,
}

impl Default for WriteBackpressure {
    fn default() -> Self {
        Self {
            written: AtomicU64::new(0),
            limit: AtomicU64::new(u64::MAX),
            waiting: AtomicUsize::new(0),
            waited: AtomicU64::new(0),
            queue: Mutex::default(),
            opened: Notify::new(),
            pulse: Notify::new(),
        }
    }
}

impl WriteBackpressure {
    /// Records the weight of the writes of `replica`. Call this while holding the replica lock.
    pub(crate) fn record_written(&self, replica: &Replica) {
        self.written
            .store(weight_written(replica), Ordering::Relaxed);
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    pub(crate) fn has_room(&self) -> bool {
        self.written() < self.limit.load(Ordering::SeqCst)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) > 0
    }

    pub(crate) fn waited(&self) -> Duration {
        Duration::from_micros(self.waited.load(Ordering::Relaxed))
    }

    pub(crate) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Ordering::SeqCst);
        if self.has_waiters() && self.has_room() {
            self.opened.notify_waiters();
        }
    }

    /// Wakes every waiting writer to check whether it may write or has timed out.
    pub(crate) fn pulse(&self) {
        self.pulse.notify_waiters();
    }

    /// Lifts the limit so that no writer waits. Used when the driver stops running.
    pub(crate) fn open(&self) {
        self.set_limit(u64::MAX);
        self.pulse();
    }

    /// Waits until replication has caught up enough for more writes, or for about
    /// [`MAX_WRITE_WAIT`] at most. `driver` is used to wake the driver.
    pub(crate) async fn wait(&self, driver: &Notify) {
        if self.has_room() {
            return;
        }
        let waiter = Waiter::new(self);
        driver.notify_one();
        let in_turn = async {
            let _first = self.queue.lock().await;
            loop {
                let opened = self.opened.notified();
                if self.has_room() {
                    return;
                }
                driver.notify_one();
                opened.await;
            }
        };
        let out_of_turn = async {
            let mut pulse = self.pulse.notified();
            while self.limit.load(Ordering::SeqCst) != u64::MAX
                && waiter.since.elapsed() < MAX_WRITE_WAIT
            {
                pulse.await;
                pulse = self.pulse.notified();
            }
        };
        tokio::select! {
            biased;
            () = in_turn => {}
            () = out_of_turn => {}
        }
    }
}

/// Counts a writer as waiting until it is dropped.
struct Waiter<'a> {
    gate: &'a WriteBackpressure,
    since: Instant,
}

impl<'a> Waiter<'a> {
    fn new(gate: &'a WriteBackpressure) -> Self {
        gate.waiting.fetch_add(1, Ordering::SeqCst);
        let since = Instant::now();
        Self { gate, since }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let micros = u64::try_from(self.since.elapsed().as_micros()).unwrap_or(0);
        self.gate.waited.fetch_add(micros, Ordering::Relaxed);
        self.gate.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use super::*;

    fn is_ready(future: Pin<&mut impl Future>) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        future.poll(&mut context).is_ready()
    }

    #[test]
    fn writers_pass_in_order_without_a_runtime() {
        let (gate, driver) = (WriteBackpressure::default(), Notify::new());
        gate.set_limit(0);
        let (mut first, mut second) = (pin!(gate.wait(&driver)), pin!(gate.wait(&driver)));
        assert!(!is_ready(first.as_mut()) && !is_ready(second.as_mut()));
        gate.set_limit(1);
        assert!(!is_ready(second.as_mut()) && is_ready(first));
        gate.written.store(1, Ordering::Relaxed);
        assert!(!is_ready(second.as_mut()));
        gate.open();
        assert!(is_ready(second) && !gate.has_waiters());
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_bounded_even_behind_a_writer_that_is_not_polled() {
        let (gate, driver) = (WriteBackpressure::default(), Notify::new());
        gate.set_limit(0);
        let (mut first, mut second) = (pin!(gate.wait(&driver)), pin!(gate.wait(&driver)));
        assert!(!is_ready(first.as_mut()) && !is_ready(second.as_mut()));
        gate.pulse();
        assert!(!is_ready(second.as_mut()));
        tokio::time::advance(MAX_WRITE_WAIT).await;
        gate.pulse();
        assert!(is_ready(second));
        assert_eq!(gate.waited(), MAX_WRITE_WAIT);
    }
}
