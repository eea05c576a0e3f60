//! Measures each hold of the replica lock, in CPU time of the thread that holds it.

use std::cell::{Cell, RefCell};
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::time::{ClockId, clock_gettime};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// Shorter holds are not recorded. There are millions of them.
const MIN_RECORDED: Duration = Duration::from_micros(200);

static HOLDS: Mutex<Vec<Hold>> = Mutex::new(Vec::new());
static HAS_SPANS: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The thread's current hold, whose `time` is still that of its start.
    static CURRENT: RefCell<Hold> = RefCell::default();
    static IS_IGNORED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Debug, Default)]
pub(super) struct Hold {
    pub(super) time: Duration,
    /// Where the lock was taken.
    pub(super) file: String,
    pub(super) line: u64,
}

/// Starts recording the holds of all stores in this process.
pub(super) fn start() -> Result<()> {
    Ok(tracing::subscriber::set_global_default(Recorder)?)
}

/// Fails if the stores that have started report no holds.
pub(super) fn check_spans() -> Result<()> {
    ensure!(
        HAS_SPANS.load(Ordering::Relaxed),
        "this build lacks the feature `dd-store/lock-spans`: run `cargo xtask experiment stalls`, \
         or pass --no-holds"
    );
    Ok(())
}

/// Stops recording the holds of the calling thread.
pub(super) fn ignore_this_thread() {
    IS_IGNORED.set(true);
}

/// Returns the holds since the last call, longest first.
pub(super) fn take() -> Vec<Hold> {
    let mut holds = std::mem::take(&mut *recorded());
    holds.sort_by_key(|hold| std::cmp::Reverse(hold.time));
    holds
}

fn recorded() -> MutexGuard<'static, Vec<Hold>> {
    HOLDS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn thread_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

struct Recorder;

impl Subscriber for Recorder {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_hold = metadata.target() == "dd_extension::lock";
        if is_hold && !HAS_SPANS.load(Ordering::Relaxed) {
            HAS_SPANS.store(true, Ordering::Relaxed);
        }
        is_hold
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        CURRENT.with_borrow_mut(|hold| span.record(hold));
        Id::from_u64(1)
    }

    fn enter(&self, _: &Id) {
        CURRENT.with_borrow_mut(|hold| hold.time = thread_time());
    }

    fn exit(&self, _: &Id) {
        CURRENT.with_borrow_mut(|hold| {
            hold.time = thread_time().saturating_sub(hold.time);
            if hold.time >= MIN_RECORDED && !IS_IGNORED.get() {
                recorded().push(hold.clone());
            }
        });
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, _: &Event<'_>) {}
}

impl Visit for Hold {
    fn record_str(&mut self, _: &Field, file: &str) {
        file.clone_into(&mut self.file);
    }

    fn record_u64(&mut self, _: &Field, line: u64) {
        self.line = line;
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}
