//! Routes a new connection, and copies its bytes to and from a primary on another node.
//!
//! The forwarder does not look at the bytes, so TLS and passwords work end to end. It only puts a
//! header in front of them: [`FORWARDED`], the ID of the process that it takes for the primary, and
//! its own name, preceded by a length byte.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::pin::pin;
use std::time::Duration;

use crdt_core::{ReplicaId, holds};
use dd_store::{NodeId, PrimaryOutage};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::task::unconstrained;
use tokio::time::{sleep, timeout};

use crate::{Closed, Gate, Primary, Remote, Route, Upstream};

/// The first byte of a forwarded connection. It starts neither UTF-8 text nor a TLS record.
const FORWARDED: u8 = 0xff;
/// How long a new connection waits for a primary to be elected. A planned handover takes less.
const ROUTE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for connecting to the primary, which allows for one lost packet, and for receiving the
/// header.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a forwarder still copies replies after it has stopped copying commands.
const LINGER_TIME: Duration = Duration::from_secs(1);
/// Number of bytes that a forwarder reads at a time.
const READ_SIZE: usize = 8 * 1024;
/// How far a forwarder reads ahead to see whether the client has closed its connection.
const MAX_READ_AHEAD: usize = 64 * 1024;
/// Interval at which a node checks that it can connect to the primary.
const LINK_CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Primary {
    /// Routes a new connection. `first` is its first byte, which must still be in `stream`.
    ///
    /// If this node is the primary, returns the gate with which to serve the connection. Otherwise
    /// forwards the connection until it ends, and returns `None`.
    ///
    /// # Errors
    ///
    /// Fails if there is no primary, or forwarding fails. Close the connection without a reply.
    pub async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        first: u8,
    ) -> io::Result<Option<Gate>> {
        let mut forwarder = None;
        if first == FORWARDED {
            let (process, node) = timeout(DIAL_TIMEOUT, read_header(stream)).await??;
            forwarder = Some(node);
            // The sender's term may be outdated, or the address may now be that of another cluster.
            let is_for_us = matches!(
                &*self.candidate.route.borrow(),
                Route::Local(fences) if fences.process == process
            );
            if !is_for_us && holds!("connections-are-forwarded-once") {
                return Err(Closed.into());
            }
        }
        let mut routes = self.candidate.route.subscribe();
        let known = routes.wait_for(|route| !matches!(route, Route::Unknown));
        let route = timeout(ROUTE_TIMEOUT, known).await?;
        let route = route.map_or(Route::Stopped, |route| route.clone());
        match route {
            Route::Local(fences) => Ok(Some(Gate::new(fences, forwarder))),
            Route::Remote(remote) => {
                let _delays_stop = self.candidate.is_stopping.subscribe();
                let upstream = tokio::select! {
                    biased;
                    _ = routes.changed() => return Err(Closed.into()),
                    upstream = self.connect(&remote) => upstream?,
                };
                relay(stream, upstream, routes.changed()).await?;
                Ok(None)
            }
            Route::Unknown | Route::Stopped => Err(Closed.into()),
        }
    }

    /// Connects to the primary, and sends the header.
    async fn connect(&self, remote: &Remote) -> io::Result<Box<dyn Upstream>> {
        let mut upstream = self.dial(remote).await?;
        let (process, name) = (
            remote.term.process.to_bytes(),
            self.candidate.store.node().as_str(),
        );
        let length = u8::try_from(name.len()).map_err(io::Error::other)?;
        let header = [&[FORWARDED], &process[..], &[length], name.as_bytes()].concat();
        upstream.write_all(&header).await?;
        Ok(upstream)
    }

    async fn dial(&self, remote: &Remote) -> io::Result<Box<dyn Upstream>> {
        timeout(DIAL_TIMEOUT, (self.dial)(&remote.address, remote.term.port)).await?
    }

    /// Reports whether this node can connect to the primary, also while it has no clients.
    pub(crate) async fn watch_link(&self) -> Infallible {
        let mut routes = self.candidate.route.subscribe();
        loop {
            let route = routes.borrow_and_update().clone();
            let check = async {
                if let Route::Remote(remote) = route {
                    let (node, port) = (&remote.term.node, remote.term.port);
                    let address = remote.address.rsplit_once(':');
                    let host = address.map_or(&*remote.address, |(host, _)| host);
                    let error = self.dial(&remote).await.err();
                    let error = error.map(|error| format!("{node} at {host}:{port}: {error}"));
                    self.candidate.report(error.map(PrimaryOutage::Unreachable));
                }
                sleep(LINK_CHECK_INTERVAL).await;
            };
            tokio::select! {
                biased;
                _ = routes.changed() => {}
                () = check => {}
            }
        }
    }
}

/// Reads the header of a forwarded connection: the process that it is for, and the forwarder.
async fn read_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(ReplicaId, NodeId)> {
    stream.read_u8().await?;
    let mut process = [0; ReplicaId::LEN];
    stream.read_exact(&mut process).await?;
    let mut name = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut name).await?;
    let node = String::from_utf8_lossy(&name).parse();
    Ok((
        ReplicaId::from_bytes(process),
        node.map_err(io::Error::other)?,
    ))
}

/// Copies bytes in both directions, until one side closes its connection or `end` completes.
///
/// The primary may have popped a job for this client already. So we first tell it that no more
/// commands follow, and pass on its last replies. Dropping `upstream` then resets the connection,
/// so that a command that is stuck in a partition does not arrive long after its client has left.
async fn relay(
    client: impl AsyncRead + AsyncWrite,
    upstream: Box<dyn Upstream>,
    end: impl Future,
) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_primary, mut to_primary) = split(upstream);
    let mut replies = pin!(copy(&mut from_primary, &mut to_client));
    let commands = tokio::select! {
        biased;
        copied = &mut replies => return copied.map(drop),
        _ = end => Ok(()),
        copied = copy_commands(&mut from_client, &mut to_primary) => copied,
    };
    if holds!("forwarder-passes-on-last-replies") {
        let closed = to_primary.shutdown().await;
        timeout(LINGER_TIME, replies).await??;
        closed?;
    }
    commands
}

/// Copies the client's input until it closes its connection. Discards the input that is still
/// waiting by then: if this node was paused, the client may have moved on long ago.
async fn copy_commands(
    client: &mut (impl AsyncRead + Unpin),
    primary: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut input = Vec::with_capacity(READ_SIZE);
    while client.read_buf(&mut input).await? > 0 {
        while input.len() < MAX_READ_AHEAD && holds!("forwarder-discards-abandoned-commands") {
            tokio::select! {
                biased;
                read = unconstrained(client.read_buf(&mut input)) => {
                    if read? == 0 {
                        return Ok(());
                    }
                }
                () = ready(()) => break,
            }
        }
        primary.write_all(&input).await?;
        input.clear();
        input.shrink_to(READ_SIZE);
    }
    Ok(())
}
