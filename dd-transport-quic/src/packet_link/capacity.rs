//! Estimates how much data a link can have in flight without a long queue.
//!
//! Cubic only slows down when packets are lost. Brokers and TCP queue them instead, so on a slow
//! link it would build a queue of many seconds. The failure detector's probes would wait in that
//! queue, and healthy members would be declared down. The send window is therefore limited to what
//! the link has recently delivered in a round trip without a queue, plus [`MAX_QUEUEING_DELAY`].
//!
//! The congestion controller only observes the acknowledgements. Limiting its own window would also
//! hold back probes and acknowledgements, so that two nodes that both send would wait for each other.

use std::time::{Duration, Instant};

/// How long packets may queue. A probe has 1 s for its round trip, which may pass two such queues.
const MAX_QUEUEING_DELAY: Duration = Duration::from_millis(150);
/// Number of round trips whose best delivery rate counts, so that jitter does not shrink the window.
const ROUNDS: usize = 4;
/// Age at which an idle connection measures its round-trip time anew. The path may have changed.
const BASE_RTT_LIFETIME: Duration = Duration::from_secs(30);
/// Pause after which a connection counts as idle.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// The initial and smallest estimate in bytes: two small packets, which are acknowledged at once.
const MIN_CAPACITY: u64 = 2400;

/// Estimates how many bytes can be in flight without a long queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacity {
    /// The round-trip time without a queue, and when it was measured.
    base_rtt: Duration,
    measured_at: Instant,
    acked_at: Instant,
    /// A round ends when a packet that was sent during it is acknowledged.
    round_start: Instant,
    delivered: u64,
    /// The estimates of the last rounds.
    estimates: [u64; ROUNDS],
}

impl Capacity {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            base_rtt: Duration::MAX,
            measured_at: now,
            acked_at: now,
            round_start: now,
            delivered: 0,
            estimates: [0; ROUNDS],
        }
    }

    pub(crate) fn record_ack(&mut self, now: Instant, sent: Instant, bytes: u64) {
        let rtt = now - sent;
        // Nothing else was acknowledged for a while before this packet was sent.
        let was_idle = sent.saturating_duration_since(self.acked_at) > IDLE_TIME;
        self.acked_at = now;
        if rtt <= self.base_rtt || was_idle && now - self.measured_at > BASE_RTT_LIFETIME {
            self.base_rtt = rtt;
            self.measured_at = now;
        }
        self.delivered += bytes;
        if sent >= self.round_start {
            let round = (now - self.round_start).max(Duration::from_micros(1));
            let rounds = (self.base_rtt + MAX_QUEUEING_DELAY).div_duration_f64(round);
            self.estimates.rotate_right(1);
            self.estimates[0] = (self.delivered as f64 * rounds) as u64;
            self.round_start = now;
            self.delivered = 0;
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.estimates.into_iter().fold(MIN_CAPACITY, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_follows_the_best_recent_rate_and_a_longer_path() {
        let mut now = Instant::now();
        let mut capacity = Capacity::new(now);
        let mut round = |millis, pause| {
            let sent = now + Duration::from_secs(pause);
            now = sent + Duration::from_millis(millis);
            capacity.record_ack(now, sent, 10_000);
            (capacity.bytes() + 50) / 100 * 100
        };
        assert_eq!(round(50, 0), 40_000);
        let delayed = [(); ROUNDS].map(|()| round(400, 0));
        assert_eq!(delayed, [40_000, 40_000, 40_000, 5000]);
        assert!((0..100).all(|_| round(400, 0) == 5000));
        round(350, 1);
        assert_eq!(round(350, 0), 14_300);
    }
}
