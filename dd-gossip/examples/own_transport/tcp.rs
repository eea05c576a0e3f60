//! A [`Transport`] over plain TCP.
//!
//! **This transport has no authentication or encryption.** A peer can claim any name, and anyone on
//! the network path can read and modify the traffic. Use it only as an example of how to implement
//! the trait.
//!
//! # Wire format
//!
//! 1. Each side sends its name, prefixed with a one-byte length.
//! 2. The side with the smaller name replies with [`ACCEPTED`], or closes the connection if the two
//!    nodes are already connected. Nodes that dial each other simultaneously therefore agree on one
//!    connection.
//! 3. Frames follow, each prefixed with a four-byte big-endian length. The special length
//!    [`GOODBYE`] introduces a disconnect reason instead of a frame.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use dd_gossip::{
    AddressError, MAX_FRAME, NodeId, SendError, Transport, TransportEvent, TransportStats,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::link::Admitted;
use crate::state::State;

/// The handshake byte that accepts a connection.
pub(crate) const ACCEPTED: u8 = 1;
/// A reserved frame length that introduces a disconnect reason.
pub(crate) const GOODBYE: u32 = u32::MAX;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A connection that stays up for this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// Maximum number of concurrent inbound handshakes.
const MAX_HANDSHAKES: usize = 64;

/// The progress of shutdown. Each task runs until a given phase is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Open,
    /// No new connections are made, but existing ones may drain.
    Closing,
    Gone,
}

/// State shared between the transport and its tasks.
pub(crate) struct Shared {
    pub(crate) node: NodeId,
    state: Mutex<State>,
    phase: watch::Sender<Phase>,
}

impl Shared {
    /// Runs `change` on the locked state, then wakes waiting tasks after releasing the lock.
    pub(crate) fn with<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state);
        let wakers: Vec<Waker> = state.take_wakers();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        result
    }
}

/// Sends frames over unencrypted TCP.
pub(crate) struct TcpTransport {
    shared: Arc<Shared>,
    addresses: BTreeMap<NodeId, watch::Sender<SocketAddr>>,
    runtime: tokio::runtime::Handle,
}

impl TcpTransport {
    /// Listens on `address`, using the current tokio runtime. Also returns the bound address.
    pub(crate) fn bind(node: NodeId, address: SocketAddr) -> io::Result<(Self, SocketAddr)> {
        let runtime = tokio::runtime::Handle::try_current().map_err(io::Error::other)?;
        let socket = std::net::TcpListener::bind(address)?;
        socket.set_nonblocking(true)?;
        let local = socket.local_addr()?;
        let listener = TcpListener::from_std(socket)?;
        let shared = Arc::new(Shared {
            node,
            state: Mutex::default(),
            phase: watch::Sender::new(Phase::Open),
        });
        let transport = Self {
            runtime,
            addresses: BTreeMap::new(),
            shared: Arc::clone(&shared),
        };
        transport.spawn(Phase::Closing, accept(shared, listener));
        Ok((transport, local))
    }

    /// Spawns `task`, and cancels it when shutdown reaches the phase `end`.
    fn spawn(&self, end: Phase, task: impl Future<Output = ()> + Send + 'static) {
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(until(shared, end, task));
    }
}

async fn until(shared: Arc<Shared>, end: Phase, task: impl Future<Output = ()>) {
    let mut phase = shared.phase.subscribe();
    tokio::select! {
        () = task => {}
        _ = phase.wait_for(|phase| *phase >= end) => {}
    }
}

impl Transport for TcpTransport {
    fn connect(&mut self, node: &NodeId, address: &str) -> Result<(), AddressError> {
        let refuse = |reason: String| AddressError {
            address: address.to_owned(),
            reason,
        };
        let parsed: SocketAddr = address.parse().map_err(|_| {
            refuse("expected an IP address and a port, such as 127.0.0.1:7400".into())
        })?;
        if *node == self.shared.node {
            return Err(refuse("a node cannot connect to itself".into()));
        }
        if let Some(known) = self.addresses.get(node) {
            known.send_replace(parsed);
            return Ok(());
        }
        let (sender, address) = watch::channel(parsed);
        self.addresses.insert(node.clone(), sender);
        let dialler = dial(Arc::clone(&self.shared), node.clone(), address);
        self.spawn(Phase::Closing, dialler);
        Ok(())
    }

    fn forget(&mut self, node: &NodeId) {
        // Dropping the address sender stops the node's dial task.
        self.addresses.remove(node);
        self.shared
            .with(|state| state.disconnect(node, "the node is no longer a peer"));
    }

    fn send(&mut self, peer: &NodeId, frame: Bytes) -> Result<(), SendError> {
        if frame.is_empty() || frame.len() > MAX_FRAME {
            return Err(SendError::Size(frame.len()));
        }
        self.shared.with(|state| state.send(peer, frame))
    }

    fn disconnect(&mut self, peer: &NodeId, reason: &str) {
        self.shared.with(|state| state.disconnect(peer, reason));
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<TransportEvent> {
        self.shared.with(|state| state.poll_event(cx))
    }

    fn close(&mut self) {
        // Advance the phase first, so that accepting and dialling stop before the state is closed.
        self.shared.phase.send_replace(Phase::Closing);
        self.shared.with(State::close);
        let shared = Arc::clone(&self.shared);
        self.spawn(Phase::Gone, async move {
            tokio::time::sleep(CLOSE_TIMEOUT).await;
            shared.phase.send_replace(Phase::Gone);
        });
    }

    fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.shared.with(|state| state.poll_closed(cx))
    }

    fn stats(&self) -> TransportStats {
        self.shared.with(|state| state.stats())
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.shared.phase.send_replace(Phase::Gone);
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpTransport")
            .field("node", &self.shared.node)
            .finish_non_exhaustive()
    }
}

/// Accepts inbound connections, limiting the number of concurrent handshakes.
async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    loop {
        let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await else {
            return;
        };
        let Ok((stream, from)) = listener.accept().await else {
            // `accept` most likely failed because we ran out of file descriptors, so back off.
            tokio::time::sleep(BACKOFF_MAX).await;
            continue;
        };
        let task = {
            let shared = Arc::clone(&shared);
            async move {
                let greeted = greet(&shared, stream, None).await;
                drop(permit);
                match greeted {
                    Ok(Some((admitted, stream))) => admitted.run(stream).await,
                    Ok(None) => {}
                    Err(reason) => shared.with(|state| state.refuse(from.to_string(), reason)),
                }
            }
        };
        tokio::spawn(until(Arc::clone(&shared), Phase::Gone, task));
    }
}

/// Keeps `node` connected. Polls for lost connections, which is good enough for an example.
async fn dial(shared: Arc<Shared>, node: NodeId, mut address: watch::Receiver<SocketAddr>) {
    let mut backoff = BACKOFF_MIN;
    let mut connected_since: Option<Instant> = None;
    loop {
        let mut pause = BACKOFF_MIN;
        if shared.with(|state| state.is_connected(&node)) {
            // Reset the backoff only once the connection is stable, so that a flapping peer is not
            // redialled in a tight loop.
            if connected_since.get_or_insert_with(Instant::now).elapsed() >= STABLE_AFTER {
                backoff = BACKOFF_MIN;
            }
        } else {
            connected_since = None;
            let to = *address.borrow_and_update();
            attempt(&shared, &node, to).await;
            pause = backoff;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = address.changed() => match changed {
                Ok(()) => backoff = BACKOFF_MIN,
                // Stop dialling: `forget` was called for this node, or the transport was dropped.
                Err(_) => return,
            }
        }
    }
}

async fn attempt(shared: &Arc<Shared>, node: &NodeId, address: SocketAddr) {
    match connect(shared, node, address).await {
        Ok(Some((admitted, stream))) => {
            // Use a separate task, so that the connection can drain after `close` stops the dial
            // task.
            let task = admitted.run(stream);
            tokio::spawn(until(Arc::clone(shared), Phase::Gone, task));
        }
        Ok(None) => {}
        Err(reason) => {
            shared.with(|state| state.refuse(format!("{node} at {address}"), reason));
        }
    }
}

async fn connect(
    shared: &Arc<Shared>,
    node: &NodeId,
    address: SocketAddr,
) -> Result<Option<(Admitted, TcpStream)>, String> {
    let stream = TcpStream::connect(address);
    let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream).await;
    let stream = stream.map_err(|_| "the connection attempt timed out")?;
    let stream = stream.map_err(|error| error.to_string())?;
    greet(shared, stream, Some(node)).await
}

/// Performs the handshake with a timeout. Returns `None` if the connection is not admitted, usually
/// because the nodes are already connected.
async fn greet(
    shared: &Arc<Shared>,
    mut stream: TcpStream,
    expected: Option<&NodeId>,
) -> Result<Option<(Admitted, TcpStream)>, String> {
    let greeting = async {
        stream.set_nodelay(true)?;
        let own = shared.node.as_str().as_bytes();
        let length = u8::try_from(own.len()).map_err(io::Error::other)?;
        stream.write_all(&[&[length], own].concat()).await?;
        let mut name = vec![0; usize::from(stream.read_u8().await?)];
        stream.read_exact(&mut name).await?;
        let peer: Result<NodeId, _> = String::from_utf8_lossy(&name).parse();
        let peer = peer.map_err(io::Error::other)?;
        if peer == shared.node || expected.is_some_and(|expected| *expected != peer) {
            return Err(io::Error::other(format!(
                "the remote node identified itself as {peer}"
            )));
        }
        let decides = shared.node < peer;
        if !decides && !matches!(stream.read_u8().await, Ok(ACCEPTED)) {
            return Ok(None);
        }
        let slot = shared.with(|state| match decides {
            true => state.decide(&peer),
            false => state.follow(&peer),
        });
        let Some(slot) = slot else { return Ok(None) };
        let admitted = Admitted::new(Arc::clone(shared), peer, slot);
        if decides {
            stream.write_u8(ACCEPTED).await?;
        }
        Ok(Some(admitted))
    };
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, greeting).await {
        Ok(Ok(admitted)) => Ok(admitted.map(|admitted| (admitted, stream))),
        Ok(Err(error)) => Err(io::Error::to_string(&error)),
        Err(_) => Err("the handshake timed out".to_owned()),
    }
}
