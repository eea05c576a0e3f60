//! Runs the large requests of a process one at a time, on one thread.
//!
//! A decoded request can take over a hundred times its length, because each element gets its whole
//! path. Taking turns would not be enough to bound that. The allocator of glibc keeps freed memory in
//! the arena of each thread, so every caller's thread would add its own peak.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread;

use parking_lot::FairMutex;

use crate::LOG_TARGET;

/// Length in bytes up to which a request runs on its caller's thread, and never waits for another
/// document. An ordinary poll has a few hundred.
pub(crate) const MAX_SMALL_REQUEST: usize = 64 * 1024;

type Job = Box<dyn FnOnce() + Send>;

/// The thread, once it runs. A caller holds the lock until its job is done, so only one request is
/// copied at a time. All stores and prefixes share it, like the memory of the process.
static WORKER: FairMutex<Option<Sender<Job>>> = FairMutex::new(None);

/// Runs `call` with a copy of `request`, after the earlier callers. The caller must not hold a
/// document.
pub(crate) fn run<R: Send + 'static>(
    request: &[u8],
    call: impl FnOnce(&[u8]) -> R + Send + 'static,
) -> R {
    // A simulated host only exists on its own thread.
    if dd_host::current().is_some() {
        return call(request);
    }
    let mut worker = WORKER.lock();
    if worker.is_none() {
        *worker = start_worker();
    }
    let Some(jobs) = &*worker else {
        return call(request);
    };
    let (request, span) = (request.to_vec(), tracing::Span::current());
    let (done, result) = channel();
    let job: Job = Box::new(move || {
        let outcome = catch_unwind(AssertUnwindSafe(|| span.in_scope(|| call(&request))));
        // The caller waits for this, so it can't fail.
        let _ = done.send(outcome);
    });
    if let Err(SendError(job)) = jobs.send(job) {
        job();
    }
    let outcome = result.recv().expect("a job answers, even after a panic");
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn start_worker() -> Option<Sender<Job>> {
    let (jobs, queue) = channel::<Job>();
    let thread = thread::Builder::new().name("documents".to_owned());
    match thread.spawn(move || queue.into_iter().for_each(|job| job())) {
        Ok(_) => Some(jobs),
        Err(error) => {
            tracing::warn!(
                target: LOG_TARGET, %error,
                "failed to start the thread for large requests; using the caller's"
            );
            None
        }
    }
}
