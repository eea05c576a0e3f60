//! A transport that records what a store does with it, and can delay or damage incoming frames.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use dd_extension::{AddressError, NodeId, SendError, Transport, TransportEvent, TransportStats};
use dd_testkit::MemoryTransport;
use parking_lot::Mutex;
use tokio::time::{Sleep, sleep};

/// The kind of the frame in which a peer advertises its features.
const FEATURES: u8 = 13;
/// The byte and the bit of that frame that stand for the primary port.
const KNOWS_TERM: (usize, u8) = (12, 0x20);
/// The same for forwarding over TLS.
const FORWARDS_SECURELY: (usize, u8) = (12, 0x10);
/// The same for publishing subscriber counts in a full store.
const COUNTS_SUBSCRIBERS: (usize, u8) = (12, 0x08);

/// The settings and observations of one node's transport.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    /// The pause after each incoming frame.
    pub(crate) frame_time: Duration,
    /// Replaces the next incoming word `right` with `wrong`, which looks like memory corruption.
    pub(crate) corrupts: bool,
    /// Makes the peers that connect from now on look like a version without the primary port.
    pub(crate) hides_term_support: bool,
    /// The same for a version that forwards in plain text.
    pub(crate) hides_secure_forwarding: bool,
    /// The same for a version that does not count subscribers in a full store.
    pub(crate) hides_subscriber_counts: bool,
    /// The nodes that the store has stopped dialling.
    pub(crate) forgotten: Vec<NodeId>,
    /// The most frames that the store has sent without checking for input.
    pub(crate) longest_burst: usize,
    burst: usize,
}

#[derive(Debug)]
pub(crate) struct Tapped {
    inner: MemoryTransport,
    tap: Arc<Mutex<Tap>>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl Tapped {
    pub(crate) fn new(inner: MemoryTransport, tap: Arc<Mutex<Tap>>) -> Self {
        Self {
            inner,
            tap,
            pause: None,
        }
    }
}

impl Transport for Tapped {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.inner.seed(address)
    }

    fn forget(&mut self, node: &NodeId) {
        self.tap.lock().forgotten.push(node.clone());
        self.inner.forget(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let mut tap = self.tap.lock();
        tap.burst += 1;
        tap.longest_burst = tap.longest_burst.max(tap.burst);
        self.inner.send(peer, frame)
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        let mut tap = self.tap.lock();
        tap.burst = 0;
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
        }
        let mut event = ready!(self.inner.poll_event(cx));
        if let TransportEvent::Frame { frame, .. } = &mut event {
            self.pause = (!tap.frame_time.is_zero()).then(|| Box::pin(sleep(tap.frame_time)));
            for (hides, (byte, bit)) in [
                (tap.hides_term_support, KNOWS_TERM),
                (tap.hides_secure_forwarding, FORWARDS_SECURELY),
                (tap.hides_subscriber_counts, COUNTS_SUBSCRIBERS),
            ] {
                if hides && frame[1] == FEATURES {
                    let mut bytes = frame.to_vec();
                    bytes[byte] &= !bit;
                    *frame = bytes.into();
                }
            }
            if tap.corrupts
                && let Some(at) = frame.windows(5).position(|word| word == b"right")
            {
                *frame = [&frame[..at], b"wrong", &frame[at + 5..]].concat().into();
                tap.corrupts = false;
            }
        }
        Poll::Ready(event)
    }

    fn close(&mut self) {
        self.inner.close();
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inner.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.inner.stats()
    }
}
