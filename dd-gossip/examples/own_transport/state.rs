//! The state that the transport and its tasks share under one lock: connections, their queues and
//! pending events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use dd_gossip::{NodeId, SendError, TransportEvent, TransportStats};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

/// Maximum number of queued frames per connection and direction. At the maximum frame size, this is
/// 4 MiB.
const QUEUE_CAPACITY: usize = 64;
/// Maximum number of queued `Refused` events.
const MAX_REFUSALS: usize = 16;

pub(crate) type LinkId = u64;

#[derive(Default)]
pub(crate) struct State {
    links: BTreeMap<NodeId, Link>,
    /// Pending events. A frame event holds a permit from its connection's inbox until it is polled.
    events: VecDeque<(TransportEvent, Option<OwnedSemaphorePermit>)>,
    closed: bool,
    /// Number of connection tasks that are still running.
    running: usize,
    next: LinkId,
    stats: TransportStats,
    event_waker: Option<Waker>,
    close_waker: Option<Waker>,
    wakers: Vec<Waker>,
}

struct Link {
    id: LinkId,
    outbox: mpsc::Sender<Bytes>,
    goodbye: watch::Sender<Option<String>>,
    /// Set when `send` returns `Full`, and cleared when the queue has room again.
    waits: bool,
    /// Whether a `Writable` event for this connection is pending.
    told: bool,
}

/// The channel ends that a connection's task needs.
pub(crate) struct Slot {
    pub(crate) id: LinkId,
    pub(crate) outbox: mpsc::Receiver<Bytes>,
    /// Receives the reason when we disconnect the peer.
    pub(crate) goodbye: watch::Receiver<Option<String>>,
    pub(crate) inbox: Arc<Semaphore>,
}

impl State {
    pub(crate) fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.wakers)
    }

    pub(crate) fn is_connected(&self, peer: &NodeId) -> bool {
        self.links.contains_key(peer)
    }

    /// Admits a connection unless `peer` is already connected. Called on the side that decides
    /// which connection to keep.
    pub(crate) fn decide(&mut self, peer: &NodeId) -> Option<Slot> {
        match self.is_connected(peer) {
            true => None,
            false => self.admit(peer),
        }
    }

    /// Admits a connection that `peer` has decided to keep. Any existing connection to `peer` must
    /// therefore be dead, and is replaced.
    pub(crate) fn follow(&mut self, peer: &NodeId) -> Option<Slot> {
        self.disconnect(peer, "the peer has made another connection");
        self.admit(peer)
    }

    fn admit(&mut self, peer: &NodeId) -> Option<Slot> {
        // Refuse until the application has polled the previous connection's `Disconnected` event.
        // This keeps the event queue bounded.
        let lost = |event: &TransportEvent| matches!(event, TransportEvent::Disconnected { peer: whose, .. } if whose == peer);
        if self.closed || self.events.iter().any(|(event, _)| lost(event)) {
            return None;
        }
        let (outbox, frames) = mpsc::channel(QUEUE_CAPACITY);
        let (goodbye, reason) = watch::channel(None);
        let id = self.next;
        self.next += 1;
        self.running += 1;
        let link = Link {
            id,
            outbox,
            goodbye,
            waits: false,
            told: false,
        };
        self.links.insert(peer.clone(), link);
        self.push(TransportEvent::Connected { peer: peer.clone() }, None);
        Some(Slot {
            id,
            outbox: frames,
            goodbye: reason,
            inbox: Arc::new(Semaphore::new(QUEUE_CAPACITY)),
        })
    }

    pub(crate) fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let link = self.links.get_mut(peer).ok_or(SendError::NotConnected)?;
        let length = frame.len() as u64;
        match link.outbox.try_send(frame) {
            Ok(()) => {
                self.stats.frames_sent += 1;
                self.stats.bytes_sent += length;
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(_)) => {
                link.waits = true;
                Err(SendError::Full)
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(SendError::NotConnected),
        }
    }

    /// Called when the writer dequeues a frame. Emits `Writable` if the sender is blocked and at
    /// least half of the queue is free.
    pub(crate) fn taken(&mut self, peer: &NodeId, id: LinkId) {
        let Some(link) = self.links.get_mut(peer).filter(|link| link.id == id) else {
            return;
        };
        let room = link.outbox.capacity() >= QUEUE_CAPACITY / 2;
        if room && std::mem::take(&mut link.waits) && !link.told {
            link.told = true;
            self.push(TransportEvent::Writable { peer: peer.clone() }, None);
        }
    }

    /// Queues a received frame, or drops it if its connection is no longer current.
    pub(crate) fn receive(
        &mut self,
        peer: &NodeId,
        id: LinkId,
        frame: Bytes,
        place: OwnedSemaphorePermit,
    ) {
        if self.links.get(peer).is_some_and(|link| link.id == id) {
            let peer = peer.clone();
            self.push(TransportEvent::Frame { peer, frame }, Some(place));
        }
    }

    pub(crate) fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        if let Some(link) = self.links.get(peer) {
            link.goodbye.send_replace(Some(reason.to_owned()));
            let id = link.id;
            self.end(peer, id, reason);
        }
    }

    /// Removes a connection and emits `Disconnected`. Does nothing if it was already removed.
    pub(crate) fn end(&mut self, peer: &NodeId, id: LinkId, reason: &str) {
        if self.links.get(peer).is_some_and(|link| link.id == id) {
            self.links.remove(peer);
            let (peer, reason) = (peer.clone(), reason.to_owned());
            self.push(TransportEvent::Disconnected { peer, reason }, None);
        }
    }

    /// Called when a connection's task has ended.
    pub(crate) fn finish(&mut self, peer: &NodeId, id: LinkId) {
        self.end(peer, id, "the connection was closed locally");
        self.running -= 1;
        if self.running == 0 && self.closed {
            self.wakers.extend(self.close_waker.take());
        }
    }

    pub(crate) fn refuse(&mut self, whom: String, reason: String) {
        let refused = |event: &TransportEvent| matches!(event, TransportEvent::Refused { .. });
        let waiting = self.events.iter().filter(|(event, _)| refused(event));
        if !self.closed && waiting.count() < MAX_REFUSALS {
            self.push(TransportEvent::Refused { whom, reason }, None);
        }
    }

    pub(crate) fn poll_event(&mut self, cx: &Context<'_>) -> Poll<TransportEvent> {
        while let Some((event, _)) = self.events.pop_front() {
            match &event {
                TransportEvent::Frame { frame, .. } => {
                    self.stats.frames_received += 1;
                    self.stats.bytes_received += frame.len() as u64;
                }
                TransportEvent::Writable { peer } => {
                    // Skip a stale `Writable`. If the connection is gone, `Disconnected` follows.
                    // If the queue has filled up again, another `Writable` follows.
                    let Some(link) = self.links.get_mut(peer) else {
                        continue;
                    };
                    link.told = false;
                    if link.waits {
                        continue;
                    }
                }
                _ => {}
            }
            return Poll::Ready(event);
        }
        self.event_waker = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Stops admitting connections and delivering events, and lets the writers drain their queues.
    pub(crate) fn close(&mut self) {
        self.closed = true;
        self.events.clear();
        // Dropping the senders makes each writer exit once its queue is empty.
        self.links.clear();
        if self.running == 0 {
            self.wakers.extend(self.close_waker.take());
        }
    }

    pub(crate) fn poll_closed(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.closed && self.running == 0 {
            return Poll::Ready(());
        }
        self.close_waker = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn stats(&self) -> TransportStats {
        self.stats
    }

    fn push(&mut self, event: TransportEvent, place: Option<OwnedSemaphorePermit>) {
        self.events.push_back((event, place));
        self.wakers.extend(self.event_waker.take());
    }
}
