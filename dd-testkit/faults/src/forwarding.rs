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

/// Returns the function with which a process of `node` connects to other nodes.
pub(crate) fn dialer(world: &Rc<World>, node: usize) -> Dial {
    let (requests, mut incoming) = mpsc::unbounded_channel::<(String, _)>();
    let world = Rc::clone(world);
    spawn_local(async move {
        while let Some((address, reply)) = incoming.recv().await {
            let mut names = world.machines.iter().map(|machine| machine.name.as_str());
            let to = names.position(|name| name == address);
            let to = to.expect("a member's address is its name");
            spawn_local(connect(Rc::clone(&world), node, to, reply));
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
    world: Rc<World>,
    from: usize,
    to: usize,
    mut reply: oneshot::Sender<Box<dyn Upstream>>,
) {
    let handshake = async {
        world.transmit(from, to).await;
        world.transmit(to, from).await;
    };
    tokio::select! {
        biased;
        () = reply.closed() => return,
        () = handshake => {}
    }
    let Some(far) = world
        .process(to)
        .and_then(|it| it.connect_to_primary_port())
    else {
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
        drop(carry(&world, (from, &mut near_in), (to, &mut far_out)).await);
        pending().await
    };
    tokio::select! {
        biased;
        Ok(()) = carry(&world, (to, &mut far_in), (from, &mut near_out)) => {}
        () = commands => {}
        _ = reset => {
            // The reset of a link drops no reply, so it must not excuse a lost job.
            if !is_link.load(Ordering::Relaxed) {
                world.machines[from].reset_connection_at.set(Some(world.now()));
            }
            // The primary keeps the connection until the reset reaches it.
            world.transmit(from, to).await;
        }
    }
}

/// Copies one direction of a connection, including its end.
async fn carry(
    world: &World,
    (from, sender): (usize, &mut (impl AsyncRead + Unpin)),
    (to, receiver): (usize, &mut (impl AsyncWrite + Unpin)),
) -> io::Result<()> {
    let mut buffer = vec![0; WINDOW];
    loop {
        let length = sender.read(&mut buffer).await?;
        world.transmit(from, to).await;
        match length {
            0 => return receiver.shutdown().await,
            _ => receiver.write_all(&buffer[..length]).await?,
        }
    }
}

impl World {
    async fn transmit(&self, from: usize, to: usize) {
        self.network.transmit(self.name(from), self.name(to)).await;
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
