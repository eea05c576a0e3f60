//! Adaptive sizing of the QUIC send window.
//!
//! New frames cannot overtake data that QUIC has already buffered, so we buffer only enough to keep
//! the path busy. That is twice the congestion window: one for the data in flight, and one to send
//! when it is acknowledged. Linux sizes TCP send buffers the same way. A fixed window would either
//! delay writes for seconds behind bulk data on a slow path, or leave a fast path idle.

use dd_gossip::MAX_FRAME;

/// Initial and minimum window size, in bytes. The congestion window is sampled each time half this
/// amount has been written.
const MIN_WINDOW: u64 = MAX_FRAME as u64;

/// The send window of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendWindow {
    max: u64,
    size: u64,
    /// Bytes written since the congestion window was last sampled.
    written: u64,
}

impl SendWindow {
    /// Creates a window for an unmeasured path. It never grows beyond `max` bytes.
    pub(crate) fn new(max: u64) -> Self {
        Self {
            max,
            size: MIN_WINDOW.min(max),
            written: 0,
        }
    }

    /// Returns the number of bytes that QUIC may buffer.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the send queue size in bytes: half the window, but enough for the largest frame.
    pub(crate) fn queue_size(&self) -> usize {
        usize::try_from(self.size / 2)
            .unwrap_or(usize::MAX)
            .max(MAX_FRAME)
    }

    /// Records a write of `bytes` bytes. Returns `true` once enough has been written that the
    /// caller should read the congestion window and call `resize`. A connection that sends only a
    /// few small frames therefore rarely has to do so.
    pub(crate) fn record_write(&mut self, bytes: usize) -> bool {
        self.written += bytes as u64;
        self.written >= MIN_WINDOW / 2
    }

    /// Resizes the window to match `congestion_window`. Returns `true` if the size changed.
    pub(crate) fn resize(&mut self, congestion_window: u64) -> bool {
        let size = congestion_window
            .saturating_mul(2)
            .max(MIN_WINDOW)
            .min(self.max);
        self.written = 0;
        let changed = size != self.size;
        self.size = size;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_congestion_window_within_its_bounds() {
        let max = 16 * 1024 * 1024;
        let mut window = SendWindow::new(max);
        assert_eq!(window.size(), MIN_WINDOW);
        assert!(
            !window.resize(1_000),
            "a slow path keeps the initial window"
        );
        assert!(window.resize(100_000));
        assert_eq!((window.size(), window.queue_size()), (200_000, 100_000));
        assert!(!window.resize(100_000));
        assert!(window.resize(u64::MAX));
        assert_eq!(window.size(), max);
        let narrow = SendWindow::new(32 * 1024);
        assert_eq!((narrow.size(), narrow.queue_size()), (32 * 1024, MAX_FRAME));
    }

    #[test]
    fn small_frames_rarely_trigger_a_sample() {
        let mut window = SendWindow::new(u64::MAX);
        let samples = (0..10_000).filter(|_| {
            let is_due = window.record_write(100);
            if is_due {
                window.resize(20_000);
            }
            is_due
        });
        assert_eq!(samples.count(), 1_000_000 * 2 / MAX_FRAME);
    }
}
