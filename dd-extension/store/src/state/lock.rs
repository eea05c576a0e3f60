//! The read-write lock for the replica, and for other state that an application's thread can hold
//! for long and take again at once: a document, a lease, or the refresh of a shared cached value.
//! The mutexes of `std` and `parking_lot` would let such a thread starve all others.
//!
//! It is the lock of `std`, because that of `parking_lot` calls `sched_yield` several times before it
//! sleeps. On a saturated machine, each call gives up a time slice, and the driver has long taken the
//! lock again when the waiter returns. This module adds the two things that `std` lacks:
//!
//! * **No starvation.** A writer normally takes a free lock even if others wait, which keeps short
//!   writes fast. Once no waiter has had its turn for [`MAX_OVERTAKING`], it lets one go first.
//! * **Waits that can be given up,** so that a reader can switch to a snapshot.
//!
//! A panic does not poison the lock. With the feature `lock-spans`, each hold is a `tracing` span
//! with the target `dd_extension::lock`, which `cargo xtask experiment stalls` measures.

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{
    PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError, TryLockResult,
};
use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::state::reentrancy::ThreadMark;

/// How long writers may overtake all waiting threads. Letting one go first leaves the lock idle
/// while that thread wakes up, so this is several times as long as a wakeup.
const MAX_OVERTAKING: Duration = Duration::from_micros(500);
/// How long a writer stays out of the queue for a starving thread that polls. If the lock is still
/// held by then, the queue is not the cause.
const MAX_DRAIN_TIME: Duration = Duration::from_millis(2);
/// Number of attempts before a polling thread sleeps. They outlast a typical update.
const SPINS: u32 = 100;
/// The shortest and the longest sleep between two polls.
const MIN_PAUSE: Duration = Duration::from_micros(10);
const MAX_PAUSE: Duration = Duration::from_millis(1);
/// A polling thread sleeps for the time that it has waited, divided by this.
const PAUSE_DIVISOR: u32 = 16;

/// A read-write lock that lets no thread starve. This has no stable API.
pub struct Lock<T> {
    value: RwLock<T>,
    /// The threads that sleep in `value`.
    blocked: Queue,
    /// The threads whose wait can be given up. They can't compete with those in `blocked`.
    polling: Queue,
    /// Whether a writer's thread must not call a store.
    marks_writers: bool,
}

pub(crate) type ReadGuard<'a, T> = Guard<RwLockReadGuard<'a, T>>;
pub(crate) type WriteGuard<'a, T> = Guard<RwLockWriteGuard<'a, T>>;

/// A hold of a [`Lock`].
pub struct Guard<G> {
    #[cfg(feature = "lock-spans")]
    span: tracing::span::EnteredSpan,
    _mark: Option<ThreadMark>,
    held: G,
}

/// Threads that wait for the lock. This only affects who goes first, so races are harmless.
struct Queue {
    len: AtomicUsize,
    /// When the queue began or a thread last left it, in microseconds since `created`.
    moved_at: AtomicU64,
    created: Instant,
}

impl<T> Lock<T> {
    /// Creates an unlocked lock around `value`.
    pub fn new(value: T) -> Self {
        Self {
            value: RwLock::new(value),
            blocked: Queue::new(),
            polling: Queue::new(),
            marks_writers: false,
        }
    }

    /// Makes store calls [fail](super::reentrancy) on a thread that holds this lock for writing.
    pub(crate) fn marking_writers(mut self) -> Self {
        self.marks_writers = true;
        self
    }

    #[inline]
    #[track_caller]
    fn write_guard<'a>(&self, held: RwLockWriteGuard<'a, T>) -> WriteGuard<'a, T> {
        Guard {
            _mark: self.marks_writers.then(ThreadMark::new),
            ..Guard::new(held)
        }
    }

    #[inline]
    #[track_caller]
    pub(crate) fn read(&self) -> ReadGuard<'_, T> {
        Guard::new(acquired(self.value.try_read()).unwrap_or_else(|| self.wait_to_read()))
    }

    /// Locks for writing.
    #[inline]
    #[track_caller]
    pub fn write(&self) -> WriteGuard<'_, T> {
        self.write_guard(match acquired(self.value.try_write()) {
            Some(held) if self.blocked.is_empty() && self.polling.is_empty() => held,
            attempt => self.wait_to_write(attempt),
        })
    }

    #[inline]
    #[track_caller]
    pub(crate) fn try_read(&self) -> Option<ReadGuard<'_, T>> {
        Some(Guard::new(acquired(self.value.try_read())?))
    }

    /// Locks for writing, unless another thread holds the lock.
    #[track_caller]
    pub fn try_write(&self) -> Option<WriteGuard<'_, T>> {
        Some(self.write_guard(acquired(self.value.try_write())?))
    }

    /// Locks for reading, unless `alternative` returns something first.
    #[track_caller]
    pub(crate) fn read_or<A>(
        &self,
        alternative: impl FnMut() -> Option<A>,
    ) -> Result<ReadGuard<'_, T>, A> {
        let held = self.polling.poll(|| self.value.try_read(), alternative)?;
        Ok(Guard::new(held))
    }

    /// Locks for writing, unless `is_needed` returns `false` first.
    #[track_caller]
    pub(crate) fn write_while(&self, is_needed: impl Fn() -> bool) -> Option<WriteGuard<'_, T>> {
        let gives_up = || (!is_needed()).then_some(());
        let held = self
            .polling
            .poll(|| self.value.try_write(), gives_up)
            .ok()?;
        Some(self.write_guard(held))
    }

    #[cold]
    fn wait_to_read(&self) -> RwLockReadGuard<'_, T> {
        let read = || self.value.read().unwrap_or_else(PoisonError::into_inner);
        self.blocked.wait(read)
    }

    #[cold]
    fn wait_to_write<'a>(
        &'a self,
        mut attempt: Option<RwLockWriteGuard<'a, T>>,
    ) -> RwLockWriteGuard<'a, T> {
        let began = Instant::now();
        loop {
            match attempt {
                Some(held) if !self.blocked.is_starving() && !self.polling.is_starving() => {
                    return held;
                }
                Some(held) => drop(held),
                // Writers that kept queueing would pass the lock on among themselves.
                None if self.polling.is_starving() && began.elapsed() < MAX_DRAIN_TIME => {}
                None => break,
            }
            sleep(MIN_PAUSE);
            attempt = acquired(self.value.try_write());
        }
        let write = || self.value.write().unwrap_or_else(PoisonError::into_inner);
        self.blocked.wait(write)
    }
}

#[inline]
fn acquired<G>(attempt: TryLockResult<G>) -> Option<G> {
    match attempt {
        Ok(held) => Some(held),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

impl Queue {
    fn new() -> Self {
        Self {
            len: AtomicUsize::new(0),
            moved_at: AtomicU64::new(0),
            created: Instant::now(),
        }
    }

    #[inline]
    fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    fn is_starving(&self) -> bool {
        // Read the length first. A thread that joins in between would seem to have waited for long.
        let moved_at = || Duration::from_micros(self.moved_at.load(Ordering::Relaxed));
        self.len.load(Ordering::Acquire) > 0
            && self.created.elapsed() >= moved_at() + MAX_OVERTAKING
    }

    fn record_move(&self) {
        let now = self.created.elapsed().as_micros() as u64;
        self.moved_at.store(now, Ordering::Relaxed);
    }

    /// Counts this thread as waiting while `block` runs, which must not panic.
    fn wait<R>(&self, block: impl FnOnce() -> R) -> R {
        if self.is_empty() {
            self.record_move();
        }
        self.len.fetch_add(1, Ordering::Release);
        let outcome = block();
        if self.len.fetch_sub(1, Ordering::Relaxed) > 1 {
            self.record_move();
        }
        outcome
    }

    /// Repeats `attempt` until it succeeds, or until `alternative` returns something.
    fn poll<G, A>(
        &self,
        attempt: impl Fn() -> TryLockResult<G>,
        mut alternative: impl FnMut() -> Option<A>,
    ) -> Result<G, A> {
        let mut poll = || {
            if let Some(other) = alternative() {
                return Some(Err(other));
            }
            (0..SPINS).find_map(|_| {
                std::hint::spin_loop();
                acquired(attempt()).map(Ok)
            })
        };
        poll().unwrap_or_else(|| {
            let began = Instant::now();
            self.wait(|| {
                loop {
                    sleep((began.elapsed() / PAUSE_DIVISOR).clamp(MIN_PAUSE, MAX_PAUSE));
                    if let Some(outcome) = poll() {
                        return outcome;
                    }
                }
            })
        })
    }
}

impl<G> Guard<G> {
    #[inline]
    #[track_caller]
    fn new(held: G) -> Self {
        Self {
            #[cfg(feature = "lock-spans")]
            span: enter_span(std::panic::Location::caller()),
            _mark: None,
            held,
        }
    }
}

#[cfg(feature = "lock-spans")]
fn enter_span(caller: &std::panic::Location<'_>) -> tracing::span::EnteredSpan {
    let (file, line) = (caller.file(), caller.line());
    tracing::trace_span!(target: "dd_extension::lock", "hold", file, line).entered()
}

impl<'a, T> WriteGuard<'a, T> {
    /// Admits readers, but no writer.
    pub(crate) fn downgrade(self) -> ReadGuard<'a, T> {
        Guard {
            #[cfg(feature = "lock-spans")]
            span: self.span,
            _mark: None,
            held: RwLockWriteGuard::downgrade(self.held),
        }
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    #[inline]
    fn deref(&self) -> &G::Target {
        &self.held
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    #[inline]
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.held
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::thread::{scope, yield_now};

    use super::*;

    fn wait_until_starving<T>(lock: &Lock<T>) {
        while !lock.blocked.is_starving() && !lock.polling.is_starving() {
            yield_now();
        }
    }

    #[test]
    fn a_writer_does_not_overtake_a_starving_thread() {
        let waits: [fn(&Lock<bool>) -> bool; 4] = [
            |lock| *lock.read(),
            |lock| *lock.write(),
            |lock| *lock.read_or(|| None::<()>).unwrap(),
            |lock| *lock.write_while(|| true).unwrap(),
        ];
        for (kind, wait) in waits.into_iter().enumerate().cycle().take(80) {
            let lock = Lock::new(false);
            scope(|threads| {
                let held = lock.write();
                let waiter = threads.spawn(|| wait(&lock));
                wait_until_starving(&lock);
                drop(held);
                *lock.write() = true;
                assert!(!waiter.join().unwrap(), "wait {kind} was overtaken");
            });
            assert!(lock.blocked.is_empty() && lock.polling.is_empty());
        }
    }

    #[test]
    fn a_wait_ends_when_it_has_an_alternative() {
        let (lock, has_alternative) = (Lock::new(()), AtomicBool::new(false));
        let has = || has_alternative.load(Ordering::Relaxed);
        let _held = lock.write();
        scope(|threads| {
            let reader = threads.spawn(|| lock.read_or(|| has().then_some(7)).err());
            let writer = threads.spawn(|| lock.write_while(|| !has()).is_none());
            while lock.polling.len.load(Ordering::Relaxed) < 2 {
                yield_now();
            }
            has_alternative.store(true, Ordering::Relaxed);
            assert_eq!(reader.join().unwrap(), Some(7));
            assert!(writer.join().unwrap());
        });
        assert!(lock.polling.is_empty());
    }

    #[test]
    fn a_panic_does_not_poison_the_lock() {
        let lock = Lock::new(1);
        let panicked = scope(|threads| {
            let holder = threads.spawn(|| {
                let _held = lock.write();
                panic!("in an update closure");
            });
            holder.join().is_err()
        });
        assert!(panicked);
        *lock.write() += 1;
        assert_eq!(*lock.write().downgrade(), 2);
        assert_eq!(lock.try_read().as_deref(), Some(&2));
        assert_eq!(*lock.wait_to_read(), 2);
        assert_eq!(*lock.wait_to_write(None), 2);
    }
}
