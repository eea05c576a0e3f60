//! The header with which a node begins each connection to the primary.
//!
//! It consists of [`FORWARDED`], the ID of the process that the node takes for the primary, and the
//! node's own name, preceded by a length byte. A link has [`LINK`] in place of the ID, and the ID
//! after the name. A version without links takes that for a client of another process, and closes
//! the connection.

use std::io;

use crdt_core::ReplicaId;
use dd_store::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::{DIAL_TIMEOUT, Primary, Remote, Upstream};

/// The first byte of a header. It starts neither UTF-8 text nor a TLS record.
pub(crate) const FORWARDED: u8 = 0xff;
/// Marks the header of a link. No process has this ID.
const LINK: [u8; ReplicaId::LEN] = [0xff; ReplicaId::LEN];

/// What follows the header.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The bytes of one client.
    Client,
    /// The forwarder's beats.
    Link,
}

pub(crate) struct Header {
    pub(crate) purpose: Purpose,
    /// The process that the connection is for.
    pub(crate) process: ReplicaId,
    pub(crate) forwarder: NodeId,
}

impl Header {
    pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        stream.read_u8().await?;
        let mut process = [0; ReplicaId::LEN];
        stream.read_exact(&mut process).await?;
        let mut name = vec![0; stream.read_u8().await?.into()];
        stream.read_exact(&mut name).await?;
        let mut purpose = Purpose::Client;
        if process == LINK {
            purpose = Purpose::Link;
            stream.read_exact(&mut process).await?;
        }
        let forwarder = String::from_utf8_lossy(&name).parse();
        Ok(Self {
            purpose,
            process: ReplicaId::from_bytes(process),
            forwarder: forwarder.map_err(io::Error::other)?,
        })
    }
}

impl Primary {
    /// Connects to the primary, and sends the header.
    pub(crate) async fn connect(
        &self,
        remote: &Remote,
        purpose: Purpose,
    ) -> io::Result<Box<dyn Upstream>> {
        let dialing = (self.dial)(&remote.address, remote.term.port);
        let mut upstream = timeout(DIAL_TIMEOUT, dialing).await??;
        let process = remote.term.process.to_bytes();
        let name = self.candidate.store.node().as_str().as_bytes();
        let length = u8::try_from(name.len()).map_err(io::Error::other)?;
        let header = match purpose {
            Purpose::Client => [&[FORWARDED], &process[..], &[length], name].concat(),
            Purpose::Link => [&[FORWARDED], &LINK[..], &[length], name, &process[..]].concat(),
        };
        upstream.write_all(&header).await?;
        Ok(upstream)
    }
}
