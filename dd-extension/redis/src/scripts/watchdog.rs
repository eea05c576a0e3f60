//! Script limits, and the watchdog that enforces the time limit and `SCRIPT KILL`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, VmState};

/// Maximum memory that a script may use for its values, in bytes.
pub const MAX_SCRIPT_MEMORY: usize = 256 * 1024 * 1024;
/// Time limit for running the prelude when a VM is created.
const MAKING: Duration = Duration::from_secs(60);
/// Maximum number of Lua instructions between time limit checks.
const STEPS: u32 = 100;
/// Check more often if the time between checks exceeds this. One instruction can copy megabytes.
const SLOW: Duration = Duration::from_millis(1);
/// Check less often again if the time between checks falls below this.
const FAST: Duration = Duration::from_micros(50);

/// The reason why a script was aborted. All of its writes are rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Late,
    Killed,
    Memory,
}

/// The conditions under which a script is aborted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Maximum running time.
    pub(super) time: Duration,
    /// The kill count when the script was submitted. Any increase means that it has been killed.
    pub(super) kills: u64,
}

/// A watchdog that aborts the running script when it times out or is killed.
pub(super) struct Watch {
    until: Cell<Instant>,
    looked: Cell<Instant>,
    steps: Cell<u32>,
    /// The shared kill counter, and its value when this script was submitted.
    kills: RefCell<(Arc<AtomicU64>, u64)>,
    end: Cell<Option<End>>,
    /// Current nesting depth of calls from Rust back into Lua.
    calls: Cell<usize>,
}

/// Maximum nesting depth of calls from Rust into Lua. Each level uses native stack space.
const MAX_CALLS: usize = 20;

impl Watch {
    pub(super) fn new(lua: &Lua) -> mlua::Result<Rc<Self>> {
        let now = Instant::now();
        let watch = Rc::new(Self {
            until: Cell::new(now + MAKING),
            looked: Cell::new(now),
            steps: Cell::new(STEPS),
            kills: RefCell::default(),
            end: Cell::new(None),
            calls: Cell::new(0),
        });
        watch.look_every(lua, STEPS)?;
        Ok(watch)
    }

    /// Resets the watchdog for a new script.
    pub(super) fn begin(&self, limits: Limits, kills: &Arc<AtomicU64>) {
        let now = Instant::now();
        self.looked.set(now);
        self.until.set(now + limits.time);
        self.kills.replace((Arc::clone(kills), limits.kills));
        self.end.set(None);
        self.calls.set(0);
    }

    pub(super) fn end(&self) -> Option<End> {
        self.end.get()
    }

    /// Fails if the script has timed out or been killed. Once it has failed it keeps failing, so
    /// catching the error does not help the script.
    pub(super) fn check(&self) -> mlua::Result<()> {
        if self.end.get().is_none() {
            let kills = self.kills.borrow();
            if kills.0.load(Ordering::Relaxed) != kills.1 {
                self.end.set(Some(End::Killed));
            } else if Instant::now() >= self.until.get() {
                self.end.set(Some(End::Late));
            } else {
                return Ok(());
            }
        }
        Err(mlua::Error::runtime("the script has to end"))
    }

    /// Runs `call`, a callback from Rust into Lua, subject to the nesting limit.
    pub(super) fn call<R>(&self, call: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
        let calls = self.calls.get();
        if calls == MAX_CALLS {
            return Err(mlua::Error::runtime("C stack overflow"));
        }
        self.calls.set(calls + 1);
        let result = call();
        self.calls.set(calls);
        result
    }

    fn look_every(self: &Rc<Self>, lua: &Lua, steps: u32) -> mlua::Result<()> {
        self.steps.set(steps);
        let watch = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(steps);
        lua.set_global_hook(triggers, move |lua, _| {
            watch.check()?;
            let now = Instant::now();
            let passed = now - watch.looked.replace(now);
            let steps = watch.steps.get();
            if passed > SLOW && steps > 1 {
                watch.look_every(lua, steps / 10)?;
            } else if passed < FAST && steps < STEPS {
                watch.look_every(lua, steps * 10)?;
            }
            Ok(VmState::Continue)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(time: Duration, code: &str) -> (Option<End>, mlua::Result<()>) {
        let lua = Lua::new();
        let watch = Watch::new(&lua).unwrap();
        watch.begin(Limits { time, kills: 0 }, &Arc::default());
        let done = lua.load(code).exec();
        (watch.end(), done)
    }

    #[test]
    fn a_loop_ends() {
        for code in [
            "while true do end",
            "coroutine.wrap(function() while true do end end)()",
            "local s = ('x'):rep(1000000) while true do local t = s .. 'y' end",
        ] {
            let (end, done) = run(Duration::from_millis(5), code);
            assert_eq!(end, Some(End::Late), "{code}");
            assert!(done.is_err());
        }
        let (end, done) = run(Duration::from_secs(60), "for n = 1, 10000 do end");
        assert_eq!(end, None);
        assert!(done.is_ok());
    }

    #[test]
    fn a_kill_ends_what_was_there_before() {
        let lua = Lua::new();
        let watch = Watch::new(&lua).unwrap();
        let kills = Arc::default();
        let limits = |kills| Limits {
            time: Duration::from_secs(60),
            kills,
        };
        watch.begin(limits(0), &kills);
        kills.fetch_add(1, Ordering::Relaxed);
        assert!(lua.load("while true do end").exec().is_err());
        assert_eq!(watch.end(), Some(End::Killed));
        // A script that was killed before it started fails its first check.
        watch.begin(limits(0), &kills);
        assert!(watch.check().is_err());
        watch.begin(limits(1), &kills);
        assert!(watch.check().is_ok());
    }
}
