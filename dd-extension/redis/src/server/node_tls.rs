//! Mutual TLS between a forwarder and the primary, with the certificates of the cluster's nodes.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use dd_identity::{Identity, PeerName, tls};
use dd_primary::{Authenticating, Authenticator, Distrust, Upstream};
use dd_store::NodeId;
use parking_lot::Mutex;
use rustls::CommonState;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Follows the node's identity as it is renewed.
#[derive(Clone)]
pub(super) struct NodeTls(Arc<Mutex<Current>>);

struct Current {
    identities: watch::Receiver<Identity>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    /// Whether the current identity trusts the certificates of the connections that are older than
    /// it. Thousands of connections can have the same one.
    verdicts: BTreeMap<Vec<u8>, bool>,
}

impl Current {
    fn of(mut identities: watch::Receiver<Identity>) -> io::Result<Self> {
        let configs = tls::forwarding(&identities.borrow_and_update());
        let (client, server) = configs.map_err(io::Error::other)?;
        Ok(Self {
            identities,
            connector: Arc::new(client).into(),
            acceptor: Arc::new(server).into(),
            verdicts: BTreeMap::new(),
        })
    }
}

impl NodeTls {
    pub(super) fn new(identities: watch::Receiver<Identity>) -> io::Result<Self> {
        Ok(Self(Arc::new(Mutex::new(Current::of(identities)?))))
    }

    /// Passes the configuration for the latest identity to `read`.
    fn current<T>(&self, read: impl FnOnce(&mut Current) -> T) -> io::Result<T> {
        let mut current = self.0.lock();
        if matches!(current.identities.has_changed(), Ok(true)) {
            *current = Current::of(current.identities.clone())?;
        }
        Ok(read(&mut current))
    }

    /// Returns the node at the other end of a connection, and a future that completes once a
    /// renewal no longer trusts it. `identities` is from before the handshake.
    fn peer(
        &self,
        connection: &CommonState,
        mut identities: watch::Receiver<Identity>,
    ) -> io::Result<(NodeId, Distrust)> {
        let chain: Vec<CertificateDer<'static>> =
            connection.peer_certificates().unwrap_or_default().to_vec();
        let name = chain
            .first()
            .and_then(|leaf| PeerName::of_certificate(leaf).ok());
        let name = name.filter(|name| name.cluster == *identities.borrow().cluster());
        let name = name.filter(|_| connection.alpn_protocol() == Some(tls::FORWARDING_ALPN));
        let name = name.ok_or_else(|| io::Error::other("the peer is no node of this cluster"))?;
        let this = self.clone();
        let distrust = async move {
            let is_trusted = |current: &mut Current| {
                let verdict = current.verdicts.entry(chain[0].to_vec());
                *verdict.or_insert_with(|| current.identities.borrow().trust().has_issued(&chain))
            };
            while identities.changed().await.is_ok() {
                if !matches!(this.current(is_trusted), Ok(true)) {
                    return;
                }
            }
            pending().await
        };
        Ok((name.node, Box::pin(distrust)))
    }
}

impl Authenticator for NodeTls {
    fn connect<'a>(
        &'a self,
        stream: Box<dyn Upstream>,
        node: &'a NodeId,
    ) -> Authenticating<'a, (Box<dyn Upstream>, Distrust)> {
        Box::pin(async move {
            let (connector, identities) =
                self.current(|it| (it.connector.clone(), it.identities.clone()))?;
            let (node, cluster) = (node.clone(), identities.borrow().cluster().clone());
            let name = ServerName::try_from(PeerName { node, cluster }.dns());
            let stream = connector
                .connect(name.map_err(io::Error::other)?, KeptOpen(stream))
                .await?;
            let (_, distrust) = self.peer(stream.get_ref().1, identities)?;
            // The forwarder still has to read the last replies, which may hold a popped job.
            Ok((Trusted::boxed(stream, Box::pin(pending())), distrust))
        })
    }

    fn accept(&self, stream: Box<dyn Upstream>) -> Authenticating<'_, (Box<dyn Upstream>, NodeId)> {
        Box::pin(async move {
            let (acceptor, identities) =
                self.current(|it| (it.acceptor.clone(), it.identities.clone()))?;
            let stream = acceptor.accept(stream).await?;
            let (node, distrust) = self.peer(stream.get_ref().1, identities)?;
            Ok((Trusted::boxed(stream, distrust), node))
        })
    }

    fn valid_for(&self) -> Duration {
        let until = self.0.lock().identities.borrow().valid_until();
        until.duration_since(SystemTime::now()).unwrap_or_default()
    }
}

/// A TLS stream whose reads fail once we no longer trust its peer. Every connection keeps reading.
struct Trusted<S> {
    stream: S,
    /// `None` once it has completed.
    distrust: Option<Distrust>,
}

impl<S: Upstream + 'static> Trusted<S> {
    fn boxed(stream: S, distrust: Distrust) -> Box<dyn Upstream> {
        let distrust = Some(distrust);
        Box::new(Self { stream, distrust })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Trusted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.distrust.take_if(|it| it.as_mut().poll(cx).is_ready());
        if self.distrust.is_none() {
            return Poll::Ready(Err(io::Error::other(
                "the peer's certificate is no longer trusted",
            )));
        }
        match ready!(Pin::new(&mut self.stream).poll_read(cx, buffer)) {
            // Redis clients and servers already expect that a connection can end anywhere.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
            read => Poll::Ready(read),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Trusted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A connection that is not half-closed after `close_notify`. The side that closes first would keep
/// its port in TIME_WAIT, and a forwarder would run out of ports.
struct KeptOpen(Box<dyn Upstream>);

impl AsyncRead for KeptOpen {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for KeptOpen {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
