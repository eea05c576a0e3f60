//! The entry point for compiling, running and killing scripts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dd_redis_protocol::{ErrorReply, Reply, Reserver};

use crate::calls::{Call, Calls};
use crate::error::ScriptError;
use crate::script::Script;
use crate::vm;
use crate::watchdog::Limits;

/// Runs scripts on the calling thread. Each thread creates one Lua VM and reuses it.
#[derive(Debug)]
pub struct Runtime {
    memory: Reserver,
    /// Incremented each time the running scripts are killed.
    kills: Arc<AtomicU64>,
    random_seed: fn() -> u32,
}

impl Runtime {
    /// Creates a runtime that reserves the replies to a script's commands from `memory`. A new VM
    /// calls `random_seed` to seed `math.random`.
    pub fn new(memory: Reserver, random_seed: fn() -> u32) -> Self {
        Self {
            memory,
            kills: Arc::default(),
            random_seed,
        }
    }

    /// Returns the limits for a script that is submitted now and may run for `time`.
    #[inline]
    pub fn limits(&self, time: Duration) -> Limits {
        let kills = self.kills.load(Ordering::Relaxed);
        Limits { time, kills }
    }

    /// Aborts all scripts whose [limits](Self::limits) were created before this call, including
    /// those that have not started yet.
    pub fn kill(&self) {
        self.kills.fetch_add(1, Ordering::Relaxed);
    }

    /// Compiles `script` without running it. Fails if it has a syntax error.
    pub fn compile(&self, script: &Script) -> Result<(), ErrorReply> {
        vm::with(self.random_seed, |vm| vm.compile(script).map(drop))
    }

    /// Runs `script` with `names` as its `KEYS` and `ARGV`, and writes its result to `reply`.
    /// `call` runs the commands that it issues.
    pub fn run(
        &self,
        script: &Script,
        names: (&[&[u8]], &[&[u8]]),
        limits: Limits,
        call: &mut Call<'_>,
        reply: &mut Reply,
    ) -> Result<(), ScriptError> {
        let mut calls = Calls::new(call, &self.memory);
        vm::with(self.random_seed, |vm| {
            vm.run(script, names, (limits, &self.kills), &mut calls, reply)
        })
    }
}
