//! The global allocator, and the calls that make it return freed memory to the operating system.
//!
//! We use mimalloc because the system allocator keeps memory that was freed in the middle of its
//! heap. However, mimalloc only returns memory during later allocations. A node that has just freed
//! a lot would still seem close to its memory ceiling, reject the requests that would allocate, and
//! so never recover.
//!
//! This is the only `unsafe` code in the project: the `mimalloc` crate has no wrappers for the two
//! functions that we need.

use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

// SAFETY: The signatures match `mimalloc.h`, and `MiMalloc` links the library. Neither function
// takes a pointer. `mi_collect` only touches free blocks, and can be called on any thread.
// `mi_option_set_default` is not thread-safe, so it is not declared `safe`.
#[expect(unsafe_code, reason = "mimalloc has no safe API for these calls")]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// The value of `mi_option_arena_purge_mult` in `mimalloc.h`: the factor by which the release of
/// large blocks is delayed.
const ARENA_PURGE_MULT: c_int = 24;

/// Minimum pause after a call to `release`, as a multiple of the time that the call took. Releasing
/// memory visits every page, so a large node that is short of memory would otherwise do little
/// else.
const ON_DEMAND_PAUSE_FACTOR: u32 = 10;
/// Pause between periodic releases of freed memory, as a multiple of the time that the last one
/// took.
const PERIODIC_PAUSE_FACTOR: u32 = 500;
/// Bounds of the pause between two periodic releases.
const MIN_PERIOD: Duration = Duration::from_secs(1);
const MAX_PERIOD: Duration = Duration::from_secs(30);

/// Makes the allocator return large blocks as soon as they are freed, unless the environment sets
/// `MIMALLOC_ARENA_PURGE_MULT`. Call this before starting any thread.
///
/// Small blocks keep their delay, because returning them at once triples the cost of a 100 kB
/// write.
pub(crate) fn configure() {
    // SAFETY: The call stores an integer in mimalloc's option table after checking the index. No
    // other thread reads the table yet.
    #[expect(unsafe_code, reason = "mimalloc has no safe API for this call")]
    unsafe {
        mi_option_set_default(ARENA_PURGE_MULT, 0);
    }
}

/// Returns this thread's freed memory to the operating system, unless that was done very recently.
pub(crate) fn release() {
    thread_local! {
        static PAUSED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    }
    if PAUSED_UNTIL
        .get()
        .is_none_or(|until| Instant::now() >= until)
    {
        let pause = collect() * ON_DEMAND_PAUSE_FACTOR;
        PAUSED_UNTIL.set(Some(Instant::now() + pause.min(MIN_PERIOD)));
    }
}

/// Returns freed memory at intervals, so that an idle node shrinks too. Never completes.
///
/// mimalloc has one heap per thread, so this must run on the thread that runs the store.
pub(crate) async fn release_periodically() {
    loop {
        let pause = collect() * PERIODIC_PAUSE_FACTOR;
        tokio::time::sleep(pause.clamp(MIN_PERIOD, MAX_PERIOD)).await;
    }
}

/// Releases the free pages of this thread and of threads that have exited. Returns the time taken.
fn collect() -> Duration {
    let began = Instant::now();
    mi_collect(true);
    began.elapsed()
}
