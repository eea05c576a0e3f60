//! Routes a new connection, and copies its bytes to and from a primary on another node.
//!
//! The forwarder does not look at the bytes, so TLS and passwords work end to end. It only puts a
//! [`Header`] in front of them.

use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, split};
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::candidate::TermId;
use crate::gate::Fences;
use crate::header::{FORWARDED, Header, Purpose};
use crate::{Closed, DIAL_TIMEOUT, Gate, Primary, Route, Upstream};

/// How long a new connection waits for a primary to be elected. A planned handover takes less.
const ROUTE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a forwarder still copies replies after it has stopped copying commands.
const LINGER_TIME: Duration = Duration::from_secs(1);
/// Number of bytes that a forwarder reads at a time.
const READ_SIZE: usize = 8 * 1024;
/// How far a forwarder reads ahead to see whether the client has closed its connection.
const MAX_READ_AHEAD: usize = 64 * 1024;

impl Primary {
    /// Routes a new connection. `first` is its first byte, which must still be in `stream`.
    ///
    /// If this node is the primary, returns the gate with which to serve the connection. Otherwise
    /// forwards the connection until it ends, and returns `None`.
    ///
    /// The connection may also be the link of another node, which must not count as a client. Then
    /// this calls `on_link`, serves the link until it ends, and returns `None`.
    ///
    /// # Errors
    ///
    /// Fails if there is no primary, or forwarding fails. Close the connection without a reply.
    pub async fn accept(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        first: u8,
        on_link: impl FnOnce(),
    ) -> io::Result<Option<Gate>> {
        let mut forwarder = None;
        if first == FORWARDED {
            let header = timeout(DIAL_TIMEOUT, Header::read(stream)).await??;
            if header.purpose == Purpose::Link {
                on_link();
                return self.serve_link(&header, stream).await.map(|()| None);
            }
            if self.fences_for(&header).is_none() && holds!("connections-are-forwarded-once") {
                return Err(Closed.into());
            }
            forwarder = Some(header.forwarder);
        }
        let mut routes = self.candidate.route.subscribe();
        let known = routes.wait_for(|route| !matches!(route, Route::Unknown));
        let route = timeout(ROUTE_TIMEOUT, known).await?;
        let route = route.map_or(Route::Stopped, |route| route.clone());
        match route {
            Route::Local(fences) => Ok(Some(Gate::new(fences, forwarder))),
            Route::Remote(remote) => {
                let _delays_stop = self.candidate.is_stopping.subscribe();
                let _client = self.link.add_client();
                let term = Some(TermId::of(&remote.term));
                let mut broken_link = self.candidate.broken_link.subscribe();
                let mut end = pin!(async {
                    tokio::select! {
                        biased;
                        _ = routes.changed() => {}
                        _ = broken_link.wait_for(|it| *it == term) => {}
                    }
                });
                let upstream = tokio::select! {
                    biased;
                    () = &mut end => return Err(Closed.into()),
                    upstream = self.connect(&remote, Purpose::Client) => upstream?,
                };
                relay(stream, upstream, end).await?;
                Ok(None)
            }
            Route::Unknown | Route::Stopped => Err(Closed.into()),
        }
    }

    /// Like [`accept`](Self::accept), for a server that has no room for another client. Serves the
    /// connection only if it is a link, and returns whether it was.
    ///
    /// # Errors
    ///
    /// Fails if the header is incomplete, or the link fails.
    pub async fn accept_only_link(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        first: u8,
        on_link: impl FnOnce(),
    ) -> io::Result<bool> {
        if first != FORWARDED {
            return Ok(false);
        }
        let header = timeout(DIAL_TIMEOUT, Header::read(stream)).await??;
        if header.purpose != Purpose::Link {
            return Ok(false);
        }
        on_link();
        self.serve_link(&header, stream).await.map(|()| true)
    }

    /// Echoes the beats of a link until it or the term ends.
    async fn serve_link(
        &self,
        header: &Header,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> io::Result<()> {
        let fences = self.fences_for(header).ok_or(Closed)?;
        tokio::select! {
            biased;
            () = fences.ended() => Ok(()),
            end = fences.beats.echo(&self.candidate.store, &header.forwarder, stream) => end,
        }
    }

    /// Returns our fences if we are the primary that `header` names. The sender's term may be
    /// outdated, or the address may now be that of another cluster.
    fn fences_for(&self, header: &Header) -> Option<Arc<Fences>> {
        match &*self.candidate.route.borrow() {
            Route::Local(it) if it.process == header.process => Some(Arc::clone(it)),
            _ => None,
        }
    }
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
