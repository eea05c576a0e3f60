//! The global allocator, and the calls that make it return freed memory to the operating system.
//!
//! We use mimalloc because the system allocator keeps memory that was freed in the middle of its
//! heap. However, mimalloc only returns memory during later allocations. A node that has just freed
//! a lot would still seem close to its memory ceiling, reject the requests that would allocate, and
//! so never recover.

use std::cell::Cell;
use std::env;
use std::ffi::c_long;
use std::time::{Duration, Instant};

use mimalloc::MiMalloc;
use mimalloc::sys::{mi_option_arena_purge_mult, mi_option_purge_delay};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// How long freed memory is kept for reuse, in milliseconds. Returning it at once triples the cost
/// of a 100 kB write. With mimalloc's default of several seconds, a burst could fill a container.
const PURGE_DELAY_MS: c_long = 10;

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

/// Makes the allocator return freed memory soon, unless the environment sets its own delay. Call
/// this before starting any thread.
pub(crate) fn configure() {
    // The delay is the product of these two options.
    for (variable, option, value) in [
        (
            "MIMALLOC_PURGE_DELAY",
            mi_option_purge_delay,
            PURGE_DELAY_MS,
        ),
        ("MIMALLOC_ARENA_PURGE_MULT", mi_option_arena_purge_mult, 1),
    ] {
        if env::var_os(variable).is_none() {
            mimalloc::option_set(option, value);
        }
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
    mimalloc::collect(true);
    began.elapsed()
}
