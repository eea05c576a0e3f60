//! Exponential backoff for reconnects. Jitter keeps nodes that were disconnected together from all
//! reconnecting at the same time.

use std::time::Duration;

/// Generates a sequence of reconnect delays.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
    random: u64,
}

impl Backoff {
    /// Creates a backoff that grows from `min` to `max`. `seed` should differ between diallers and
    /// between processes.
    pub(crate) fn new(min: Duration, max: Duration, seed: u64) -> Self {
        Self {
            min,
            max,
            next: min,
            random: seed,
        }
    }

    /// Returns 50 to 100 % of the current delay, and doubles the delay for the next failure.
    pub(crate) fn after_failure(&mut self) -> Duration {
        let full = self.next;
        self.next = full.saturating_mul(2).min(self.max);
        self.jitter(full)
    }

    /// Resets the delay to the minimum, for use after a stable connection.
    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }

    fn jitter(&mut self, full: Duration) -> Duration {
        // SplitMix64 (Steele, Lea and Flood, 2014).
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let half = full / 2;
        half + half.mul_f64((mixed >> 32) as f64 / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_can_be_reset() {
        let (min, max) = (Duration::from_millis(100), Duration::from_secs(1));
        let mut backoff = Backoff::new(min, max, 1);
        for full in [100, 200, 400, 800, 1000, 1000].map(Duration::from_millis) {
            let delay = backoff.after_failure();
            assert!(delay >= full / 2 && delay <= full, "{delay:?} of {full:?}");
        }
        assert!(backoff.after_failure() > max / 3);
        backoff.reset();
        assert!(backoff.after_failure() <= min);
    }

    #[test]
    fn different_seeds_give_different_delays() {
        let delay = |seed| {
            Backoff::new(Duration::from_secs(1), Duration::from_secs(1), seed).after_failure()
        };
        assert_ne!(delay(1), delay(2));
    }
}
