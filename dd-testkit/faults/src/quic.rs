//! The real QUIC transport, over a [`PacketLink`] whose packets suffer the simulated faults.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    AddressError, Medium, NodeId, SeedCheck, SendError, Transport, TransportEvent, TransportStats,
};
use dd_testkit::LinkEvent;
use dd_transport_quic::{Identity, PacketLink, QuicConfig, QuicTransport};
use parking_lot::Mutex;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep_until};

use crate::network::Network;
use crate::process::CLUSTER_NAME;

/// A link drops the packets that would have to queue for longer.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(200);

/// The transport, or `None` once its process has ended.
type Endpoint = Arc<Mutex<Option<QuicTransport>>>;

struct Port {
    endpoint: Endpoint,
    incoming: Sender<(String, Bytes)>,
    pump: JoinHandle<()>,
}

/// The port of each running process.
#[derive(Clone, Default)]
pub(crate) struct Ports(Rc<RefCell<BTreeMap<NodeId, Port>>>);

impl Ports {
    /// Starts the transport of a new process of `node`.
    pub(crate) fn open(&self, network: &Network, node: &NodeId) -> Box<dyn Transport> {
        let (link, outgoing, incoming) = PacketLink::new(node.as_str());
        let mut config = QuicConfig::new((Ipv4Addr::LOCALHOST, 0).into());
        config.link = Some(link);
        let cluster = CLUSTER_NAME.parse().expect("the name is valid");
        let identity = Identity::dev(&cluster, node, "secret").expect("the secret is valid");
        let bound = QuicTransport::bind(identity.allow_dev_beyond_loopback(), config);
        let endpoint = Arc::new(Mutex::new(Some(bound.expect("the link is open"))));
        network.set_awake(node, true);
        let port = Port {
            endpoint: Arc::clone(&endpoint),
            incoming,
            pump: spawn_local(pump(self.clone(), network.clone(), node.clone(), outgoing)),
        };
        self.0.borrow_mut().insert(node.clone(), port);
        Box::new(Observed {
            endpoint,
            node: node.clone(),
            network: network.clone(),
        })
    }

    /// Ends the transport of `node`, without a word to its peers.
    pub(crate) fn close(&self, node: &NodeId) {
        if let Some(port) = self.0.borrow_mut().remove(node) {
            port.pump.abort();
            port.endpoint.lock().take();
        }
    }
}

/// Carries the packets that `from` sends to the ports of the other processes.
async fn pump(
    ports: Ports,
    network: Network,
    from: NodeId,
    mut outgoing: Receiver<(String, Bytes)>,
) {
    let mut in_flight = VecDeque::<(Instant, NodeId, Bytes)>::new();
    let mut busy_until = BTreeMap::new();
    loop {
        let next = in_flight.front().map(|(due, ..)| *due);
        tokio::select! {
            biased;
            Some((to, packet)) = outgoing.recv() => {
                let to: NodeId = to.parse().expect("an address is a name");
                let now = Instant::now();
                let free_at = busy_until.entry(to.clone()).or_insert(now);
                if let Some([sending, latency]) = network.route(&from, &to, &packet)
                    && *free_at < now + MAX_QUEUE_TIME
                {
                    *free_at = now.max(*free_at) + sending;
                    let due = *free_at + latency;
                    network.report(&from, &to, LinkEvent::InFlight(now..due));
                    let place = in_flight.partition_point(|(other, ..)| *other <= due);
                    in_flight.insert(place, (due, to, packet));
                }
            }
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                let (_, to, packet) = in_flight.pop_front().expect("a packet is due");
                if let Some(port) = ports.0.borrow().get(&to) {
                    // A full socket drops the packet.
                    drop(port.incoming.try_send((from.to_string(), packet)));
                }
            }
            else => return,
        }
    }
}

/// Reports the frames that a transport receives.
struct Observed {
    endpoint: Endpoint,
    node: NodeId,
    network: Network,
}

impl Observed {
    fn with<T>(&self, call: impl FnOnce(&mut QuicTransport) -> T) -> Option<T> {
        self.endpoint.lock().as_mut().map(call)
    }
}

impl Transport for Observed {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.with(|it| it.connect(node, address)).unwrap_or(Ok(()))
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.with(|it| it.seed(address)).unwrap_or(Ok(()))
    }

    fn forget_seeds(&mut self) {
        self.with(Transport::forget_seeds);
    }

    fn forget(&mut self, node: &NodeId) {
        self.with(|it| it.forget(node));
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.with(|it| it.send(peer, frame)).unwrap_or(Ok(()))
    }

    fn send_lossy(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        self.with(|it| it.send_lossy(peer, frame)).unwrap_or(Ok(()))
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.with(|it| it.disconnect(peer, reason));
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        let event = self.with(|it| it.poll_event(cx)).unwrap_or(Poll::Pending);
        if let Poll::Ready(TransportEvent::Frame { peer, frame }) = &event {
            self.network
                .report(peer, &self.node, LinkEvent::Delivered(frame));
        }
        event
    }

    fn close(&mut self) {
        self.with(Transport::close);
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.with(|it| it.poll_closed(cx))
            .unwrap_or(Poll::Ready(()))
    }

    fn poll_seed_check(&mut self, cx: &mut Context<'_>) -> Poll<Option<Vec<SeedCheck>>> {
        self.with(|it| it.poll_seed_check(cx))
            .unwrap_or(Poll::Pending)
    }

    fn medium(&self) -> Medium {
        self.with(|it| it.medium()).unwrap_or_default()
    }

    fn redial(&mut self) {
        self.with(Transport::redial);
    }

    fn has_delivered(&self, peer: &NodeId) -> bool {
        self.with(|it| it.has_delivered(peer)).unwrap_or(false)
    }

    fn stats(&self) -> TransportStats {
        self.with(|it| it.stats()).unwrap_or_default()
    }

    fn round_trip(&self, peer: &NodeId) -> Option<Duration> {
        self.with(|it| it.round_trip(peer))?
    }
}

impl fmt::Debug for Observed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.node.fmt(f)
    }
}
