//! The TCP connections over which nodes forward clients to the primary. They suffer the same
//! partitions, latency and loss as the frames between those nodes.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use dd_primary::{Authenticating, Authenticator, Dial, Distrust, Upstream};
use dd_store::NodeId;
use dd_store::types::ReplicaId;
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, ReadBuf, duplex, split,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;

use crate::world::World;

/// Maximum number of bytes that cross the network at once, and that a sender can buffer.
const WINDOW: usize = 64 * 1024;
/// The start of a plain connection that carries beats instead of a client's commands.
const PLAIN_LINK: [u8; 1 + ReplicaId::LEN] = [0xff; 1 + ReplicaId::LEN];

/// Returns true if `bytes` is the header of a link. A secure one has its purpose, the ID of a
/// process, and no addresses.
fn is_link_header(bytes: &[u8]) -> bool {
    bytes.starts_with(&PLAIN_LINK)
        || matches!(bytes, [2, process @ .., 0] if process.len() == ReplicaId::LEN)
}

/// Stands in for TLS, whose handshakes differ from run to run. The nodes just exchange their names.
pub(crate) struct Names {
    pub(crate) own: NodeId,
    pub(crate) has_expired: Arc<AtomicBool>,
}

impl Names {
    async fn exchange(&self, stream: &mut Box<dyn Upstream>) -> io::Result<NodeId> {
        if self.valid_for().is_zero() {
            return Err(io::Error::other("the certificate has expired"));
        }
        let own = self.own.as_str().as_bytes();
        stream
            .write_all(&[&[own.len() as u8], own].concat())
            .await?;
        let mut name = vec![0; stream.read_u8().await?.into()];
        stream.read_exact(&mut name).await?;
        String::from_utf8_lossy(&name)
            .parse()
            .map_err(io::Error::other)
    }
}

impl Authenticator for Names {
    fn connect<'a>(
        &'a self,
        mut stream: Box<dyn Upstream>,
        node: &'a NodeId,
    ) -> Authenticating<'a, (Box<dyn Upstream>, Distrust)> {
        Box::pin(async move {
            assert_eq!(self.exchange(&mut stream).await?, *node);
            Ok((stream, Box::pin(std::future::pending()) as _))
        })
    }

    fn accept(
        &self,
        mut stream: Box<dyn Upstream>,
    ) -> Authenticating<'_, (Box<dyn Upstream>, NodeId)> {
        Box::pin(async move {
            let node = self.exchange(&mut stream).await?;
            Ok((stream, node))
        })
    }

    fn valid_for(&self) -> Duration {
        match self.has_expired.load(Ordering::Relaxed) {
            true => Duration::ZERO,
            false => Duration::MAX,
        }
    }
}

/// The nodes between which connections are forwarded.
pub(crate) trait PrimaryPorts: 'static {
    /// Waits until a segment that is sent now has arrived at `to`.
    async fn transmit(&self, from: &NodeId, to: &NodeId);

    /// Connects to the primary port of `node`, if that is listening.
    fn accept(&self, node: &NodeId) -> Option<DuplexStream>;

    /// Records that `node` has reset the connection of a client.
    fn record_reset(&self, node: &NodeId);
}

/// Returns the function with which a process of `node` connects to other nodes.
pub(crate) fn dialer(ports: Rc<impl PrimaryPorts>, node: NodeId) -> Dial {
    let (requests, mut incoming) = mpsc::unbounded_channel::<(String, _)>();
    spawn_local(async move {
        while let Some((address, reply)) = incoming.recv().await {
            let to = address.parse().expect("a member's address is its name");
            let (ports, from) = (Rc::clone(&ports), node.clone());
            spawn_local(async move { connect(&*ports, &from, &to, reply).await });
        }
    });
    Box::new(move |address, _| {
        let (reply, outcome) = oneshot::channel();
        let sent = requests.send((address.to_owned(), reply));
        sent.expect("the network outlives the nodes");
        // The sender is dropped if nothing listens at the address.
        Box::pin(async { Ok(outcome.await.or(Err(io::ErrorKind::ConnectionRefused))?) })
    })
}

/// Connects `from` to the primary port of `to`, and carries the bytes until the connection ends.
async fn connect(
    ports: &impl PrimaryPorts,
    from: &NodeId,
    to: &NodeId,
    mut reply: oneshot::Sender<Box<dyn Upstream>>,
) {
    let handshake = async {
        ports.transmit(from, to).await;
        ports.transmit(to, from).await;
    };
    tokio::select! {
        biased;
        () = reply.closed() => return,
        () = handshake => {}
    }
    let Some(far) = ports.accept(to) else {
        return;
    };
    let (stream, near) = duplex(WINDOW);
    let (_is_open, reset) = oneshot::channel();
    let is_link = Arc::new(AtomicBool::new(false));
    let socket = Socket {
        stream,
        is_link: Arc::clone(&is_link),
        _is_open,
    };
    if reply.send(Box::new(socket)).is_err() {
        return;
    }
    let (mut near_in, mut near_out) = split(near);
    let (mut far_in, mut far_out) = split(far);
    let commands = async {
        // The replies may still be read after the primary has closed its end.
        drop(carry(ports, (from, &mut near_in), (to, &mut far_out)).await);
        pending().await
    };
    tokio::select! {
        biased;
        Ok(()) = carry(ports, (to, &mut far_in), (from, &mut near_out)) => {}
        () = commands => {}
        _ = reset => {
            // The reset of a link drops no reply, so it must not excuse a lost job.
            if !is_link.load(Ordering::Relaxed) {
                ports.record_reset(from);
            }
            // The primary keeps the connection until the reset reaches it.
            ports.transmit(from, to).await;
        }
    }
}

/// Copies one direction of a connection, including its end.
async fn carry(
    ports: &impl PrimaryPorts,
    (from, sender): (&NodeId, &mut (impl AsyncRead + Unpin)),
    (to, receiver): (&NodeId, &mut (impl AsyncWrite + Unpin)),
) -> io::Result<()> {
    let mut buffer = vec![0; WINDOW];
    loop {
        let length = sender.read(&mut buffer).await?;
        ports.transmit(from, to).await;
        match length {
            0 => return receiver.shutdown().await,
            _ => receiver.write_all(&buffer[..length]).await?,
        }
    }
}

impl PrimaryPorts for World {
    async fn transmit(&self, from: &NodeId, to: &NodeId) {
        self.network.transmit(from, to).await;
    }

    fn accept(&self, node: &NodeId) -> Option<DuplexStream> {
        let machine = self.machines.iter().find(|it| it.name == *node)?;
        machine.process.borrow().as_ref()?.connect_to_primary_port()
    }

    fn record_reset(&self, node: &NodeId) {
        if let Some(machine) = self.machines.iter().find(|it| it.name == *node) {
            machine.reset_connection_at.set(Some(self.now()));
        }
    }
}

/// The forwarder's end of a connection. Dropping it resets the connection.
struct Socket {
    stream: DuplexStream,
    is_link: Arc<AtomicBool>,
    _is_open: oneshot::Sender<()>,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if is_link_header(bytes) {
            self.is_link.store(true, Ordering::Relaxed);
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
