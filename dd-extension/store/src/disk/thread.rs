//! Runs the disk writer on its own thread, and ends it even if the disk hangs.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::disk::writer::DiskWriter;
use crate::state::disk::Disk;

/// How often a wait for the writer looks for progress within its timeout.
const CHECKS_PER_TIMEOUT: u32 = 10;
/// The shortest wait for the last commit. A stop timeout of zero only means not to wait for peers.
const MIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Handle to the writer thread.
///
/// A dedicated thread is used because `spawn_blocking` would occupy a slot in the blocking pool for
/// the store's lifetime. A runtime with a single slot could then never read a file or resolve a
/// name.
pub(crate) struct DiskThread {
    disk: Arc<Disk>,
    /// How long the last commit may make no progress.
    stop_timeout: Duration,
    /// `None` once somebody waits for it.
    end: Option<End>,
}

/// Receives a message when the writer has ended, and has released its files.
enum End {
    OfThread(mpsc::Receiver<()>),
    /// A simulated host runs the writer as a task, because a thread would not follow virtual time.
    OfTask(oneshot::Receiver<()>),
}

impl DiskThread {
    pub(crate) fn start(writer: DiskWriter, stop_timeout: Duration) -> io::Result<Self> {
        let disk = Arc::clone(&writer.disk);
        // In both cases, the receiver is gone if we have stopped waiting.
        let end = if dd_host::current().is_some() {
            let (ends, ended) = oneshot::channel();
            tokio::spawn(dd_host::inherit(async move {
                writer.run().await;
                let _ = ends.send(());
            }));
            End::OfTask(ended)
        } else {
            let (ends, ended) = mpsc::channel();
            let run = move || {
                let polled = pin!(writer.run()).poll(&mut Context::from_waker(Waker::noop()));
                debug_assert!(polled.is_ready(), "it only yields on a simulated host");
                let _ = ends.send(());
            };
            thread::Builder::new().name("disk".to_owned()).spawn(run)?;
            End::OfThread(ended)
        };
        Ok(Self {
            disk,
            stop_timeout,
            end: Some(end),
        })
    }

    /// Makes a final commit after the connections have closed. Returns whether everything is on
    /// disk.
    pub(crate) async fn stop(mut self) -> bool {
        self.disk.stop(true);
        let mut watchdog = self.watchdog();
        let has_ended = match self.end.take() {
            Some(End::OfTask(mut ended)) => loop {
                match timeout(watchdog.interval, &mut ended).await {
                    Ok(result) => break result.is_ok(),
                    Err(_) if watchdog.gives_up() => break false,
                    Err(_) => {}
                }
            },
            // The runtime's clock may be paused, and would then skip the timeout.
            Some(End::OfThread(ended)) => {
                let waited = tokio::task::spawn_blocking(move || watchdog.wait_for(&ended));
                waited.await.unwrap_or(false)
            }
            None => false,
        };
        has_ended && self.disk.accepts_commits()
    }

    fn watchdog(&self) -> Watchdog {
        Watchdog {
            steps: self.disk.steps.load(Ordering::Relaxed),
            disk: Arc::clone(&self.disk),
            interval: self.stop_timeout.max(MIN_TIMEOUT) / CHECKS_PER_TIMEOUT,
            idle_checks: 0,
        }
    }
}

impl Drop for DiskThread {
    /// Flushes to disk and releases the data directory, even if the runtime shuts down without a
    /// clean stop.
    fn drop(&mut self) {
        self.disk.stop(false);
        if let Some(End::OfThread(ended)) = self.end.take() {
            self.watchdog().wait_for(&ended);
        }
    }
}

/// Ends the wait for a writer that makes no progress. A limit on the total time would also abandon a
/// slow commit on a healthy disk.
struct Watchdog {
    disk: Arc<Disk>,
    interval: Duration,
    steps: u64,
    idle_checks: u32,
}

impl Watchdog {
    /// Blocks until the writer has `ended`. Returns false if it has panicked or hangs.
    fn wait_for(mut self, ended: &mpsc::Receiver<()>) -> bool {
        loop {
            match ended.recv_timeout(self.interval) {
                Ok(()) => return true,
                Err(RecvTimeoutError::Disconnected) => {
                    log!(error, "the disk writer thread panicked");
                    return false;
                }
                Err(RecvTimeoutError::Timeout) if self.gives_up() => return false,
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Records that another interval has passed. Returns true if the writer has long been stuck.
    fn gives_up(&mut self) -> bool {
        let steps = self.disk.steps.load(Ordering::Relaxed);
        self.idle_checks = match std::mem::replace(&mut self.steps, steps) == steps {
            true => self.idle_checks + 1,
            false => 0,
        };
        let is_stuck = self.idle_checks >= CHECKS_PER_TIMEOUT;
        if is_stuck {
            log!(
                error,
                "the disk does not respond, so the last commit is abandoned"
            );
            self.disk.end();
        }
        is_stuck
    }
}
