//! Runs slow commands and scripts on a blocking thread.
//!
//! Only while such a thread executes Lua code does it count as a running script, which is what
//! `SCRIPT KILL` and the `BUSY` error refer to.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use dd_redis_lua::Limits;

use super::Scripts;

/// Describes a command that runs on its own thread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LongRun {
    /// Whether the command holds the exclusive permit, so that all other writers wait for it.
    pub(crate) is_exclusive: bool,
    /// Whether the command is a script, or a transaction that contains one.
    pub(crate) has_scripts: bool,
    /// Whether this is the last attempt, so the command must finish instead of asking to be rerun.
    pub(crate) is_last_attempt: bool,
}

thread_local! {
    /// The command that this thread is dedicated to, and the limits of its scripts.
    static CURRENT: Cell<Option<(LongRun, Limits)>> = const { Cell::new(None) };
}

/// Returns `true` if the current thread is dedicated to a slow command or script.
pub(crate) fn is_long_script_thread() -> bool {
    CURRENT.get().is_some()
}

/// Returns `true` if the command on the current thread must finish instead of asking to be rerun.
pub(crate) fn is_last_attempt() -> bool {
    CURRENT.get().is_some_and(|(run, _)| run.is_last_attempt)
}

/// A guard that counts a script on a blocking thread as running, until it is dropped.
pub(super) struct Running<'a> {
    scripts: &'a Scripts,
    is_exclusive: bool,
    pub(super) limits: Limits,
}

impl<'a> Running<'a> {
    /// Registers a script that starts now. Returns `None` if called on a runtime thread instead of
    /// a dedicated blocking thread.
    pub(super) fn begin(scripts: &'a Scripts) -> Option<Self> {
        let (LongRun { is_exclusive, .. }, limits) = CURRENT.get()?;
        scripts.begin_long(is_exclusive);
        Some(Self {
            scripts,
            is_exclusive,
            limits,
        })
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.scripts.end_long(self.is_exclusive);
    }
}

/// A guard that clears the thread's `CURRENT` command when dropped, even after a panic.
struct Dedicated;

impl Drop for Dedicated {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

/// Kills all submitted scripts if the awaiting future is dropped, which means that the server has
/// stopped. A script that has not started yet stops at its first step.
struct KillOnDrop<'a>(Option<&'a Scripts>);

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(scripts) = self.0 {
            scripts.runtime.kill();
        }
    }
}

/// Calls `run` on a blocking thread, where scripts get the full time limit.
pub(crate) async fn run_long<R: Send + 'static>(
    scripts: &Arc<Scripts>,
    long_run: LongRun,
    run: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    // Read the kill count before any script becomes visible to `kill`, so that no kill is missed.
    let limits = scripts.runtime.limits(scripts.time);
    let mut guard = KillOnDrop(long_run.has_scripts.then_some(&**scripts));
    let result = tokio::task::spawn_blocking(move || {
        CURRENT.set(Some((long_run, limits)));
        let _dedicated = Dedicated;
        run()
    });
    let result = result.await;
    guard.0 = None;
    result.map_err(io::Error::other)
}
