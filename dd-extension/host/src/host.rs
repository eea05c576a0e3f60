//! Simulated hosts, for tests that run several nodes in one process in virtual time.
//!
//! A store normally takes its wall clock, random numbers and files from the operating system.
//! Code that runs inside [`run_on`] takes them from a [`Host`] instead, and so does every task
//! that it starts through [`inherit`]. The host also decides when those tasks may run, which lets
//! a test pause or kill a whole node.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use dd_gossip::Storage;

/// The environment of one simulated process.
pub trait Host: Send + Sync {
    /// Reads the wall clock.
    fn now(&self) -> SystemTime;

    /// Returns the next random number.
    fn random(&self) -> u64;

    /// Returns the snapshot and log files, or `None` to use those in the data directory. The lock
    /// file and the member list are always there.
    fn files(&self) -> Option<Box<dyn Storage>>;

    /// Waits for as long as a commit takes on this host's disk. The writer holds its snapshot in
    /// the meantime, and then accesses the [files](Self::files), which never block.
    fn wait_for_disk(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {})
    }

    /// Returns the resident memory of the process, in bytes.
    fn resident_memory(&self) -> u64 {
        0
    }

    /// Returns whether the process acts as a version whose pushes have no event logs.
    fn lacks_event_logs(&self) -> bool {
        false
    }

    /// Returns `Pending` while the process is paused or dead.
    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()>;
}

thread_local! {
    /// The host of the task that this thread is polling.
    static CURRENT: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Restores the previous host when dropped.
struct Entered(Option<Arc<dyn Host>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

/// Runs `future` on `host`, or directly on the operating system if `host` is `None`.
pub async fn run_on<F: Future>(host: Option<Arc<dyn Host>>, future: F) -> F::Output {
    let mut future = pin!(future);
    poll_fn(|cx| {
        let Some(host) = &host else {
            return future.as_mut().poll(cx);
        };
        ready!(host.poll_running(cx));
        let _entered = Entered(CURRENT.replace(Some(Arc::clone(host))));
        future.as_mut().poll(cx)
    })
    .await
}

/// Binds `future` to the caller's host. Every background task of a node is spawned through this.
pub fn inherit<F: Future>(future: F) -> impl Future<Output = F::Output> {
    run_on(current(), future)
}

/// Returns a random number from the current host, or else from the operating system.
///
/// # Errors
///
/// Fails if the operating system has no source of randomness.
pub fn random() -> Result<u64, getrandom::Error> {
    current().map_or_else(getrandom::u64, |host| Ok(host.random()))
}

/// Returns the simulated host that the caller runs on, if any.
pub fn current() -> Option<Arc<dyn Host>> {
    // The thread-local is gone if a destructor calls this while the thread exits.
    CURRENT.try_with(|host| host.borrow().clone()).ok()?
}
