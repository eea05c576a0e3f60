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
pub(crate) fn is_long_script_thread() -> bool {
    LIMITS.get().is_some()
}

/// A guard that counts a long script as running from the moment it starts waiting for a thread. A
/// script that is killed while waiting stops at its first step.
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
struct KillOnDrop(Option<Arc<Scripts>>);

impl Drop for KillOnDrop {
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
    let mut guard = KillOnDrop(Some(Arc::clone(scripts)));
    let result = tokio::task::spawn_blocking(move || {
        LIMITS.set(Some(running.limits));
        let result = run();
        drop(running);
        result
    });
    let result = result.await;
    guard.0 = None;
    result.map_err(io::Error::other)
}
