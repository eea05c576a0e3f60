//! A node's transport in a simulated network. It holds each frame back until its arrival time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use dd_gossip::{
    AddressError, NodeId, SeedCheck, SendError, Transport, TransportEvent, TransportStats,
};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

use super::backoff::Backoffs;
use super::{Link, LinkEvent, RETRANSMIT_DELAY, SimulatedState};
use crate::transport::memory::MemoryTransport;

/// Maximum number of bytes queued for one peer.
const SEND_WINDOW: usize = 64 * 1024;

struct InFlight {
    bytes: Bytes,
    sent: Instant,
    /// When the frame arrives, unless it is lost.
    due: Instant,
}

/// Frames that were accepted for one peer and have not arrived yet.
#[derive(Default)]
struct SendQueue {
    frames: VecDeque<InFlight>,
    bytes: usize,
    /// The bandwidth for which the arrival times were calculated.
    bytes_per_sec: u64,
    /// Whether the sender is waiting for `Writable`.
    was_full: bool,
}

impl SendQueue {
    /// Lets the queued frames arrive sooner if `link` has become faster.
    fn adapt_to(&mut self, link: Link, now: Instant) {
        if link.bytes_per_sec > self.bytes_per_sec {
            let mut arrival = now + link.latency;
            for frame in &mut self.frames {
                arrival = (arrival + link.time_to_send(&frame.bytes)).min(frame.due);
                frame.due = arrival;
            }
        }
        self.bytes_per_sec = link.bytes_per_sec;
    }
}

pub(super) struct SlowTransport {
    inner: MemoryTransport,
    state: Arc<Mutex<SimulatedState>>,
    seeds: BTreeSet<String>,
    /// The nodes that the driver wants to be connected to, apart from the seeds.
    dialled: BTreeSet<NodeId>,
    backoffs: Backoffs,
    /// One queue for each connected peer.
    queues: BTreeMap<NodeId, SendQueue>,
    /// Datagrams in flight, each with the time at which it arrives.
    datagrams: VecDeque<(Instant, NodeId, Bytes)>,
    timer: Pin<Box<Sleep>>,
}

impl SlowTransport {
    pub(super) fn new(inner: MemoryTransport, state: Arc<Mutex<SimulatedState>>) -> Self {
        Self {
            inner,
            state,
            seeds: BTreeSet::new(),
            dialled: BTreeSet::new(),
            backoffs: Backoffs::default(),
            queues: BTreeMap::new(),
            datagrams: VecDeque::new(),
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    /// Moves to the port from `SimulatedNetwork::reattach`, once all old connections have closed.
    fn take_reattached_port(&mut self) {
        if self.queues.is_empty()
            && let Some(port) = self.state.lock().reattached.remove(self.inner.node())
        {
            self.inner = port;
            for seed in &self.seeds {
                self.inner.seed(seed).expect("the seed was accepted before");
            }
        }
    }

    /// Delivers the frames that are due, and arranges a wake-up for the next one.
    fn deliver(&mut self, cx: &mut Context<'_>) {
        let now = Instant::now();
        for peer in self.backoffs.take_ended(now) {
            self.redial(&peer);
        }
        let mut state = self.state.lock();
        while let Some((_, peer, frame)) = self.datagrams.pop_front_if(|(due, ..)| *due <= now) {
            // A datagram for a peer that is gone or has a full buffer is lost.
            if self.inner.send(&peer, frame).is_ok() {
                (state.observer)(self.inner.node(), &peer, LinkEvent::Datagram);
            }
        }
        for (peer, queue) in &mut self.queues {
            queue.adapt_to(state.link(self.inner.node(), peer), now);
            while let Some(frame) = queue.frames.front_mut()
                && frame.due <= now
            {
                let is_delivered = state.delivers(self.inner.node(), peer)
                    && self.inner.send(peer, frame.bytes.clone()).is_ok();
                if !is_delivered {
                    frame.due = now + RETRANSMIT_DELAY;
                    break;
                }
                let node = self.inner.node();
                (state.observer)(node, peer, LinkEvent::InFlight(frame.sent..now));
                (state.observer)(node, peer, LinkEvent::Delivered(&frame.bytes));
                queue.bytes -= frame.bytes.len();
                queue.frames.pop_front();
            }
            if let Some(frame) = queue.frames.front() {
                let event = LinkEvent::InFlight(frame.sent..frame.due);
                (state.observer)(self.inner.node(), peer, event);
            }
        }
        let fronts = self
            .queues
            .values()
            .filter_map(|queue| queue.frames.front());
        let next_datagram = self.datagrams.front().map(|(due, ..)| *due);
        let mut full = self.queues.iter().filter(|(_, queue)| queue.was_full);
        let awaits_heal = full.any(|(peer, _)| !state.carries(self.inner.node(), peer));
        let others = (next_datagram.into_iter()).chain(awaits_heal.then(|| now + RETRANSMIT_DELAY));
        if let Some(due) = fronts
            .map(|frame| frame.due)
            .chain(others)
            .chain(self.backoffs.next_end())
            .min()
        {
            if self.timer.deadline() != due {
                self.timer.as_mut().reset(due);
            }
            if self.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }

    /// Dials `peer` again, if it is a seed or the driver still wants it.
    fn redial(&mut self, peer: &NodeId) {
        let is_wanted = self.dialled.contains(peer) || self.seeds.contains(peer.as_str());
        if is_wanted && !self.backoffs.is_paused(peer) {
            let dialled = self.inner.seed(peer.as_str());
            dialled.expect("the address was accepted before");
        }
    }
}

impl Transport for SlowTransport {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        if !self.backoffs.is_paused(node) {
            self.inner.connect(node, address)?;
        }
        self.dialled.insert(node.clone());
        self.state.lock().record_dial(self.inner.node());
        Ok(())
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.seeds.insert(address.to_owned());
        match address.parse() {
            Ok(node) if self.backoffs.is_paused(&node) => Ok(()),
            _ => self.inner.seed(address),
        }
    }

    fn poll_seed_check(&mut self, _: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>> {
        let check = |seed: &String| {
            let answers =
                |node: &NodeId| node == self.inner.node() || self.queues.contains_key(node);
            SeedCheck::of_one(seed, seed.parse().ok().filter(answers))
        };
        Poll::Ready(Some(self.seeds.iter().map(check).collect()))
    }

    fn forget_seeds(&mut self) {
        self.seeds.clear();
    }

    fn forget(&mut self, node: &NodeId) {
        self.inner.forget(node);
        self.dialled.remove(node);
        // Unlike the in-memory transport, QUIC keeps dialling its seeds.
        self.redial(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let queue = self.queues.get_mut(peer).ok_or(SendError::NotConnected)?;
        let mut state = self.state.lock();
        if queue.bytes >= SEND_WINDOW {
            queue.was_full = true;
            return Err(SendError::Full);
        }
        let link = state.link(self.inner.node(), peer);
        queue.adapt_to(link, Instant::now());
        let earliest = Instant::now() + link.latency;
        let start = queue
            .frames
            .back()
            .map_or(earliest, |last| earliest.max(last.due));
        queue.bytes += frame.len();
        let shared = state.downlinks.get_mut(peer).map(|it| it.enqueue(&frame));
        let due = (start + link.time_to_send(&frame)).max(shared.unwrap_or(start));
        let sent = Instant::now();
        queue.frames.push_back(InFlight {
            bytes: frame,
            sent,
            due,
        });
        if queue.bytes > SEND_WINDOW / 2 {
            (state.observer)(self.inner.node(), peer, LinkEvent::Backlog(due));
        }
        Ok(())
    }

    fn send_lossy(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let mut state = self.state.lock();
        if state.delivers(self.inner.node(), peer) {
            let due = Instant::now() + state.link(self.inner.node(), peer).latency;
            let place = self.datagrams.partition_point(|(other, ..)| *other <= due);
            self.datagrams.insert(place, (due, peer.clone(), frame));
        }
        Ok(())
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.take_reattached_port();
        self.deliver(cx);
        for (peer, queue) in &mut self.queues {
            // Only acknowledgements open the window. They need a running peer and a way back.
            if queue.was_full
                && queue.bytes <= SEND_WINDOW / 2
                && self.state.lock().carries(self.inner.node(), peer)
            {
                queue.was_full = false;
                return Poll::Ready(TransportEvent::Writable { peer: peer.clone() });
            }
        }
        loop {
            let event = std::task::ready!(self.inner.poll_event(cx));
            match &event {
                TransportEvent::Connected { peer } => {
                    self.queues.insert(peer.clone(), SendQueue::default());
                    self.backoffs.record_open(peer);
                }
                TransportEvent::Disconnected { peer, .. } => {
                    self.queues.remove(peer);
                    if self.backoffs.record_close(peer) {
                        self.inner.forget(peer);
                    }
                }
                // `deliver` retries on its own timer.
                TransportEvent::Writable { .. } => continue,
                _ => {}
            }
            return Poll::Ready(event);
        }
    }

    /// Does nothing: `poll_closed` closes the connections once the queues are empty.
    fn close(&mut self) {}

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.deliver(cx);
        if self.queues.values().any(|queue| queue.bytes > 0) {
            return Poll::Pending;
        }
        self.inner.close();
        self.inner.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.inner.stats()
    }
}

impl fmt::Debug for SlowTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
