//! The state shared by all transports of a network, protected by a single lock.
//!
//! Two nodes connect only when neither has an unpolled `Disconnected` for the other. Every queued
//! frame therefore either belongs to the current connection or precedes a `Disconnected`. This
//! bounds the queue to one connection's frames plus three other events per peer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Waker;

use bytes::Bytes;
use dd_gossip::{NodeId, PEER_SHUT_DOWN, SendError, TransportEvent, TransportStats};

/// Identifies a transport within its network.
pub(super) type PortId = u64;

pub(super) struct Network {
    queue_frames: usize,
    queue_bytes: usize,
    ports: BTreeMap<PortId, Port>,
    /// The nodes that accept connections.
    names: BTreeMap<NodeId, PortId>,
    /// Partitioned pairs, smaller name first.
    cuts: BTreeSet<(NodeId, NodeId)>,
    next_port: PortId,
    wakers: Vec<Waker>,
}

struct Port {
    node: NodeId,
    dialling: BTreeSet<NodeId>,
    links: BTreeMap<NodeId, Link>,
    events: VecDeque<TransportEvent>,
    closed: bool,
    event_waker: Option<Waker>,
    close_waker: Option<Waker>,
    stats: TransportStats,
}

/// One side of a connection.
struct Link {
    peer: PortId,
    /// Number of unpolled frames from the peer.
    frames: usize,
    bytes: usize,
    /// Whether a send failed because the peer's queue was full.
    is_blocked: bool,
    /// Whether a `Writable` event is queued.
    writable_queued: bool,
}

fn pair(a: &NodeId, b: &NodeId) -> (NodeId, NodeId) {
    (a.min(b).clone(), a.max(b).clone())
}

impl Network {
    pub(super) fn new(queue_frames: usize, queue_bytes: usize) -> Self {
        Self {
            queue_frames,
            queue_bytes,
            ports: BTreeMap::new(),
            names: BTreeMap::new(),
            cuts: BTreeSet::new(),
            next_port: 0,
            wakers: Vec::new(),
        }
    }

    pub(super) fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.wakers)
    }

    pub(super) fn open(&mut self, node: &NodeId) -> PortId {
        if let Some(previous) = self.names.remove(node) {
            self.drop_all_connections(previous, "replaced by another transport for this node");
        }
        let id = self.next_port;
        self.next_port += 1;
        let port = Port {
            node: node.clone(),
            dialling: BTreeSet::new(),
            links: BTreeMap::new(),
            events: VecDeque::new(),
            closed: false,
            event_waker: None,
            close_waker: None,
            stats: TransportStats::default(),
        };
        self.ports.insert(id, port);
        self.names.insert(node.clone(), id);
        let others: Vec<NodeId> = self.names.keys().cloned().collect();
        for other in others {
            self.try_connect(node, &other);
        }
        id
    }

    pub(super) fn cut(&mut self, a: &NodeId, b: &NodeId) {
        self.cuts.insert(pair(a, b));
        if let Some(&port) = self.names.get(a) {
            self.drop_connection(port, b, "the network is partitioned");
        }
    }

    pub(super) fn heal(&mut self, a: &NodeId, b: &NodeId) {
        self.cuts.remove(&pair(a, b));
        self.try_connect(a, b);
    }

    pub(super) fn dial(&mut self, id: PortId, node: &NodeId) {
        let Some(port) = self.ports.get_mut(&id).filter(|port| !port.closed) else {
            return;
        };
        port.dialling.insert(node.clone());
        let own = port.node.clone();
        self.try_connect(&own, node);
    }

    pub(super) fn forget(&mut self, id: PortId, node: &NodeId) {
        if let Some(port) = self.ports.get_mut(&id) {
            port.dialling.remove(node);
            self.drop_connection(id, node, "the peer was removed");
        }
    }

    pub(super) fn send(
        &mut self,
        id: PortId,
        peer: &NodeId,
        frame: Bytes,
    ) -> Result<(), SendError> {
        let port = self.ports.get(&id).ok_or(SendError::NotConnected)?;
        let own = port.node.clone();
        let link = port.links.get(peer).ok_or(SendError::NotConnected)?;
        let far = link.peer;
        let far = self.ports.get_mut(&far).ok_or(SendError::NotConnected)?;
        let there = far.links.get_mut(&own).ok_or(SendError::NotConnected)?;
        let length = frame.len();
        let full = there.frames >= self.queue_frames || there.bytes + length > self.queue_bytes;
        if full && there.frames > 0 {
            self.mark_blocked(id, peer);
            return Err(SendError::Full);
        }
        there.frames += 1;
        there.bytes += length;
        let event = TransportEvent::Frame { peer: own, frame };
        far.push(event, &mut self.wakers);
        if let Some(port) = self.ports.get_mut(&id) {
            port.stats.frames_sent += 1;
            port.stats.bytes_sent += length as u64;
        }
        Ok(())
    }

    /// Marks the sender as blocked and withdraws any queued `Writable`, which is now stale.
    fn mark_blocked(&mut self, id: PortId, peer: &NodeId) {
        let Some(port) = self.ports.get_mut(&id) else {
            return;
        };
        if let Some(link) = port.links.get_mut(peer) {
            link.is_blocked = true;
            if std::mem::take(&mut link.writable_queued) {
                let stale = TransportEvent::Writable { peer: peer.clone() };
                port.events.retain(|event| *event != stale);
            }
        }
    }

    pub(super) fn disconnect(&mut self, id: PortId, peer: &NodeId, reason: &str) {
        self.drop_connection(id, peer, reason);
    }

    pub(super) fn next_event(&mut self, id: PortId) -> Option<TransportEvent> {
        let port = self.ports.get_mut(&id)?;
        let event = port.events.pop_front()?;
        let own = port.node.clone();
        match &event {
            TransportEvent::Frame { peer, frame } => {
                port.stats.frames_received += 1;
                port.stats.bytes_received += frame.len() as u64;
                if let Some(link) = port.links.get_mut(peer) {
                    link.frames -= 1;
                    link.bytes -= frame.len();
                    let half_free =
                        link.frames <= self.queue_frames / 2 && link.bytes <= self.queue_bytes / 2;
                    if half_free || link.frames == 0 {
                        let sender = link.peer;
                        self.notify_writable(sender, &own);
                    }
                }
            }
            TransportEvent::Writable { peer } => {
                if let Some(link) = port.links.get_mut(peer) {
                    link.writable_queued = false;
                }
            }
            TransportEvent::Disconnected { peer, .. } => {
                let peer = peer.clone();
                self.try_connect(&own, &peer);
            }
            _ => {}
        }
        Some(event)
    }

    /// Queues `Writable` for `sender` if it is blocked on `receiver`.
    fn notify_writable(&mut self, sender: PortId, receiver: &NodeId) {
        let Some(port) = self.ports.get_mut(&sender) else {
            return;
        };
        let Some(link) = port.links.get_mut(receiver) else {
            return;
        };
        if std::mem::take(&mut link.is_blocked) {
            link.writable_queued = true;
            let peer = receiver.clone();
            port.push(TransportEvent::Writable { peer }, &mut self.wakers);
        }
    }

    pub(super) fn close(&mut self, id: PortId) {
        let Some(port) = self.ports.get_mut(&id).filter(|port| !port.closed) else {
            return;
        };
        port.closed = true;
        port.events.clear();
        self.wakers.extend(port.close_waker.take());
        let own = port.node.clone();
        let links = std::mem::take(&mut port.links);
        if self.names.get(&own) == Some(&id) {
            self.names.remove(&own);
        }
        for link in links.into_values() {
            // Accepted frames stay in the peer's queue, ahead of the `Disconnected`.
            self.end(link.peer, &own, PEER_SHUT_DOWN);
        }
    }

    /// Removes a dropped transport.
    pub(super) fn remove(&mut self, id: PortId) {
        self.drop_all_connections(id, "the peer disappeared without a clean close");
        if let Some(port) = self.ports.remove(&id)
            && self.names.get(&port.node) == Some(&id)
        {
            self.names.remove(&port.node);
        }
    }

    pub(super) fn is_connected(&self, id: PortId, peer: &NodeId) -> bool {
        (self.ports.get(&id)).is_some_and(|port| port.links.contains_key(peer))
    }

    pub(super) fn is_closed(&self, id: PortId) -> bool {
        self.ports.get(&id).is_none_or(|port| port.closed)
    }

    pub(super) fn wait_for_event(&mut self, id: PortId, waker: &Waker) {
        if let Some(port) = self.ports.get_mut(&id) {
            port.event_waker = Some(waker.clone());
        }
    }

    pub(super) fn wait_for_close(&mut self, id: PortId, waker: &Waker) {
        if let Some(port) = self.ports.get_mut(&id) {
            port.close_waker = Some(waker.clone());
        }
    }

    pub(super) fn stats(&self, id: PortId) -> TransportStats {
        self.ports
            .get(&id)
            .map(|port| port.stats)
            .unwrap_or_default()
    }

    /// Connects `a` and `b` if either is dialling the other and nothing prevents it.
    fn try_connect(&mut self, a: &NodeId, b: &NodeId) {
        if a == b || self.cuts.contains(&pair(a, b)) {
            return;
        }
        let (Some(&left), Some(&right)) = (self.names.get(a), self.names.get(b)) else {
            return;
        };
        let (Some(at_a), Some(at_b)) = (self.ports.get(&left), self.ports.get(&right)) else {
            return;
        };
        let wanted = at_a.dialling.contains(b) || at_b.dialling.contains(a);
        if wanted && at_a.can_connect_to(b) && at_b.can_connect_to(a) {
            self.link(left, b, right);
            self.link(right, a, left);
        }
    }

    fn link(&mut self, id: PortId, peer: &NodeId, far: PortId) {
        if let Some(port) = self.ports.get_mut(&id) {
            let link = Link {
                peer: far,
                frames: 0,
                bytes: 0,
                is_blocked: false,
                writable_queued: false,
            };
            port.links.insert(peer.clone(), link);
            let peer = peer.clone();
            port.push(TransportEvent::Connected { peer }, &mut self.wakers);
        }
    }

    fn drop_all_connections(&mut self, id: PortId, reason: &str) {
        let peers = self.ports.get(&id).map(|port| port.links.keys().cloned());
        for peer in peers.into_iter().flatten().collect::<Vec<_>>() {
            self.drop_connection(id, &peer, reason);
        }
    }

    /// Closes a connection and discards its unpolled frames.
    fn drop_connection(&mut self, id: PortId, peer: &NodeId, reason: &str) {
        let Some(port) = self.ports.get_mut(&id) else {
            return;
        };
        let own = port.node.clone();
        let Some(far) = port.links.get(peer).map(|link| link.peer) else {
            return;
        };
        for (id, peer) in [(id, peer), (far, &own)] {
            if let Some(port) = self.ports.get_mut(&id) {
                port.events.retain(
                    |event| !matches!(event, TransportEvent::Frame { peer: from, .. } if from == peer),
                );
            }
            self.end(id, peer, reason);
        }
    }

    /// Closes one side of a connection.
    fn end(&mut self, id: PortId, peer: &NodeId, reason: &str) {
        let Some(port) = self.ports.get_mut(&id) else {
            return;
        };
        if let Some(link) = port.links.remove(peer) {
            if link.writable_queued {
                let stale = TransportEvent::Writable { peer: peer.clone() };
                port.events.retain(|event| *event != stale);
            }
            let (peer, reason) = (peer.clone(), reason.to_owned());
            let event = TransportEvent::Disconnected { peer, reason };
            port.push(event, &mut self.wakers);
        }
    }
}

impl Port {
    fn push(&mut self, event: TransportEvent, wakers: &mut Vec<Waker>) {
        self.events.push_back(event);
        wakers.extend(self.event_waker.take());
    }

    /// Returns true if the port is open and has neither a connection to `peer` nor a queued
    /// `Disconnected` for it.
    fn can_connect_to(&self, peer: &NodeId) -> bool {
        let lost = |event: &TransportEvent| matches!(event, TransportEvent::Disconnected { peer: whose, .. } if whose == peer);
        !self.closed && !self.links.contains_key(peer) && !self.events.iter().any(lost)
    }
}
