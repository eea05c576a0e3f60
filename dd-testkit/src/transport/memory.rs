//! An in-process transport that needs no sockets, runtime or clock.
//!
//! Sending puts a frame directly into the receiver's queue, so nothing happens in the background.
//! Frames stay queued, in order, until they are polled or their connection is lost.

mod network;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use dd_gossip::{
    AddressError, MAX_FRAME, NodeId, SeedCheck, SendError, Transport, TransportEvent,
    TransportStats,
};

use network::{Network, PortId};

/// An in-memory network that creates transports and can partition them on demand.
///
/// Clones are cheap and share the same network.
///
/// ```
/// use std::task::{Context, Poll, Waker};
///
/// use bytes::Bytes;
/// use dd_gossip::{NodeId, Transport, TransportEvent};
/// use dd_testkit::MemoryNetwork;
///
/// let (a, b) = ("a".parse::<NodeId>()?, "b".parse::<NodeId>()?);
/// let network = MemoryNetwork::new();
/// let (mut left, mut right) = (network.transport(a.clone()), network.transport(b.clone()));
/// let cx = &mut Context::from_waker(Waker::noop());
///
/// left.connect(&b, "b")?;
/// assert_eq!(left.poll_event(cx), Poll::Ready(TransportEvent::Connected { peer: b.clone() }));
/// assert_eq!(right.poll_event(cx), Poll::Ready(TransportEvent::Connected { peer: a.clone() }));
///
/// left.send(&b, Bytes::from_static(b"hello"))?;
/// let frame = TransportEvent::Frame { peer: a.clone(), frame: Bytes::from_static(b"hello") };
/// assert_eq!(right.poll_event(cx), Poll::Ready(frame));
///
/// network.cut(&a, &b);
/// assert!(matches!(left.poll_event(cx), Poll::Ready(TransportEvent::Disconnected { .. })));
/// assert!(left.send(&b, Bytes::from_static(b"lost")).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct MemoryNetwork {
    shared: Arc<Mutex<Network>>,
}

impl MemoryNetwork {
    /// Creates a network that queues up to 1024 frames and 1 MiB per connection and direction.
    pub fn new() -> Self {
        Self::with_queue(1024, 1024 * 1024)
    }

    /// Creates a network that queues up to `frames` frames and `bytes` bytes per connection and
    /// direction. An empty queue always accepts one frame.
    pub fn with_queue(frames: usize, bytes: usize) -> Self {
        Self {
            shared: Arc::new(Mutex::new(Network::new(frames, bytes))),
        }
    }

    /// Creates a transport for `node`, whose address is the node's name.
    ///
    /// An existing transport with that name is replaced, as if the process had restarted: it loses
    /// its connections and gets no new ones.
    pub fn transport(&self, node: NodeId) -> MemoryTransport {
        let port = self.with(|network| network.open(&node));
        MemoryTransport {
            network: self.clone(),
            node,
            port,
            seeds: BTreeSet::new(),
        }
    }

    /// Partitions `a` from `b` until [`heal`](Self::heal) is called. Frames in flight are lost, and
    /// both sides receive `Disconnected`.
    pub fn cut(&self, a: &NodeId, b: &NodeId) {
        self.with(|network| network.cut(a, b));
    }

    /// Heals the partition between `a` and `b`. If either is dialling the other, both receive
    /// `Connected` once they have polled the earlier `Disconnected`.
    pub fn heal(&self, a: &NodeId, b: &NodeId) {
        self.with(|network| network.heal(a, b));
    }

    /// Runs `change` under the lock, then wakes the affected tasks after releasing it.
    fn with<R>(&self, change: impl FnOnce(&mut Network) -> R) -> R {
        let mut network = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut network);
        let wakers = network.take_wakers();
        drop(network);
        for waker in wakers {
            waker.wake();
        }
        result
    }
}

impl Default for MemoryNetwork {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryNetwork").finish_non_exhaustive()
    }
}

/// A node's transport in a [`MemoryNetwork`].
///
/// There is no clock and therefore no backoff: a lost connection is re-established as soon as both
/// sides have polled its `Disconnected`. A clean close completes immediately, because accepted
/// frames are already in the receivers' queues.
#[derive(Debug)]
#[must_use = "dropping the transport closes its connections"]
pub struct MemoryTransport {
    network: MemoryNetwork,
    node: NodeId,
    port: PortId,
    seeds: BTreeSet<NodeId>,
}

impl MemoryTransport {
    /// Returns the name of the local node.
    pub fn node(&self) -> &NodeId {
        &self.node
    }
}

impl Transport for MemoryTransport {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        let refuse = |reason: String| AddressError {
            address: address.to_owned(),
            reason,
        };
        let named: NodeId = address
            .parse()
            .map_err(|error| refuse(format!("the address must be a node name: {error}")))?;
        if named != *node {
            return Err(refuse(format!(
                "the address must be the node's name, {node}"
            )));
        }
        if named == self.node {
            return Err(refuse(
                "the address belongs to the local node; remove it".to_owned(),
            ));
        }
        self.network.with(|network| network.dial(self.port, node));
        Ok(())
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        match address.parse::<NodeId>() {
            Ok(node) => {
                self.seeds.insert(node.clone());
                match node == self.node {
                    true => Ok(()),
                    false => self.connect(&node, address),
                }
            }
            Err(error) => Err(AddressError {
                address: address.to_owned(),
                reason: format!("the address must be a node name: {error}"),
            }),
        }
    }

    fn forget_seeds(&mut self) {
        self.seeds.clear();
    }

    fn poll_seed_check(&mut self, _: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>> {
        let check = |seed: &NodeId| {
            let answers = *seed == self.node
                || self.network.with(|network| {
                    network.dial(self.port, seed);
                    network.is_connected(self.port, seed)
                });
            SeedCheck::of_one(seed.as_str(), answers.then(|| seed.clone()))
        };
        Poll::Ready(Some(self.seeds.iter().map(check).collect()))
    }

    fn forget(&mut self, node: &NodeId) {
        self.network.with(|network| network.forget(self.port, node));
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        if frame.is_empty() || frame.len() > MAX_FRAME {
            return Err(SendError::Size(frame.len()));
        }
        self.network
            .with(|network| network.send(self.port, peer, frame))
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.network
            .with(|network| network.disconnect(self.port, peer, reason));
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.network
            .with(|network| match network.next_event(self.port) {
                Some(event) => Poll::Ready(event),
                None => {
                    network.wait_for_event(self.port, cx.waker());
                    Poll::Pending
                }
            })
    }

    fn close(&mut self) {
        self.network.with(|network| network.close(self.port));
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.network.with(|network| {
            if network.is_closed(self.port) {
                return Poll::Ready(());
            }
            network.wait_for_close(self.port, cx.waker());
            Poll::Pending
        })
    }

    fn stats(&self) -> TransportStats {
        self.network.with(|network| network.stats(self.port))
    }
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        self.network.with(|network| network.remove(self.port));
    }
}
