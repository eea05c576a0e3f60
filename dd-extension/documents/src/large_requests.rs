//! Runs the large requests of a process one at a time, on one thread.
//!
//! A decoded request can take over a hundred times its length, because each element gets its whole
//! path. Taking turns would not be enough to bound that. The allocator of glibc keeps freed memory in
//! the arena of each thread, so every caller's thread would add its own peak.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread;

use parking_lot::Mutex;

use crate::LOG_TARGET;

/// Length in bytes up to which a request runs on any thread, and never waits for another
/// document. An ordinary poll has a few hundred.
pub(crate) const MAX_SMALL_REQUEST: usize = 64 * 1024;

type Job = Box<dyn FnOnce() + Send>;

/// The thread, once it runs. All stores and prefixes share it, like the memory of the process.
static WORKER: Mutex<Option<Sender<Job>>> = Mutex::new(None);
/// The queue for that thread. A request that waits here takes no thread, and is not copied yet.
static QUEUE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The right to run a large request.
pub(crate) struct Turn {
    _held: Option<tokio::sync::MutexGuard<'static, ()>>,
}

impl Turn {
    /// Waits until the earlier large requests are done.
    pub(crate) async fn wait() -> Self {
        // A paused clock would run on while we wait for the request of another test.
        let _held = match dd_host::current().is_some() || dd_host::is_paused() {
            true => None,
            false => Some(QUEUE.lock().await),
        };
        Self { _held }
    }

    /// Runs `call` on the thread for large requests, and blocks until it returns.
    pub(crate) fn run<R: Send + 'static>(self, call: impl FnOnce() -> R + Send + 'static) -> R {
        // A simulated host only exists on its own thread.
        if dd_host::current().is_some() {
            return call();
        }
        let Some(jobs) = worker() else {
            return call();
        };
        let (done, result) = channel();
        let job: Job = Box::new(move || {
            // The caller waits for this, so it can't fail.
            let _ = done.send(catch_unwind(AssertUnwindSafe(call)));
        });
        if let Err(SendError(job)) = jobs.send(job) {
            job();
        }
        let outcome = result.recv().expect("a job answers, even after a panic");
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

fn worker() -> Option<Sender<Job>> {
    let mut worker = WORKER.lock();
    if worker.is_none() {
        *worker = start_worker();
    }
    worker.clone()
}

fn start_worker() -> Option<Sender<Job>> {
    let (jobs, queue) = channel::<Job>();
    let thread = thread::Builder::new().name("documents".to_owned());
    match thread.spawn(move || queue.into_iter().for_each(|job| job())) {
        Ok(_) => Some(jobs),
        Err(error) => {
            tracing::warn!(
                target: LOG_TARGET, %error,
                "failed to start the thread for large requests; using the blocking pool"
            );
            None
        }
    }
}
