//! The header with which a node begins each connection to the primary.
//!
//! ```text
//! secure = 0xfe TLS(purpose process addresses)   the primary answers with one byte
//! plain  = 0xff process name                     a client
//!        | 0xff 16 * 0xff name process           a link
//! ```
//!
//! `process` is the ID of the process that the node takes for the primary. `name` is the node's
//! own, which on a secure connection comes from its certificate. `name` and `addresses` are text
//! with a length byte.
//!
//! Plain headers are for clusters without certificates, and for versions that know no other. A
//! version without links takes a link for a client of another process, and closes the connection.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use crdt_core::ReplicaId;
use dd_store::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::{DIAL_TIMEOUT, Primary, Remote, Upstream};

/// The first byte of a plain header. Like [`SECURE`], it starts neither UTF-8 text nor a TLS
/// record.
const PLAIN: u8 = 0xff;
const SECURE: u8 = 0xfe;
/// Marks the plain header of a link. No process has this ID.
const PLAIN_LINK: [u8; ReplicaId::LEN] = [0xff; ReplicaId::LEN];
const CLIENT: u8 = 1;
const LINK: u8 = 2;
const ACCEPTED: u8 = 1;
const DECLINED: u8 = 0;

/// A handshake between two nodes.
pub type Authenticating<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// Completes once we no longer trust the other end of a connection.
pub type Distrust = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Authenticates and encrypts the connections between nodes.
pub trait Authenticator: Send + Sync {
    /// Secures a `stream` that we have opened, and checks that it leads to `node`. Shutting the
    /// result down only signals the end of our bytes, and leaves closing the connection to the
    /// other node.
    fn connect<'a>(
        &'a self,
        stream: Box<dyn Upstream>,
        node: &'a NodeId,
    ) -> Authenticating<'a, (Box<dyn Upstream>, Distrust)>;

    /// Secures a `stream` that another node has opened, and returns that node's name. Reading from
    /// the result fails once we no longer trust that node.
    fn accept(&self, stream: Box<dyn Upstream>) -> Authenticating<'_, (Box<dyn Upstream>, NodeId)>;

    /// Returns how much longer other nodes accept our certificate.
    fn valid_for(&self) -> Duration;
}

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The client's end.
    pub client: SocketAddr,
    /// The end at the node that the client has connected to.
    pub server: SocketAddr,
}

impl Addresses {
    fn parse(text: &str) -> Option<Self> {
        let (client, server) = text.split_once(' ')?;
        let (client, server) = (client.parse().ok()?, server.parse().ok()?);
        Some(Self { client, server })
    }
}

/// What follows the header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The bytes of one client.
    Client(Option<Addresses>),
    /// The forwarder's beats.
    Link,
}

pub(super) struct Header {
    pub(super) purpose: Purpose,
    /// The process that the connection is for.
    pub(super) process: ReplicaId,
    pub(super) forwarder: NodeId,
    pub(super) is_authenticated: bool,
}

impl Header {
    async fn read_plain(stream: &mut Box<dyn Upstream>) -> io::Result<Self> {
        let mut process = read_process(stream).await?;
        let forwarder = read_text(stream).await?.parse().map_err(io::Error::other)?;
        let mut purpose = Purpose::Client(None);
        if process.to_bytes() == PLAIN_LINK {
            (purpose, process) = (Purpose::Link, read_process(stream).await?);
        }
        Ok(Self {
            purpose,
            process,
            forwarder,
            is_authenticated: false,
        })
    }

    async fn read_secure(stream: &mut Box<dyn Upstream>, forwarder: NodeId) -> io::Result<Self> {
        let (kind, process) = (stream.read_u8().await?, read_process(stream).await?);
        let addresses = Addresses::parse(&read_text(stream).await?);
        let purpose = match kind {
            CLIENT => Purpose::Client(addresses),
            LINK => Purpose::Link,
            _ => return Err(io::Error::other("unknown kind of forwarded connection")),
        };
        Ok(Self {
            purpose,
            process,
            forwarder,
            is_authenticated: true,
        })
    }

    /// Tells the forwarder whether we serve its connection, if it is waiting for that.
    pub(super) async fn answer(
        &self,
        stream: &mut Box<dyn Upstream>,
        accepts: bool,
    ) -> io::Result<()> {
        if self.is_authenticated {
            stream
                .write_u8(if accepts { ACCEPTED } else { DECLINED })
                .await?;
            stream.flush().await?;
        }
        Ok(())
    }
}

async fn read_process(stream: &mut Box<dyn Upstream>) -> io::Result<ReplicaId> {
    let mut process = [0; ReplicaId::LEN];
    stream.read_exact(&mut process).await?;
    Ok(ReplicaId::from_bytes(process))
}

async fn read_text(stream: &mut Box<dyn Upstream>) -> io::Result<String> {
    let mut text = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut text).await?;
    String::from_utf8(text).map_err(io::Error::other)
}

fn with_length(text: &str) -> io::Result<Vec<u8>> {
    let length = u8::try_from(text.len()).map_err(io::Error::other)?;
    Ok([&[length], text.as_bytes()].concat())
}

/// The reason why a connection to the primary was not established. It has carried no client's
/// bytes.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("that node is no longer the primary")]
    Declined,
    #[error(transparent)]
    Failed(#[from] io::Error),
}

impl Primary {
    /// Reads the header of a connection that begins with `first`, if it comes from another node.
    pub(super) async fn read_header(
        &self,
        mut stream: Box<dyn Upstream>,
        first: u8,
    ) -> io::Result<(Box<dyn Upstream>, Option<Header>)> {
        if first != PLAIN && first != SECURE {
            return Ok((stream, None));
        }
        let read = async {
            if stream.read_u8().await? == PLAIN {
                let header = Header::read_plain(&mut stream).await?;
                return Ok((stream, Some(header)));
            }
            let unknown = || io::Error::other("this node has no certificate");
            let authenticator = self.candidate.authenticator.as_ref().ok_or_else(unknown)?;
            let (mut stream, forwarder) = authenticator.accept(stream).await?;
            let header = Header::read_secure(&mut stream, forwarder).await?;
            Ok((stream, Some(header)))
        };
        timeout(DIAL_TIMEOUT, read).await?
    }

    /// Returns our authenticator, unless the process of `remote` is known to lack support for it.
    pub(super) fn authenticator_for(&self, remote: &Remote) -> Option<&dyn Authenticator> {
        (self.candidate.authenticator.as_deref()).filter(|_| !remote.is_plain)
    }

    /// Connects to the primary and sends the header. On a secure connection, also waits until the
    /// primary has accepted it.
    pub(super) async fn connect(
        &self,
        remote: &Remote,
        purpose: Purpose,
    ) -> Result<(Box<dyn Upstream>, Distrust), DialError> {
        let authenticator = self.authenticator_for(remote);
        let dialing = (self.dial)(&remote.address, remote.term.port);
        let mut stream = timeout(DIAL_TIMEOUT, dialing)
            .await
            .map_err(io::Error::from)??;
        let process = remote.term.process.to_bytes();
        let Some(authenticator) = authenticator else {
            let name = with_length(self.candidate.store.node().as_str())?;
            let header = match purpose {
                Purpose::Client(_) => [&[PLAIN][..], &process[..], &name].concat(),
                Purpose::Link => [&[PLAIN][..], &PLAIN_LINK[..], &name, &process[..]].concat(),
            };
            stream.write_all(&header).await?;
            return Ok((stream, Box::pin(pending())));
        };
        let (kind, addresses) = match purpose {
            Purpose::Client(addresses) => (CLIENT, addresses),
            Purpose::Link => (LINK, None),
        };
        let addresses =
            addresses.map_or(String::new(), |it| format!("{} {}", it.client, it.server));
        let header = [&[kind][..], &process[..], &with_length(&addresses)?].concat();
        let handshake = async {
            stream.write_u8(SECURE).await?;
            let (mut stream, distrust) = authenticator.connect(stream, &remote.term.node).await?;
            stream.write_all(&header).await?;
            stream.flush().await?;
            match stream.read_u8().await? {
                ACCEPTED => Ok((stream, distrust)),
                _ => Err(DialError::Declined),
            }
        };
        timeout(DIAL_TIMEOUT, handshake)
            .await
            .map_err(io::Error::from)?
    }
}
