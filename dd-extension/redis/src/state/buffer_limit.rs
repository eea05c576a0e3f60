//! A server-wide limit on the memory used for buffered commands and replies.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of bytes of commands and replies buffered for all clients combined. Once it is
/// reached, a client that needs more is disconnected.
pub const MAX_BUFFERED: usize = 1024 * 1024 * 1024;
/// A client that buffers no more than this many bytes does not count towards the limit.
const EXEMPT_BYTES: usize = 64 * 1024;

/// The total number of bytes buffered for all clients.
#[derive(Debug, Default)]
pub(crate) struct BufferLimit(AtomicUsize);

/// One client's share of the total. Dropping it releases the bytes.
#[derive(Debug)]
pub(crate) struct BufferShare<'a> {
    all: &'a BufferLimit,
    held: usize,
}

impl BufferLimit {
    pub(crate) fn total(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn share(&self) -> BufferShare<'_> {
        BufferShare { all: self, held: 0 }
    }
}

impl BufferShare<'_> {
    /// Updates the client's usage to `bytes`. Returns `false` if it grew and the total is now over
    /// the limit.
    pub(crate) fn set(&mut self, bytes: usize) -> bool {
        let bytes = if bytes <= EXEMPT_BYTES { 0 } else { bytes };
        if bytes == self.held {
            return true;
        }
        let (held, all) = (std::mem::replace(&mut self.held, bytes), &self.all.0);
        if bytes < held {
            all.fetch_sub(held - bytes, Ordering::Relaxed);
            return true;
        }
        let more = bytes - held;
        all.fetch_add(more, Ordering::Relaxed) + more <= MAX_BUFFERED
    }
}

impl Drop for BufferShare<'_> {
    fn drop(&mut self) {
        self.all.0.fetch_sub(self.held, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clients_count_towards_one_limit() {
        let all = BufferLimit::default();
        let (mut one, mut other) = (all.share(), all.share());
        assert!(one.set(EXEMPT_BYTES) && one.set(MAX_BUFFERED / 2));
        assert!(other.set(MAX_BUFFERED / 2));
        assert!(!one.set(MAX_BUFFERED / 2 + 1));
        assert!(one.set(1) && other.set(MAX_BUFFERED));
        drop((one, other));
        assert_eq!(all.0.into_inner(), 0);
    }
}
