//! Adaptive sizing of the QUIC send window.
//!
//! New frames cannot overtake data that QUIC has already buffered, so we buffer only enough to keep
//! the path busy. That is twice the congestion window: one for the data in flight, and one to send
//! when it is acknowledged. Linux sizes TCP send buffers the same way. A fixed window would either
//! delay writes for seconds behind bulk data on a slow path, or leave a fast path idle.

use dd_gossip::MAX_FRAME;

/// Initial and minimum window size, in bytes. The congestion window is sampled each time half this
/// amount has been written.
const LEAST: u64 = MAX_FRAME as u64;

/// The send window of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SendWindow {
    most: u64,
    size: u64,
    /// Bytes written since the congestion window was last sampled.
    written: u64,
}

impl SendWindow {
    /// Creates a window for an unmeasured path. It never grows beyond `most` bytes.
    pub(crate) fn new(most: u64) -> Self {
        Self {
            most,
            size: LEAST.min(most),
            written: 0,
        }
    }

    /// Returns the number of bytes that QUIC may buffer.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the send queue size in bytes: half the window, but enough for the largest frame.
    pub(crate) fn queue(&self) -> usize {
        usize::try_from(self.size / 2)
            .unwrap_or(usize::MAX)
            .max(MAX_FRAME)
    }

    /// Records a write of `bytes` bytes. Returns `true` if it is time to sample the congestion
    /// window, which occasional small frames rarely trigger.
    pub(crate) fn write(&mut self, bytes: usize) -> bool {
        self.written += bytes as u64;
        self.written >= LEAST / 2
    }

    /// Resizes the window to match `congestion_window`. Returns `true` if the size changed.
    pub(crate) fn follow(&mut self, congestion_window: u64) -> bool {
        let size = congestion_window
            .saturating_mul(2)
            .max(LEAST)
            .min(self.most);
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
    fn follows_the_path_between_its_least_and_the_setting() {
        let most = 16 * 1024 * 1024;
        let mut window = SendWindow::new(most);
        assert_eq!(window.size(), LEAST);
        assert!(
            !window.follow(1_000),
            "a slow path gets what a new one gets"
        );
        assert!(window.follow(100_000));
        assert_eq!((window.size(), window.queue()), (200_000, 100_000));
        assert!(!window.follow(100_000));
        assert!(window.follow(u64::MAX));
        assert_eq!(window.size(), most);
        let narrow = SendWindow::new(32 * 1024);
        assert_eq!((narrow.size(), narrow.queue()), (32 * 1024, MAX_FRAME));
    }

    #[test]
    fn small_frames_cost_a_look_now_and_then() {
        let mut window = SendWindow::new(u64::MAX);
        let looks = (0..10_000).filter(|_| {
            let look = window.write(100);
            if look {
                window.follow(20_000);
            }
            look
        });
        assert_eq!(looks.count(), 1_000_000 * 2 / MAX_FRAME);
    }
}
