//! The transport of a pod: the simulated network, with seeds that DNS resolves.
//!
//! It also makes a small store take as long to load as a large one, by handing over the frames with
//! data slowly. A slow link would not do, because queries alone would saturate it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    AddressError, NodeId, SeedCheck, SendError, Transport, TransportEvent, TransportStats,
    carries_data, membership_message,
};
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};

use super::Fleet;
use super::dns::Dns;
use super::pods::Pod;

/// Interval at which a transport resolves its seeds again.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// Number of addresses that an ordinary dial of a seed tries, as over QUIC.
const DIALLED_ADDRESSES: usize = 16;

/// The pods that receive all frames except those with data.
pub(super) type Starved = Arc<Mutex<BTreeSet<NodeId>>>;

pub(super) struct PodTransport {
    inner: Box<dyn Transport>,
    dns: Dns,
    seeds: Vec<String>,
    starved: Starved,
    pod: NodeId,
    connected: Vec<NodeId>,
    next_lookup: Pin<Box<Sleep>>,
    /// See [`Pod::load_rate`].
    load_rate: Arc<AtomicU64>,
    /// The frames that have arrived behind data which the pod has yet to process.
    held: BTreeMap<NodeId, VecDeque<Bytes>>,
    /// Ends when the pod has processed the last frame with data.
    processing: Pin<Box<Sleep>>,
}

impl PodTransport {
    pub(super) fn new(fleet: &Fleet, pod: &Pod) -> Self {
        Self {
            inner: fleet.network.transport(&pod.name),
            dns: fleet.dns.clone(),
            seeds: Vec::new(),
            starved: Arc::clone(&fleet.starved),
            pod: pod.name.clone(),
            load_rate: Arc::clone(&pod.load_rate),
            held: BTreeMap::new(),
            processing: Box::pin(sleep(Duration::ZERO)),
            connected: Vec::new(),
            next_lookup: Box::pin(sleep(Duration::ZERO)),
        }
    }

    /// Returns the next held frame that the pod may process now.
    fn release(&mut self, cx: &mut Context<'_>) -> Option<TransportEvent> {
        self.held.retain(|_, frames| !frames.is_empty());
        let rate = self.load_rate.load(Ordering::Relaxed);
        let is_free = rate == 0 || self.processing.as_mut().poll(cx).is_ready();
        let (peer, frame) = self.held.iter_mut().find_map(|(peer, frames)| {
            let frame = frames.pop_front_if(|frame| is_free || !carries_data(frame))?;
            Some((peer.clone(), frame))
        })?;
        if rate > 0 && carries_data(&frame) {
            let time = Duration::from_secs(frame.len() as u64) / rate as u32;
            self.processing.as_mut().reset(Instant::now() + time);
        }
        Some(TransportEvent::Frame { peer, frame })
    }

    /// Returns where `seed` leads now.
    fn check(&self, seed: &str) -> SeedCheck {
        let listed = self.dns.resolve(seed);
        if listed.is_empty() {
            return SeedCheck::of_one(seed, None);
        }
        let answers = |pod: &NodeId| *pod == self.pod || self.connected.contains(pod);
        let (nodes, silent): (Vec<_>, Vec<_>) = listed.into_iter().partition(answers);
        SeedCheck {
            seed: seed.to_owned(),
            nodes,
            silent: silent.iter().map(NodeId::to_string).collect(),
        }
    }

    /// Dials up to `limit` addresses of each seed.
    fn dial_seeds(&mut self, limit: usize) {
        let resolve = |seed: &String| self.dns.resolve(seed).into_iter().take(limit);
        for pod in self.seeds.iter().flat_map(resolve) {
            let dialled = self.inner.seed(pod.as_str());
            dialled.expect("a pod's name is its address");
        }
        // The next lookup decides whom to dial again.
        self.inner.forget_seeds();
    }
}

impl Transport for PodTransport {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.inner.connect(node, address)
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.seeds.push(address.to_owned());
        Ok(())
    }

    fn forget_seeds(&mut self) {
        self.seeds.clear();
    }

    fn forget(&mut self, node: &NodeId) {
        self.inner.forget(node);
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        let is_starved = |pod| self.starved.lock().contains(pod);
        if carries_data(&frame) && is_starved(peer) && !is_starved(&self.pod) {
            return Ok(());
        }
        self.inner.send(peer, frame)
    }

    fn send_lossy(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.inner.send_lossy(peer, frame)
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.inner.disconnect(peer, reason);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        while self.next_lookup.as_mut().poll(cx).is_ready() {
            let next = Instant::now() + LOOKUP_INTERVAL;
            self.next_lookup.as_mut().reset(next);
            self.dial_seeds(DIALLED_ADDRESSES);
        }
        loop {
            if let Some(event) = self.release(cx) {
                return Poll::Ready(event);
            }
            let event = std::task::ready!(self.inner.poll_event(cx));
            match event {
                TransportEvent::Frame { peer, frame } if membership_message(&frame).is_none() => {
                    self.held.entry(peer).or_default().push_back(frame);
                    continue;
                }
                TransportEvent::Connected { ref peer } => self.connected.push(peer.clone()),
                TransportEvent::Disconnected { ref peer, .. } => {
                    self.connected.retain(|it| it != peer);
                    self.held.remove(peer);
                }
                _ => {}
            }
            return Poll::Ready(event);
        }
    }

    fn poll_seed_check(&mut self, _: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>> {
        let checks = self.seeds.iter().map(|seed| self.check(seed)).collect();
        self.dial_seeds(usize::MAX);
        Poll::Ready(Some(checks))
    }

    fn redial(&mut self) {
        self.dial_seeds(DIALLED_ADDRESSES);
    }

    fn has_delivered(&self, peer: &NodeId) -> bool {
        self.inner.has_delivered(peer)
    }

    fn round_trip(&self, peer: &NodeId) -> Option<Duration> {
        self.inner.round_trip(peer)
    }

    fn close(&mut self) {
        self.inner.close();
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // Like QUIC, give up the frames for a peer that has closed its end.
        while self.inner.poll_event(cx).is_ready() {}
        self.inner.poll_closed(cx)
    }

    fn stats(&self) -> TransportStats {
        self.inner.stats()
    }
}

impl fmt::Debug for PodTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
