//! A forwarder's *link*: one lasting connection to the primary, on which it sends *beats*.
//!
//! A beat is one byte, which the primary echoes. The beats tell the primary whether a job that it
//! pops would reach the forwarder's client. The echoes tell the forwarder whether its clients are
//! still being served, and on a secure link whether the primary passes its fences. A primary that
//! has never echoed runs an older version, and is not timed out.

use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crdt_core::holds;
use dd_store::PrimaryOutage;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::header::{DialError, Purpose};
use crate::beats::{BEAT_INTERVAL, EXPIRING, SERVING, STARTING, STOPPING, UNCONFIRMED};
use crate::candidate::TermId;
use crate::{DIAL_TIMEOUT, Primary, QUIET_TIME, Remote, Route};

/// Delay before a forwarder replaces a link that has worked in this term.
const REDIAL_DELAY: Duration = Duration::from_millis(100);

/// The state of a node's link, across terms and connections.
#[derive(Default)]
pub(crate) struct Link {
    /// Each forwarded connection holds a receiver.
    clients: watch::Sender<()>,
    is_stopping: AtomicBool,
    /// Ends the wait for the next beat.
    pub(super) beat_now: Notify,
    latest_echo: watch::Sender<Option<Echo>>,
}

#[derive(Clone, Copy)]
struct Echo {
    term: TermId,
    at: Instant,
    beat: u8,
}

impl Link {
    /// Makes the link beat at its full rate, until the returned value is dropped.
    pub(crate) fn add_client(&self) -> watch::Receiver<()> {
        let was_idle = self.clients.is_closed();
        let client = self.clients.subscribe();
        if was_idle {
            self.beat_now.notify_one();
        }
        client
    }

    /// Tells the primary of `term` to pop no more jobs for our clients, and gives them up to
    /// [`QUIET_TIME`] to record those that they have.
    pub(crate) async fn wind_down(&self, term: TermId) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.beat_now.notify_one();
        if self.echo_in(term).is_none() {
            return;
        }
        let mut echoes = self.latest_echo.subscribe();
        let is_told = |echo: &Option<Echo>| echo.is_some_and(|it| it.beat == STOPPING);
        // We keep the sender alive, so waiting can't fail. A timeout is the usual outcome.
        let _ = timeout(QUIET_TIME, async {
            let _ = echoes.wait_for(is_told).await;
            self.clients.closed().await;
        })
        .await;
    }

    pub(super) fn has_worked_in(&self, term: TermId) -> bool {
        self.echo_in(term).is_some()
    }

    fn echo_in(&self, term: TermId) -> Option<Echo> {
        self.latest_echo.borrow().filter(|echo| echo.term == term)
    }
}

impl Primary {
    /// Keeps a link to the primary while that is another node, and reports its outages.
    pub(crate) async fn run_link(&self) -> ! {
        let mut routes = self.candidate.route.subscribe();
        loop {
            let route = routes.borrow_and_update().clone();
            *self.probes.failure.lock() = None;
            let link = async {
                let Route::Remote(remote) = route else {
                    return pending().await;
                };
                tokio::select! {
                    biased;
                    never = self.keep_dialing(&remote) => never,
                    never = self.watch_echoes(&remote) => never,
                    never = self.keep_probing(&remote) => never,
                }
            };
            tokio::select! {
                biased;
                _ = routes.changed() => {}
                never = link => never,
            }
        }
    }

    async fn keep_dialing(&self, remote: &Remote) -> ! {
        let term = TermId::of(&remote.term);
        loop {
            match self.connect(remote, Purpose::Link).await {
                Ok((link, distrust)) => {
                    let is_plain = self.authenticator_for(remote).is_none();
                    if is_plain && *self.candidate.broken_link.borrow() != Some(term) {
                        self.candidate.report(None);
                    }
                    let (from_primary, to_primary) = split(link);
                    let Err(error) = tokio::select! {
                        biased;
                        failed = self.receive_echoes(from_primary, term) => failed,
                        failed = self.send_beats(to_primary) => failed,
                        () = distrust => Err(io::Error::other("its certificate is no longer trusted")),
                    };
                    log!(debug, %error, "the link to the primary has closed");
                }
                Err(DialError::Declined) => {}
                Err(DialError::Failed(error)) => {
                    self.candidate.report(Some(remote.unreachable(&error)))
                }
            }
            sleep(match self.link.echo_in(term) {
                Some(_) => REDIAL_DELAY,
                None => self.candidate.config.probe,
            })
            .await;
        }
    }

    /// Beats without waiting for the echoes, so that a long round trip does not age the beats.
    async fn send_beats(&self, mut primary: impl AsyncWrite + Unpin) -> io::Result<!> {
        loop {
            let beat = if self.link.is_stopping.load(Ordering::SeqCst) {
                STOPPING
            } else if self.candidate.has_expiring_certificate() {
                EXPIRING
            } else {
                SERVING
            };
            primary.write_u8(beat).await?;
            primary.flush().await?;
            let has_outage = self.candidate.status.lock().outage.is_some();
            let interval = match self.link.clients.is_closed() && !has_outage {
                true => self.candidate.config.probe,
                false => BEAT_INTERVAL,
            };
            // A timeout also leads to a beat.
            let _ = timeout(interval, self.link.beat_now.notified()).await;
        }
    }

    async fn receive_echoes(
        &self,
        mut primary: impl AsyncRead + Unpin,
        term: TermId,
    ) -> io::Result<!> {
        // After an outage, a new connection works sooner than TCP retransmits on the old one.
        let patience = DIAL_TIMEOUT.max(2 * self.candidate.config.probe);
        loop {
            let echo = timeout(patience, primary.read_u8()).await??;
            let beat = echo & !(STARTING | UNCONFIRMED);
            if !matches!(beat, SERVING | STOPPING | EXPIRING) {
                // An older primary at its client limit sends an error reply.
                return Err(io::Error::other("the primary has refused the link"));
            }
            let at = Instant::now();
            self.link
                .latest_echo
                .send_replace(Some(Echo { term, at, beat }));
            self.candidate
                .broken_link
                .send_if_modified(|it| it.take().is_some());
            self.candidate.report(match echo - beat {
                0 => self.probes.failure.lock().clone(),
                STARTING => Some(PrimaryOutage::Electing),
                _ => Some(PrimaryOutage::Unconfirmed),
            });
        }
    }

    /// Declares the link broken whenever the echoes stop, which closes the forwarded connections.
    async fn watch_echoes(&self, remote: &Remote) -> ! {
        let (term, limit) = (
            TermId::of(&remote.term),
            self.candidate.config.detection_time(),
        );
        let mut echoes = self.link.latest_echo.subscribe();
        loop {
            let time_out = async {
                if let Some(echo) = self.link.echo_in(term)
                    && holds!("forwarder-times-out-its-link")
                {
                    sleep_until(echo.at + limit).await;
                    self.candidate.broken_link.send_replace(Some(term));
                    let error = io::Error::other(format!("no answer for {limit:?}"));
                    self.candidate.report(Some(remote.unreachable(&error)));
                }
                pending::<!>().await
            };
            tokio::select! {
                biased;
                _ = echoes.changed() => {}
                never = time_out => never,
            }
        }
    }
}
