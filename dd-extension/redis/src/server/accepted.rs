//! Takes a new TCP connection through routing and TLS to the connection loop.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dd_primary::{Admitted, Upstream};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;

use crate::config::acceptor::{TlsAcceptor, read_hello};
use crate::server::accept::{ClientCountGuard, set_tcp_options};
use crate::server::client_limit::{REJECT_TIMEOUT, refuse};
use crate::server::connection::serve;
use crate::server::gate::within_term;
use crate::state::clients::Socket;
use crate::state::session::Session;
use crate::state::shared::Shared;

/// Timeout for each of a client's two parts of the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the primary waits for a forwarder to close a connection that has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A connection that has been accepted on one of the ports.
pub(super) struct Accepted {
    pub(super) stream: TcpStream,
    pub(super) address: SocketAddr,
    pub(super) tls: Option<TlsAcceptor>,
    pub(super) is_for_primary: bool,
}

impl Accepted {
    /// Serves the client, or forwards it to the primary, until the connection ends.
    pub(super) async fn serve(self, id: u64, counted: ClientCountGuard) -> io::Result<()> {
        let shared = &Arc::clone(&counted.0);
        let mut counted = Some(counted);
        set_tcp_options(&self.stream);
        let mut socket = Socket::of(&self.stream);
        let Some(primary) = shared.primary.as_ref().filter(|_| self.is_for_primary) else {
            let session =
                Session::new(Arc::clone(shared), shared.clients.connect(id, socket), None);
            return match self.tls {
                None => serve(self.stream, session).await,
                tls => serve_within(&mut { self.stream }, tls, session).await,
            };
        };
        let first = self.peek(shared).await?;
        let on_link = || drop(counted.take());
        let admitted = primary.accept(Box::new(self.stream), first, socket.addresses, on_link);
        let Some(Admitted {
            mut stream,
            gate,
            addresses,
        }) = admitted.await?
        else {
            return Ok(());
        };
        socket.addresses = addresses.or(socket.addresses);
        let client = shared.clients.connect(id, socket);
        let session = Session::new(Arc::clone(shared), Arc::clone(&client), Some(gate.clone()));
        let served = {
            let connection = pin!(serve_within(&mut *stream, self.tls, session));
            within_term(Some(gate), &client, connection).await
        };
        drop(counted);
        if addresses.is_some() {
            // Closing a socket with unread input resets it, which could discard the last replies.
            let close = async {
                stream
                    .shutdown()
                    .await
                    .and(copy(&mut stream, &mut sink()).await)
            };
            // The forwarder normally ends this with a reset of its own.
            let _ = timeout(CLOSE_TIMEOUT, close).await;
        }
        served
    }

    /// Sends the error for the client limit. The link of another node is served instead, because
    /// that node's clients would get no jobs without it.
    pub(super) async fn refuse(
        self,
        shared: &Shared,
        permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let mut permit = Some(permit);
        if let Some(primary) = shared.primary.as_ref().filter(|_| self.is_for_primary)
            && let Ok(first) = timeout(REJECT_TIMEOUT, self.peek(shared)).await
        {
            set_tcp_options(&self.stream);
            let on_link = || drop(permit.take());
            return match primary
                .accept_only_link(Box::new(self.stream), first?, on_link)
                .await?
            {
                Some(client) => refuse(client, self.tls).await,
                None => Ok(()),
            };
        }
        refuse(Box::new(self.stream), self.tls).await
    }

    /// Waits for the client's first byte, for as long as the ordinary port would.
    async fn peek(&self, shared: &Shared) -> io::Result<u8> {
        let limit = match self.tls {
            Some(_) => HANDSHAKE_TIMEOUT,
            None => shared.limits.idle.unwrap_or(Duration::MAX),
        };
        let mut first = [0];
        match timeout(limit, self.stream.peek(&mut first)).await?? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(first[0]),
        }
    }
}

/// Serves `session` on `stream`, inside `tls` if that is set. The connection loop is large, so all
/// kinds of streams but plain TCP share one copy of it.
async fn serve_within(
    stream: &mut dyn Upstream,
    tls: Option<TlsAcceptor>,
    session: Session,
) -> io::Result<()> {
    let mut encrypted;
    let stream: &mut dyn Upstream = match tls {
        None => stream,
        Some(tls) => {
            encrypted = Box::new(Box::pin(handshake(stream, &tls, &session.shared)).await?);
            &mut *encrypted
        }
    };
    serve(stream, session).await
}

/// Runs a client's TLS handshake. Clients take turns for the expensive step, so that a burst does
/// not starve the node's other tasks. A turn waits for no input, so slow clients can't use them up.
async fn handshake<S: Upstream>(
    stream: S,
    tls: &TlsAcceptor,
    shared: &Shared,
) -> io::Result<TlsStream<S>> {
    let hello = timeout(HANDSHAKE_TIMEOUT, read_hello(stream)).await??;
    let turn = shared
        .limits
        .handshakes
        .acquire()
        .await
        .map_err(io::Error::other)?;
    let rest = tls.answer(hello);
    tokio::task::yield_now().await;
    drop(turn);
    timeout(HANDSHAKE_TIMEOUT, rest).await?
}
