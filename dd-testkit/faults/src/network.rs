//! Adds the timing of QUIC to a [`MemoryNetwork`]: latency, bandwidth, retransmission of lost
//! packets, and an idle timeout.
//!
//! A partition does not close connections at once. Frames stall, and the peers only learn of the
//! partition when the idle timeout expires. The same holds for a paused or killed process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{AddressError, NodeId, SendError, Transport, TransportEvent, TransportStats};
use dd_testkit::{MemoryNetwork, MemoryTransport, Rng};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::checks::Excuse;
use crate::health::Trouble;
use crate::syncs::Syncs;

const LATENCY: Duration = Duration::from_millis(1);
/// Delay before a lost or blocked frame is sent again.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(100);
/// Silence after which a connection is closed: the default of `QuicConfig::idle_timeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes queued for one peer.
const SEND_WINDOW: usize = 64 * 1024;

/// A link counts as busy while its window is half full, and takes this long to drain.
const BUSY_DELAY: Duration = Duration::from_millis(50);
/// The resolution with which delays are recorded. Shorter ones excuse nothing.
const DELAY_STEP: Duration = Duration::from_millis(10);

/// The network between all nodes. Clones share it.
#[derive(Clone)]
pub(crate) struct Network {
    memory: MemoryNetwork,
    state: Arc<Mutex<State>>,
}

/// The speed of one direction between two nodes.
#[derive(Clone, Copy)]
struct Link {
    latency: Duration,
    bytes_per_sec: u64,
}

impl Link {
    /// Returns how long it takes to put `frame` on the link.
    fn time_to_send(self, frame: &Bytes) -> Duration {
        Duration::from_micros(frame.len() as u64 * 1_000_000 / self.bytes_per_sec)
    }
}

/// What has happened in one direction between two nodes.
#[derive(Default)]
struct Record {
    cut: Trouble,
    busy_until: Option<Duration>,
    /// For each delay, the latest time at which a frame with that delay was in flight.
    delays: BTreeMap<Duration, Duration>,
    syncs: Syncs,
}

impl Record {
    fn trouble(&self, since: Duration, max_delay: Duration) -> Option<Excuse> {
        if self.busy_until >= Some(since) {
            return Some("the link is busy");
        }
        let is_late = self.delays.range(max_delay..).any(|(_, at)| *at >= since);
        is_late.then_some("the link delays frames for too long")
    }
}

struct State {
    nodes: Vec<NodeId>,
    epoch: Instant,
    rng: Rng,
    bytes_per_sec: u64,
    loss_percent: usize,
    /// The latest period of packet loss.
    loss: Trouble,
    /// Directions that drop every packet, as (sender, receiver), and since when.
    blocked: BTreeMap<(NodeId, NodeId), Duration>,
    /// Nodes that reach no other node, even after a heal, and since when.
    unplugged: BTreeMap<NodeId, Duration>,
    /// Directions that differ from the rest of the network.
    degraded: BTreeMap<(NodeId, NodeId), Link>,
    /// Nodes whose process is running and not paused.
    awake: BTreeSet<NodeId>,
    /// The time at which each silent pair loses its connection; `None` once it has.
    silent: BTreeMap<(NodeId, NodeId), Option<Instant>>,
    /// What has happened in each direction.
    records: BTreeMap<(NodeId, NodeId), Record>,
    /// The ports for processes that take their name back from a replacement.
    reattached: BTreeMap<NodeId, MemoryTransport>,
    /// Number of datagrams delivered so far.
    datagrams: u64,
    trace: DefaultHasher,
}

impl State {
    /// Returns the speed of the network where it is not degraded.
    fn normal_link(&self) -> Link {
        Link {
            latency: LATENCY,
            bytes_per_sec: self.bytes_per_sec,
        }
    }

    fn link(&self, from: &NodeId, to: &NodeId) -> Link {
        let mut degraded = self.degraded.iter();
        let found = degraded.find(|((a, b), _)| a == from && b == to);
        found.map_or(self.normal_link(), |(_, link)| *link)
    }

    fn record(&mut self, from: &NodeId, to: &NodeId) -> &mut Record {
        self.records.entry((from.clone(), to.clone())).or_default()
    }

    /// Records that `frame` is in flight from `from` to `to` until at least `end`.
    fn record_delay(&mut self, from: &NodeId, to: &NodeId, frame: &InFlight, end: Instant) {
        let steps = (end - frame.sent).div_duration_f64(DELAY_STEP) as u32;
        let end = end - self.epoch;
        if steps > 0 {
            self.record(from, to).delays.insert(DELAY_STEP * steps, end);
        }
    }

    fn is_blocked(&self, from: &NodeId, to: &NodeId) -> bool {
        self.unplugged.contains_key(from)
            || self.unplugged.contains_key(to)
            || !self.blocked.is_empty() && self.blocked.contains_key(&(from.clone(), to.clone()))
    }

    /// Decides whether a packet that is sent now arrives.
    fn delivers(&mut self, from: &NodeId, to: &NodeId) -> bool {
        !self.is_blocked(from, to) && !self.rng.chance(self.loss_percent)
    }

    fn carries(&self, a: &NodeId, b: &NodeId) -> bool {
        let are_awake = self.awake.contains(a) && self.awake.contains(b);
        are_awake && !self.is_blocked(a, b) && !self.is_blocked(b, a)
    }
}

impl Network {
    pub(crate) fn new(nodes: Vec<NodeId>, bytes_per_sec: u64, rng: Rng) -> Self {
        let state = State {
            nodes,
            epoch: Instant::now(),
            rng,
            bytes_per_sec,
            loss_percent: 0,
            loss: Trouble::default(),
            blocked: BTreeMap::new(),
            unplugged: BTreeMap::new(),
            degraded: BTreeMap::new(),
            awake: BTreeSet::new(),
            silent: BTreeMap::new(),
            records: BTreeMap::new(),
            reattached: BTreeMap::new(),
            datagrams: 0,
            trace: DefaultHasher::new(),
        };
        Self {
            memory: MemoryNetwork::new(),
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Adds a node that is not one of the world's machines.
    pub(crate) fn add_node(&self, node: &NodeId) {
        self.state.lock().nodes.push(node.clone());
    }

    /// Drops every packet from `from` to `to`.
    pub(crate) fn block(&self, from: &NodeId, to: &NodeId) {
        let mut state = self.state.lock();
        let now = state.epoch.elapsed();
        state
            .blocked
            .entry((from.clone(), to.clone()))
            .or_insert(now);
        state.record(from, to).cut = Trouble::ongoing("the link is cut");
    }

    /// Drops every packet from and to `node`, independently of all other faults.
    pub(crate) fn unplug(&self, node: &NodeId) {
        let mut state = self.state.lock();
        let now = state.epoch.elapsed();
        state.unplugged.entry(node.clone()).or_insert(now);
    }

    /// Undoes [`unplug`](Self::unplug).
    pub(crate) fn plug_in(&self, node: &NodeId) {
        self.state.lock().unplugged.remove(node);
    }

    /// Delays every packet from `from` to `to` by `latency`.
    pub(crate) fn delay(&self, from: &NodeId, to: &NodeId, latency: Duration) {
        let mut state = self.state.lock();
        let link = Link {
            latency,
            ..state.normal_link()
        };
        state.degraded.insert((from.clone(), to.clone()), link);
    }

    /// Limits the frames from `from` to `to` to `bytes_per_sec`.
    pub(crate) fn throttle(&self, from: &NodeId, to: &NodeId, bytes_per_sec: u64) {
        let mut state = self.state.lock();
        let link = Link {
            bytes_per_sec,
            ..state.normal_link()
        };
        state.degraded.insert((from.clone(), to.clone()), link);
    }

    pub(crate) fn set_bandwidth(&self, bytes_per_sec: u64) {
        self.state.lock().bytes_per_sec = bytes_per_sec;
    }

    pub(crate) fn set_loss(&self, percent: usize) {
        let state = &mut *self.state.lock();
        state.loss_percent = percent;
        state.loss = Trouble::ongoing("the network loses probes");
    }

    pub(crate) fn heal(&self) {
        let mut state = self.state.lock();
        state.blocked.clear();
        state.degraded.clear();
        state.loss_percent = 0;
        let now = state.epoch.elapsed();
        state.loss = state.loss.ended(now);
        for record in state.records.values_mut() {
            record.cut = record.cut.ended(now);
        }
    }

    /// Returns an excuse if the link between `a` and `b` was cut at `since` or later.
    pub(crate) fn cut(&self, a: &NodeId, b: &NodeId, since: Duration) -> Option<Excuse> {
        let mut state = self.state.lock();
        [(a, b), (b, a)]
            .into_iter()
            .find_map(|(from, to)| state.record(from, to).cut.since(since))
    }

    /// Returns `true` if the link between `a` and `b` has been cut ever since `since`.
    pub(crate) fn stayed_cut(&self, a: &NodeId, b: &NodeId, since: Duration) -> bool {
        let state = self.state.lock();
        let directions = [(a.clone(), b.clone()), (b.clone(), a.clone())];
        directions
            .iter()
            .filter_map(|of| state.blocked.get(of))
            .chain([a, b].iter().filter_map(|of| state.unplugged.get(*of)))
            .any(|at| *at <= since)
    }

    /// Returns an excuse if, at `since` or later, the link between `a` and `b` was busy or took
    /// `max_delay` for a frame. Latency, loss and low bandwidth only count through this effect.
    pub(crate) fn slowness(
        &self,
        a: &NodeId,
        b: &NodeId,
        since: Duration,
        max_delay: Duration,
    ) -> Option<Excuse> {
        let mut state = self.state.lock();
        [(a, b), (b, a)]
            .into_iter()
            .find_map(|(from, to)| state.record(from, to).trouble(since, max_delay))
    }

    /// Returns an excuse if packets were lost at `since` or later. Probes are not retransmitted, so
    /// a node may then take a running peer for down.
    pub(crate) fn loss(&self, since: Duration) -> Option<Excuse> {
        self.state.lock().loss.since(since)
    }

    /// Returns `true` if, at `since` or later, frames from `from` to `to` were queuing up or were
    /// part of a long or interrupted sync.
    pub(crate) fn was_busy(&self, from: &NodeId, to: &NodeId, since: Duration) -> bool {
        let mut state = self.state.lock();
        let now = state.epoch.elapsed();
        let record = state.record(from, to);
        record.busy_until.max(record.syncs.long_until(now)) >= Some(since)
    }

    /// Returns `true` if `to` has received only a part of a sync from `from`.
    pub(crate) fn has_open_sync(&self, from: &NodeId, to: &NodeId) -> bool {
        self.state.lock().record(from, to).syncs.is_open()
    }

    pub(crate) fn set_awake(&self, node: &NodeId, is_awake: bool) {
        let mut state = self.state.lock();
        match is_awake {
            true => state.awake.insert(node.clone()),
            false => state.awake.remove(node),
        };
    }

    /// Closes connections that have been silent for too long, and allows new ones between nodes
    /// that can reach each other again.
    pub(crate) fn update_connections(&self) {
        let mut state = self.state.lock();
        let now = Instant::now();
        for b in 0..state.nodes.len() {
            for a in 0..b {
                let pair = (state.nodes[a].clone(), state.nodes[b].clone());
                if state.carries(&pair.0, &pair.1) {
                    if state.silent.remove(&pair).is_some() {
                        self.memory.heal(&pair.0, &pair.1);
                    }
                    continue;
                }
                let closes = state.silent.entry(pair.clone());
                let closes = closes.or_insert(Some(now + IDLE_TIMEOUT));
                if closes.take_if(|at| *at <= now).is_some() {
                    self.memory.cut(&pair.0, &pair.1);
                }
            }
        }
    }

    /// Gives the name `node` back to the earlier process that next polls its transport.
    pub(crate) fn reattach(&self, node: &NodeId) {
        let port = self.open_port(node);
        self.state.lock().reattached.insert(node.clone(), port);
    }

    fn open_port(&self, node: &NodeId) -> MemoryTransport {
        self.set_awake(node, true);
        let mut state = self.state.lock();
        for other in state.nodes.clone() {
            if other != *node && !state.carries(node, &other) {
                self.memory.cut(node, &other);
                let pair = (node.min(&other).clone(), node.max(&other).clone());
                state.silent.insert(pair, None);
            }
        }
        self.memory.transport(node.clone())
    }

    /// Returns the transport of a process that starts now.
    pub(crate) fn transport(&self, node: &NodeId) -> Box<dyn Transport> {
        Box::new(SlowTransport {
            inner: self.open_port(node),
            state: Arc::clone(&self.state),
            seeds: BTreeSet::new(),
            queues: BTreeMap::new(),
            datagrams: VecDeque::new(),
            timer: Box::pin(sleep_until(Instant::now())),
        })
    }

    /// Waits until a TCP segment that is sent now has arrived at `to`.
    pub(crate) async fn transmit(&self, from: &NodeId, to: &NodeId) {
        while !self.state.lock().delivers(from, to) {
            sleep(RETRANSMIT_DELAY).await;
        }
        let latency = self.state.lock().link(from, to).latency;
        sleep(latency).await;
    }

    pub(crate) fn datagrams(&self) -> u64 {
        self.state.lock().datagrams
    }

    /// Returns a hash of all frames that were delivered, with their times.
    pub(crate) fn trace(&self) -> u64 {
        self.state.lock().trace.finish()
    }
}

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

struct SlowTransport {
    inner: MemoryTransport,
    state: Arc<Mutex<State>>,
    seeds: BTreeSet<String>,
    /// One queue for each connected peer.
    queues: BTreeMap<NodeId, SendQueue>,
    /// Datagrams in flight, each with the time at which it arrives.
    datagrams: VecDeque<(Instant, NodeId, Bytes)>,
    timer: Pin<Box<Sleep>>,
}

impl SlowTransport {
    /// Moves to the port from [`Network::reattach`], once all old connections have closed.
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
        let mut state = self.state.lock();
        while let Some((_, peer, frame)) = self.datagrams.pop_front_if(|(due, ..)| *due <= now) {
            // A datagram for a peer that is gone or has a full buffer is lost.
            state.datagrams += u64::from(self.inner.send(&peer, frame).is_ok());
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
                let (node, elapsed) = (self.inner.node(), now - state.epoch);
                (elapsed, &frame.bytes).hash(&mut state.trace);
                state.record_delay(node, peer, frame, now);
                state
                    .record(node, peer)
                    .syncs
                    .observe(elapsed, &frame.bytes);
                queue.bytes -= frame.bytes.len();
                queue.frames.pop_front();
            }
            if let Some(frame) = queue.frames.front() {
                state.record_delay(self.inner.node(), peer, frame, frame.due);
            }
        }
        let fronts = self
            .queues
            .values()
            .filter_map(|queue| queue.frames.front());
        let next_datagram = self.datagrams.front().map(|(due, ..)| *due);
        if let Some(due) = fronts.map(|frame| frame.due).chain(next_datagram).min() {
            if self.timer.deadline() != due {
                self.timer.as_mut().reset(due);
            }
            if self.timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
    }
}

impl Transport for SlowTransport {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.seeds.insert(address.to_owned());
        self.inner.seed(address)
    }

    fn forget(&mut self, node: &NodeId) {
        self.inner.forget(node);
        // Unlike the in-memory transport, QUIC keeps dialling its seeds.
        if self.seeds.contains(node.as_str()) {
            let dialled = self.inner.seed(node.as_str());
            dialled.expect("the seed was accepted before");
        }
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
        let due = start + link.time_to_send(&frame);
        let sent = Instant::now();
        queue.frames.push_back(InFlight {
            bytes: frame,
            sent,
            due,
        });
        if queue.bytes > SEND_WINDOW / 2 && due > sent + BUSY_DELAY {
            state.record(self.inner.node(), peer).busy_until = Some(due - state.epoch);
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
            if queue.was_full && queue.bytes <= SEND_WINDOW / 2 {
                queue.was_full = false;
                return Poll::Ready(TransportEvent::Writable { peer: peer.clone() });
            }
        }
        loop {
            let event = std::task::ready!(self.inner.poll_event(cx));
            match &event {
                TransportEvent::Connected { peer } => {
                    self.queues.insert(peer.clone(), SendQueue::default());
                }
                TransportEvent::Disconnected { peer, .. } => {
                    self.queues.remove(peer);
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
