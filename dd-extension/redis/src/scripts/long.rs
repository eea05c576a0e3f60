//! Runs long scripts on a blocking thread. All other writers wait until the script finishes.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use super::Scripts;
use super::watchdog::Limits;

thread_local! {
    /// The limits of the long script on this thread, if there is one.
    static LIMITS: Cell<Option<Limits>> = const { Cell::new(None) };
}

pub(super) fn limits() -> Option<Limits> {
    LIMITS.get()
}

/// Returns `true` if the current thread is dedicated to a long script.
pub(crate) fn may_take_long() -> bool {
    LIMITS.get().is_some()
}

/// Registers a long script from the moment it starts waiting for a thread. A script that is killed
/// while waiting stops at its first step.
struct Running {
    scripts: Arc<Scripts>,
    limits: Limits,
}

impl Drop for Running {
    fn drop(&mut self) {
        LIMITS.set(None);
        self.scripts.end_long();
    }
}

/// Kills running scripts if the awaiting future is dropped, which means that the server has
/// stopped.
struct Awaited(Option<Arc<Scripts>>);

impl Drop for Awaited {
    fn drop(&mut self) {
        if let Some(scripts) = &self.0 {
            scripts.kill();
        }
    }
}

/// Calls `run` on a blocking thread, where scripts get the full time limit.
pub(crate) async fn run_long<R: Send + 'static>(
    scripts: &Arc<Scripts>,
    run: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    let running = Running {
        scripts: Arc::clone(scripts),
        limits: scripts.begin_long(),
    };
    let mut awaited = Awaited(Some(Arc::clone(scripts)));
    let done = tokio::task::spawn_blocking(move || {
        LIMITS.set(Some(running.limits));
        let done = run();
        drop(running);
        done
    });
    let done = done.await;
    awaited.0 = None;
    done.map_err(io::Error::other)
}
