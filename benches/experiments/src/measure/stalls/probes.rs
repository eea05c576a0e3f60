//! Threads that stand for request handlers, and measure how long their calls take.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use dd_extension::types::PnCounter;
use dd_extension::{Keys, Store};

use crate::measure::times::Times;

const USAGE: Keys<PnCounter> = Keys::with_prefix("usage/");
const USAGE_KEYS: u64 = 50;
/// Time between two calls of one thread.
const PAUSE: Duration = Duration::from_millis(2);
/// The call of the baseline thread, which shows how long the machine takes to wake any thread.
const NAP: Duration = Duration::from_micros(50);

/// The latencies of the calls during an event.
pub(super) struct Latencies {
    pub(super) read: Times,
    pub(super) update: Times,
    pub(super) baseline: Times,
}

/// Runs `event` while threads call `store`, beside `busy` threads that only compute.
pub(super) fn beside(
    store: &Store,
    busy: usize,
    event: impl FnOnce() -> Result<()>,
) -> Result<Latencies> {
    let is_done = AtomicBool::new(false);
    let probe = |call: &dyn Fn(u64) -> Result<()>| -> Result<Times> {
        let (began, mut times) = (Instant::now(), Vec::new());
        while !is_done.load(Ordering::Relaxed) {
            sleep(PAUSE);
            let called = Instant::now();
            call(times.len() as u64 % USAGE_KEYS)?;
            times.push(called.elapsed());
        }
        Ok(Times::of(times, began.elapsed()))
    };
    scope(|threads| {
        for _ in 0..busy {
            threads.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let read = |at| Ok(store.read(&USAGE.key(at), |usage| _ = usage.value())?);
        let update = |at| Ok(store.update(&USAGE.key(at), |usage| usage.add(1))?);
        let nap = |_| {
            sleep(NAP);
            Ok(())
        };
        let probes = [
            threads.spawn(move || probe(&read)),
            threads.spawn(move || probe(&update)),
            threads.spawn(move || probe(&nap)),
        ];
        let outcome = event();
        is_done.store(true, Ordering::Relaxed);
        let [read, update, baseline] =
            probes.map(|thread| thread.join().map_err(|_| anyhow!("a probe panicked"))?);
        outcome?;
        Ok(Latencies {
            read: read?,
            update: update?,
            baseline: baseline?,
        })
    })
}
