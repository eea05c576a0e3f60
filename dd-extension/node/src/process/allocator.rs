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

use mimalloc::{MiMalloc, sys};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// How long freed memory is at least kept for reuse, in milliseconds. Returning it at once would
/// slow down large writes, and mimalloc's default of several seconds would let it pile up.
const PURGE_DELAY_MS: c_long = 10;
/// The size from which a block is returned as soon as it is freed, in KiB.
const IMMEDIATE_PURGE_KIB: c_long = 16 * 1024;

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

/// Makes the allocator return freed memory soon, unless the environment sets these options. Call
/// this before starting any thread.
pub(crate) fn configure() {
    let set = |name, option, value| {
        if env::var_os(format!("MIMALLOC_{name}")).is_none() {
            mimalloc::option_set(option, value);
        }
    };
    set("PURGE_DELAY", sys::mi_option_purge_delay, PURGE_DELAY_MS);
    // The delay is multiplied by this.
    set("ARENA_PURGE_MULT", sys::mi_option_arena_purge_mult, 1);
    let immediate = sys::mi_option_arena_purge_immediate_size;
    set("ARENA_PURGE_IMMEDIATE_SIZE", immediate, IMMEDIATE_PURGE_KIB);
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
/// Each thread keeps the pages that it allocates from, so this must run on the store's thread.
pub(crate) async fn release_periodically() {
    loop {
        let pause = collect() * PERIODIC_PAUSE_FACTOR;
        tokio::time::sleep(pause.clamp(MIN_PERIOD, MAX_PERIOD)).await;
    }
}

/// Releases the free pages of this thread, and those that no thread owns. Returns the time taken.
fn collect() -> Duration {
    let began = Instant::now();
    mimalloc::collect(true);
    began.elapsed()
}
