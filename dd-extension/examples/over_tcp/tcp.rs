//! A [`Transport`] that keeps one TCP connection to each peer.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use dd_extension::NodeId;
use dd_extension::transport::{
    AddressError, MAX_FRAME, SendError, Transport, TransportEvent, TransportStats,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use crate::connection::Connection;

/// Maximum number of connections that are being opened at a time.
const MAX_HANDSHAKES: usize = 64;
/// Time limit for opening or closing a connection.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Tcp {
    pub(crate) node: NodeId,
    /// `None` after `close`.
    listener: Option<TcpListener>,
    addresses: HashMap<NodeId, SocketAddr>,
    seeds: Vec<SocketAddr>,
    redial: Interval,
    handshakes: JoinSet<io::Result<(NodeId, TcpStream)>>,
    links: HashMap<NodeId, Connection>,
    closing: JoinSet<io::Result<u64>>,
    events: VecDeque<TransportEvent>,
    waker: Waker,
    stats: TransportStats,
}

impl Tcp {
    /// Listens on `address`, and returns the transport with the address that it got.
    pub(crate) fn bind(node: NodeId, address: &str) -> io::Result<(Self, String)> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?.to_string();
        let mut redial = interval(Duration::from_millis(200));
        redial.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let transport = Self {
            node,
            listener: Some(TcpListener::from_std(listener)?),
            addresses: HashMap::new(),
            seeds: Vec::new(),
            redial,
            handshakes: JoinSet::new(),
            links: HashMap::new(),
            closing: JoinSet::new(),
            events: VecDeque::new(),
            waker: Waker::noop().clone(),
            stats: TransportStats::default(),
        };
        Ok((transport, address))
    }

    /// Exchanges names. If both nodes dial, the one with the lower name picks the connection.
    fn greet(&mut self, stream: impl Future<Output = io::Result<TcpStream>> + Send + 'static) {
        let node = self.node.clone();
        let handshake = async move {
            let mut stream = stream.await?;
            stream.set_nodelay(true)?;
            stream.write_u8(node.as_str().len() as u8).await?;
            stream.write_all(node.as_str().as_bytes()).await?;
            let mut name = vec![0; stream.read_u8().await?.into()];
            stream.read_exact(&mut name).await?;
            let peer: NodeId = String::from_utf8_lossy(&name)
                .parse()
                .map_err(io::Error::other)?;
            if peer == node {
                return Err(io::Error::other("the seed is this node"));
            } else if peer < node {
                stream.read_u8().await?; // wait until the peer has picked this connection
            }
            Ok((peer, stream))
        };
        if self.handshakes.len() < MAX_HANDSHAKES {
            self.handshakes
                .spawn(async { timeout(TIMEOUT, handshake).await? });
        }
    }

    fn poll_connections(&mut self, cx: &mut Context<'_>) {
        while let Some(Poll::Ready(Ok((stream, _)))) = self
            .listener
            .as_ref()
            .map(|listener| listener.poll_accept(cx))
        {
            self.greet(async { Ok(stream) });
        }
        while self.redial.poll_tick(cx).is_ready() {
            for (peer, address) in self.addresses.clone() {
                if peer != self.node && !self.links.contains_key(&peer) {
                    self.greet(TcpStream::connect(address));
                }
            }
            for seed in self.seeds.clone() {
                if !self.addresses.values().any(|address| *address == seed) {
                    self.greet(TcpStream::connect(seed));
                }
            }
            self.links
                .values_mut()
                .for_each(Connection::queue_heartbeat);
        }
        while let Poll::Ready(Some(result)) = self.handshakes.poll_join_next(cx) {
            let Ok(Ok((peer, stream))) = result else {
                continue;
            }; // the dialler tries again
            let mut output = BytesMut::new();
            if peer < self.node {
                self.disconnect(&peer, "replaced by a new connection");
            } else if self.links.contains_key(&peer) {
                continue;
            } else {
                output.put_u8(1);
            }
            self.links
                .insert(peer.clone(), Connection::new(stream, output));
            self.events.push_back(TransportEvent::Connected { peer });
        }
    }
}

impl Transport for Tcp {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        self.addresses.insert(node.clone(), parse(address)?);
        self.redial.reset_immediately();
        Ok(())
    }

    fn seed(&mut self, address: &str) -> Result<(), AddressError> {
        self.seeds.push(parse(address)?);
        Ok(())
    }

    fn forget(&mut self, node: &NodeId) {
        self.addresses.remove(node);
        self.disconnect(node, "no longer a peer");
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        if frame.is_empty() || frame.len() > MAX_FRAME {
            return Err(SendError::Size(frame.len()));
        }
        let link = self.links.get_mut(peer).ok_or(SendError::NotConnected)?;
        link.queue_frame(&frame)?;
        self.stats.frames_sent += 1;
        self.stats.bytes_sent += frame.len() as u64;
        self.waker.wake_by_ref(); // `poll_event` writes the frame
        Ok(())
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        let Some((peer, mut link)) = self.links.remove_entry(peer) else {
            return;
        };
        link.queue_goodbye(reason);
        while self.closing.try_join_next().is_some() {}
        self.closing
            .spawn(async { timeout(TIMEOUT, link.finish()).await? });
        self.events.push_back(TransportEvent::Disconnected {
            peer,
            reason: reason.into(),
        });
        self.waker.wake_by_ref();
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        if self.listener.is_none() {
            return Poll::Pending;
        }
        self.waker.clone_from(cx.waker());
        if self.events.is_empty() {
            self.poll_connections(cx);
            // Take one event from each link, so that no peer starves the others.
            self.links.retain(|peer, link| {
                let Poll::Ready(result) = link.poll(cx, peer) else {
                    return true;
                };
                let is_open = result.is_ok();
                self.events.push_back(result.unwrap_or_else(|error| {
                    TransportEvent::Disconnected {
                        peer: peer.clone(),
                        reason: error.to_string(),
                    }
                }));
                is_open
            });
        }
        let event = self.events.pop_front();
        if let Some(TransportEvent::Frame { frame, .. }) = &event {
            self.stats.frames_received += 1;
            self.stats.bytes_received += frame.len() as u64;
        }
        event.map_or(Poll::Pending, Poll::Ready)
    }

    fn close(&mut self) {
        self.listener = None;
        self.handshakes.abort_all();
        for peer in Vec::from_iter(self.links.keys().cloned()) {
            self.disconnect(&peer, "shutting down");
        }
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while ready!(self.closing.poll_join_next(cx)).is_some() {}
        Poll::Ready(())
    }

    fn stats(&self) -> TransportStats {
        self.stats
    }
}

fn parse(address: &str) -> Result<SocketAddr, AddressError> {
    let reason = "expected IP:PORT".to_owned();
    address.parse().or(Err(AddressError {
        address: address.into(),
        reason,
    }))
}
