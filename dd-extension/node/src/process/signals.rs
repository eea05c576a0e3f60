//! Signal handling for shutdown and reload.

use std::io::{self, IsTerminal, stdin};
use std::sync::Arc;
use std::sync::mpsc::channel;

use tokio::runtime::Builder;
use tokio::sync::{Notify, watch};

use super::output::print_error;
use super::standard_error;

/// A process terminated by a signal exits with this value plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Requests a graceful shutdown on SIGTERM or SIGINT. This also works as PID 1, where these signals
/// have no default action. A second signal exits immediately.
///
/// If standard input is a terminal, SIGHUP means that it was closed, and also stops the node.
/// Otherwise SIGHUP requests a reload of certificates and secrets.
pub(crate) struct Shutdown {
    stopped: watch::Receiver<bool>,
    hangups: Arc<Notify>,
}

/// A received signal.
enum Signal {
    /// A shutdown request, with its signal number.
    Shutdown(i32),
    #[cfg_attr(not(unix), expect(dead_code, reason = "only Unix has this signal"))]
    Hangup,
}

impl Shutdown {
    /// Installs the signal handlers.
    pub(crate) fn listen() -> io::Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let (ready, is_ready) = channel();
        let hangups = Arc::<Notify>::default();
        let (reload, has_terminal) = (Arc::clone(&hangups), stdin().is_terminal());
        // Use a dedicated thread, so that a second signal is handled even while the node is busy.
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(move || {
                let runtime = Builder::new_current_thread().enable_io().build();
                let result = runtime.and_then(|runtime| {
                    runtime.block_on(async {
                        let mut signals = Signals::new()?;
                        let _ = ready.send(Ok(()));
                        let mut is_stopping = false;
                        loop {
                            match signals.next().await {
                                // Ignore SIGHUP during shutdown, because closing a terminal sends
                                // several.
                                Signal::Hangup if is_stopping => continue,
                                Signal::Hangup if !has_terminal => {
                                    reload.notify_one();
                                    continue;
                                }
                                Signal::Shutdown(signal) if is_stopping => return Ok(signal),
                                Signal::Shutdown(_) | Signal::Hangup => {}
                            }
                            is_stopping = true;
                            stop.send_replace(true);
                            print_error("stopping; send a second signal to exit immediately");
                        }
                    })
                });
                match result {
                    Ok(signal) => {
                        standard_error::flush();
                        std::process::exit(SIGNAL_EXIT_BASE + signal)
                    }
                    Err(error) => drop(ready.send(Err(error))),
                }
            })?;
        is_ready.recv().map_err(io::Error::other)??;
        Ok(Self { stopped, hangups })
    }

    /// Waits until a shutdown is requested. Cancel-safe.
    pub(crate) async fn requested(&mut self) {
        if self.stopped.wait_for(|stop| *stop).await.is_err() {
            // This should not happen, because the signal thread runs until the process exits.
            std::future::pending().await
        }
    }

    /// Returns a handle that is notified whenever a SIGHUP requests a reload.
    pub(crate) fn hangups(&self) -> Arc<Notify> {
        Arc::clone(&self.hangups)
    }
}

#[cfg(unix)]
struct Signals {
    hangup: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

#[cfg(unix)]
impl Signals {
    fn new() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            hangup: signal(SignalKind::hangup())?,
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> Signal {
        use tokio::signal::unix::SignalKind;
        let kind = tokio::select! {
            _ = self.hangup.recv() => return Signal::Hangup,
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
        };
        Signal::Shutdown(kind.as_raw_value())
    }
}

#[cfg(not(unix))]
struct Signals;

#[cfg(not(unix))]
impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self)
    }

    async fn next(&mut self) -> Signal {
        const INTERRUPT: i32 = 2;
        if tokio::signal::ctrl_c().await.is_err() {
            std::future::pending().await
        }
        Signal::Shutdown(INTERRUPT)
    }
}
