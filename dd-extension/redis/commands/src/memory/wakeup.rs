//! Wakes a connection's task when a flag that it waits for has been set.
//!
//! A connection waits for such flags between any two commands, and they are hardly ever set. Unlike
//! tokio's `Notify`, this keeps the task's waker from one wait to the next.

use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// The waker of the one task that may wait.
#[derive(Debug, Default)]
pub struct Wakeup(Mutex<Option<Waker>>);

impl Wakeup {
    /// Makes the task check its condition again. Call this after changing the condition.
    pub fn wake(&self) {
        let waker = self.0.lock().take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until `is_set` returns `true`. One task may wait for several conditions at once.
    pub fn until(&self, is_set: impl Fn() -> bool) -> impl Future<Output = ()> {
        poll_fn(move |cx| {
            // Holding the lock keeps a call of `wake` from falling between the check and the
            // registration.
            let mut waker = self.0.lock();
            if is_set() {
                return Poll::Ready(());
            }
            if !waker.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
                *waker = Some(cx.waker().clone());
            }
            Poll::Pending
        })
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn wakes_the_latest_waker_until_the_condition_holds() {
        let (wakeup, level) = (Wakeup::default(), AtomicUsize::new(0));
        let tasks = [Arc::<Task>::default(), Arc::default()];
        let mut waiting = pin!(wakeup.until(|| level.load(Relaxed) == 2));
        let mut poll = |task: usize| {
            let waker = Waker::from(Arc::clone(&tasks[task]));
            waiting.as_mut().poll(&mut Context::from_waker(&waker))
        };
        assert!(poll(0).is_pending());
        for next in 1..=2 {
            assert!(poll(1).is_pending());
            level.store(next, Relaxed);
            wakeup.wake();
            assert_eq!(tasks.each_ref().map(|it| it.0.load(Relaxed)), [0, next]);
        }
        assert!(poll(1).is_ready());
    }
}
