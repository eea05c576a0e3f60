//! Routes a new connection, and forwards it if the primary is another node.
//!
//! | module | job |
//! | --- | --- |
//! | `dial_queue` | limits the concurrent handshakes |
//! | `header` | begins a connection between two nodes, and authenticates them |
//! | `relay` | copies a client's bytes |
//! | `link`, `echo` | the forwarder's and the primary's end of the connection that they watch |
//! | `probe` | checks that new connections work |

mod dial_queue;
mod echo;
mod header;
mod link;
mod probe;
mod relay;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use dd_store::{NodeId, PrimaryStatus};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(crate) use self::dial_queue::DialQueue;
use self::dial_queue::WaitingClient;
pub use self::header::{Addresses, Authenticating, Authenticator, Distrust};
use self::header::{DialError, Header, Purpose};
pub(crate) use self::link::Link;
pub(crate) use self::probe::Probes;
use self::relay::relay;
use crate::candidate::TermId;
use crate::fences::Fences;
use crate::{Closed, Gate, Primary, Remote, Route, Upstream};

/// How long a new connection waits for a primary, unless there is a planned handover.
const ROUTE_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before a connection dials the same primary again. It doubles with each attempt.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum time between two warnings about failed dials.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A connection that this node serves as the primary.
pub struct Admitted {
    /// The client's bytes.
    pub stream: Box<dyn Upstream>,
    /// The rules for serving them.
    pub gate: Gate,
    /// The client's own connection, if an authenticated node has forwarded it.
    pub addresses: Option<Addresses>,
}

impl Primary {
    /// Routes a new connection with `addresses`. `first` is its first byte, which must still be in
    /// `stream`.
    ///
    /// If this node is the primary, returns the connection to serve. Otherwise forwards it until it
    /// ends, and returns `None`.
    ///
    /// The connection may also be the link of another node, which must not count as a client. Then
    /// this calls `on_link`, serves the link until it ends, and returns `None`.
    ///
    /// # Errors
    ///
    /// Fails if there is no primary, or forwarding fails. The connection is closed without a reply.
    pub async fn accept(
        &self,
        stream: Box<dyn Upstream>,
        first: u8,
        addresses: Option<Addresses>,
        on_link: impl FnOnce(),
    ) -> io::Result<Option<Admitted>> {
        let (mut stream, header) = self.read_header(stream, first).await?;
        let Some(header) = header else {
            return self.route(stream, addresses).await;
        };
        let Purpose::Client(addresses) = header.purpose else {
            on_link();
            return self.serve_link(&header, stream).await.map(|()| None);
        };
        let fences = self.fences_for(&header);
        if fences.is_none() && !holds!("connections-are-forwarded-once") {
            header.answer(&mut stream, true).await?;
            return self.route(stream, addresses).await;
        }
        header.answer(&mut stream, fences.is_some()).await?;
        Ok(Some(Admitted {
            gate: Gate::new(fences.ok_or(Closed)?, Some(header.forwarder)),
            stream,
            addresses,
        }))
    }

    /// Like [`accept`](Self::accept), for a server that has no room for another client. Serves the
    /// connection if it is a link, and otherwise returns the stream on which to refuse the client.
    ///
    /// # Errors
    ///
    /// Fails if the header is invalid, or the link fails.
    pub async fn accept_only_link(
        &self,
        stream: Box<dyn Upstream>,
        first: u8,
        on_link: impl FnOnce(),
    ) -> io::Result<Option<Box<dyn Upstream>>> {
        match self.read_header(stream, first).await? {
            (stream, Some(header)) if header.purpose == Purpose::Link => {
                on_link();
                self.serve_link(&header, stream).await.map(|()| None)
            }
            (mut stream, Some(header)) => header
                .answer(&mut stream, true)
                .await
                .map(|()| Some(stream)),
            (stream, None) => Ok(Some(stream)),
        }
    }

    /// Admits or forwards the connection of one of this node's own clients. Nothing is sent on until
    /// a primary has accepted it, so it can wait for the next one.
    async fn route(
        &self,
        stream: Box<dyn Upstream>,
        addresses: Option<Addresses>,
    ) -> io::Result<Option<Admitted>> {
        let mut routes = self.candidate.route.subscribe();
        let mut client = WaitingClient::new(stream);
        let mut patience = ROUTE_TIMEOUT;
        let (mut retry_delay, mut failure) = (FIRST_RETRY_DELAY, None);
        loop {
            let route = routes.borrow_and_update().clone();
            let mut retry_at = None;
            match route {
                Route::Stopped => return Err(Closed.into()),
                Route::Unknown => {}
                Route::Handover => patience = PrimaryStatus::HANDOVER_TIME,
                Route::Local(fences) => {
                    let (gate, addresses) = (Gate::new(fences, None), None);
                    return Ok(Some(Admitted {
                        stream: client.into_stream(),
                        gate,
                        addresses,
                    }));
                }
                Route::Remote(remote) => {
                    let _delays_stop = self.candidate.is_stopping.subscribe();
                    let _client = self.link.add_client();
                    let mut end = pin!(self.end_of_route(&remote, routes.clone()));
                    let dialed = tokio::select! {
                        biased;
                        () = &mut end => None,
                        dialed = self.connect_in_turn(&remote, &mut client, addresses) => dialed,
                    };
                    match dialed {
                        Some(Ok((upstream, distrust))) => {
                            let end = async {
                                tokio::select! { biased; () = end => {}, () = distrust => {} }
                            };
                            return relay(client.into_stream(), upstream, end)
                                .await
                                .map(|()| None);
                        }
                        Some(Err(DialError::Declined)) => patience = PrimaryStatus::HANDOVER_TIME,
                        Some(Err(DialError::Failed(error))) => {
                            // A stopping primary closes its port before it resigns.
                            if self.link.has_worked_in(TermId::of(&remote.term)) {
                                patience = PrimaryStatus::HANDOVER_TIME;
                            }
                            failure = Some((remote.term.node.clone(), error));
                        }
                        None if matches!(routes.has_changed(), Ok(true)) => {}
                        None => return Err(Closed.into()),
                    }
                    retry_at = Some(Instant::now() + retry_delay);
                    retry_delay *= 2;
                }
            }
            let deadline = client.since + patience;
            let wake_at = retry_at.map_or(deadline, |at| at.min(deadline));
            if timeout_at(wake_at, routes.changed()).await.is_err() && wake_at == deadline {
                if let Some((primary, error)) = failure {
                    self.log_failed_dial(&primary, &error);
                }
                return Err(Closed.into());
            }
        }
    }

    /// Connects to the primary for `client`. Returns `None` if the client never gets its turn.
    async fn connect_in_turn(
        &self,
        remote: &Remote,
        client: &mut WaitingClient,
        addresses: Option<Addresses>,
    ) -> Option<Result<(Box<dyn Upstream>, Distrust), DialError>> {
        let _turn = self.dial_queue.wait_for_turn(client).await?;
        let dialed = self.connect(remote, Purpose::Client(addresses)).await;
        match dialed {
            Ok(_) => {
                self.dial_queue.record_success();
                // An overloaded primary may time probes out while it still accepts clients.
                *self.probes.failure.lock() = None;
            }
            Err(DialError::Failed(_)) => self.probes.is_wanted.notify_one(),
            Err(DialError::Declined) => {}
        }
        Some(dialed)
    }

    /// Waits until `remote` is no longer the primary, or our link to it is broken.
    async fn end_of_route(&self, remote: &Remote, mut routes: watch::Receiver<Route>) {
        let term = Some(TermId::of(&remote.term));
        let mut broken_link = self.candidate.broken_link.subscribe();
        tokio::select! {
            biased;
            _ = routes.changed() => {}
            _ = broken_link.wait_for(|it| *it == term) => {}
        }
    }

    fn log_failed_dial(&self, primary: &NodeId, error: &io::Error) {
        let mut logged_at = self.dial_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            log!(warn, %primary, %error, "failed to forward a client to the primary");
        }
    }

    /// Echoes the beats of a link until it or the term ends.
    async fn serve_link(&self, header: &Header, mut stream: Box<dyn Upstream>) -> io::Result<()> {
        let candidate = &*self.candidate;
        // Anyone can send a plain header, and false beats would keep jobs from that member's
        // workers.
        if !header.is_authenticated && candidate.authenticator.is_some() {
            let plain = candidate.store.plain_forwarder(&header.forwarder).await;
            plain
                .filter(|(_, is_connected)| *is_connected)
                .ok_or(Closed)?;
        }
        let fences = self.fences_for(header);
        header.answer(&mut stream, fences.is_some()).await?;
        let fences = fences.ok_or(Closed)?;
        tokio::select! {
            biased;
            () = fences.ended() => Ok(()),
            end = echo::echo(&fences.beats, candidate, header, &mut stream) => end,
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
