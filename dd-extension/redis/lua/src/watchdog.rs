//! Script limits, and the watchdog that enforces the time limit and `SCRIPT KILL`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, VmState};

use crate::allowance;

/// Time limit for running the prelude when a VM is created.
const PRELUDE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of Lua instructions between time limit checks.
const CHECK_INTERVAL: u32 = 100;
/// If more than this time passes between two time limit checks, the watchdog checks more often. A
/// single Lua instruction can be slow, because it may copy megabytes.
const SLOW_THRESHOLD: Duration = Duration::from_millis(1);
/// If less than this time passes between two time limit checks, the watchdog checks less often.
const FAST_THRESHOLD: Duration = Duration::from_micros(50);

/// The reason why a script was aborted. All of its writes are rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbortReason {
    TimedOut,
    Killed,
    /// The script exceeded its fixed memory limit.
    Memory,
    /// The process had no more memory to spare.
    NoRoom,
}

/// The conditions under which a script is aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum running time.
    pub(crate) time: Duration,
    /// The value of the kill counter when the script was submitted. The script is aborted once the
    /// counter increases.
    pub(crate) kills: u64,
}

/// A watchdog that aborts the running script when it times out or is killed.
pub(crate) struct Watchdog {
    until: Cell<Instant>,
    last_check: Cell<Instant>,
    steps: Cell<u32>,
    /// The shared kill counter, and its value when this script was submitted.
    kills: RefCell<(Arc<AtomicU64>, u64)>,
    abort_reason: Cell<Option<AbortReason>>,
    /// Current nesting depth of calls from Rust back into Lua.
    calls: Cell<usize>,
}

/// Maximum nesting depth of calls from Rust into Lua. Each level uses native stack space.
const MAX_CALLS: usize = 20;

impl Watchdog {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Rc<Self>> {
        let now = Instant::now();
        let watchdog = Rc::new(Self {
            until: Cell::new(now + PRELUDE_TIMEOUT),
            last_check: Cell::new(now),
            steps: Cell::new(CHECK_INTERVAL),
            kills: RefCell::default(),
            abort_reason: Cell::new(None),
            calls: Cell::new(0),
        });
        watchdog.check_every(lua, CHECK_INTERVAL)?;
        Ok(watchdog)
    }

    /// Resets the watchdog for a new script.
    pub(crate) fn begin(&self, limits: Limits, kills: &Arc<AtomicU64>) {
        let now = Instant::now();
        self.last_check.set(now);
        self.until.set(now + limits.time);
        self.kills.replace((Arc::clone(kills), limits.kills));
        self.abort_reason.set(None);
        self.calls.set(0);
    }

    pub(crate) fn abort_reason(&self) -> Option<AbortReason> {
        self.abort_reason.get()
    }

    /// Fails if the script has timed out or been killed. Once it has failed it keeps failing, so
    /// catching the error does not help the script.
    pub(crate) fn check(&self) -> mlua::Result<()> {
        if self.abort_reason.get().is_none() {
            let kills = self.kills.borrow();
            if kills.0.load(Ordering::Relaxed) != kills.1 {
                self.abort_reason.set(Some(AbortReason::Killed));
            } else if Instant::now() >= self.until.get() {
                self.abort_reason.set(Some(AbortReason::TimedOut));
            } else {
                return Ok(());
            }
        }
        Err(mlua::Error::runtime("the script was aborted"))
    }

    /// Runs `call`, a callback from Rust into Lua, subject to the nesting limit.
    pub(crate) fn call<R>(&self, call: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
        let calls = self.calls.get();
        if calls == MAX_CALLS {
            return Err(mlua::Error::runtime("C stack overflow"));
        }
        self.calls.set(calls + 1);
        let result = call();
        self.calls.set(calls);
        result
    }

    fn check_every(self: &Rc<Self>, lua: &Lua, steps: u32) -> mlua::Result<()> {
        self.steps.set(steps);
        let watchdog = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(steps);
        lua.set_global_hook(triggers, move |lua, _| {
            if allowance::reserve_growth(lua).is_err() {
                watchdog.abort_reason.set(Some(AbortReason::NoRoom));
            }
            watchdog.check()?;
            let now = Instant::now();
            let elapsed = now - watchdog.last_check.replace(now);
            let steps = watchdog.steps.get();
            if elapsed > SLOW_THRESHOLD && steps > 1 {
                watchdog.check_every(lua, steps / 10)?;
            } else if elapsed < FAST_THRESHOLD && steps < CHECK_INTERVAL {
                watchdog.check_every(lua, steps * 10)?;
            }
            Ok(VmState::Continue)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(time: Duration, code: &str) -> (Option<AbortReason>, mlua::Result<()>) {
        let lua = Lua::new();
        let watchdog = Watchdog::new(&lua).unwrap();
        watchdog.begin(Limits { time, kills: 0 }, &Arc::default());
        let result = lua.load(code).exec();
        (watchdog.abort_reason(), result)
    }

    #[test]
    fn infinite_loop_times_out() {
        for code in [
            "while true do end",
            "coroutine.wrap(function() while true do end end)()",
            "local s = ('x'):rep(1000000) while true do local t = s .. 'y' end",
        ] {
            let (abort_reason, result) = run(Duration::from_millis(5), code);
            assert_eq!(abort_reason, Some(AbortReason::TimedOut), "{code}");
            assert!(result.is_err());
        }
        let (abort_reason, result) = run(Duration::from_secs(60), "for n = 1, 10000 do end");
        assert_eq!(abort_reason, None);
        assert!(result.is_ok());
    }

    #[test]
    fn kill_aborts_only_scripts_submitted_earlier() {
        let lua = Lua::new();
        let watchdog = Watchdog::new(&lua).unwrap();
        let kills = Arc::default();
        let limits = |kills| Limits {
            time: Duration::from_secs(60),
            kills,
        };
        watchdog.begin(limits(0), &kills);
        kills.fetch_add(1, Ordering::Relaxed);
        assert!(lua.load("while true do end").exec().is_err());
        assert_eq!(watchdog.abort_reason(), Some(AbortReason::Killed));
        // A script that was killed before it started fails its first check.
        watchdog.begin(limits(0), &kills);
        assert!(watchdog.check().is_err());
        watchdog.begin(limits(1), &kills);
        assert!(watchdog.check().is_ok());
    }
}
