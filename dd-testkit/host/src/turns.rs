//! Runs the tasks of simulated processes in a repeatable order.
//!
//! Tokio's `watch` channel wakes its receivers in a random order, which only an unstable API can
//! seed. A task that is woken therefore first asks for a turn, and a dispatcher lets those that
//! have asked run in the order in which they were spawned.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tokio::task::{Id, try_id};

#[derive(Default)]
struct Turns {
    /// `None` outside of [`with_ordered_tasks`], and while its own future is polled.
    dispatcher: Option<Waker>,
    waiting: BTreeMap<Id, Waker>,
    running: BTreeMap<Id, Waker>,
}

thread_local! {
    static TURNS: RefCell<Turns> = RefCell::default();
}

/// Runs `future`, and meanwhile orders the spawned tasks of all hosts. Pass the result to
/// `block_on` of a single-threaded runtime.
pub async fn with_ordered_tasks<F: Future>(future: F) -> F::Output {
    TURNS.take();
    let dispatcher = tokio::spawn(poll_fn(dispatch));
    let mut future = pin!(future);
    let output = poll_fn(|cx| {
        // The tasks of a `LocalSet` have their own queue, so they could miss their turn.
        let waker = TURNS.with_borrow_mut(|turns| turns.dispatcher.take());
        let poll = future.as_mut().poll(cx);
        TURNS.with_borrow_mut(|turns| turns.dispatcher = waker);
        poll
    })
    .await;
    dispatcher.abort();
    TURNS.take();
    output
}

/// Begins or ends a round of turns. In between, we go to the back of the runtime's queue, so that
/// all tasks which are awake can take their turn, or ask for the next.
fn dispatch(cx: &mut Context<'_>) -> Poll<()> {
    TURNS.with_borrow_mut(|turns| {
        turns.dispatcher.get_or_insert_with(|| cx.waker().clone());
        if !turns.running.is_empty() {
            turns.running.clear();
            cx.waker().wake_by_ref();
        } else if !turns.waiting.is_empty() {
            std::mem::swap(&mut turns.running, &mut turns.waiting);
            turns.running.values().for_each(Waker::wake_by_ref);
            cx.waker().wake_by_ref();
        }
    });
    Poll::Pending
}

/// Returns `Ready` if the current task may run, and otherwise asks for a turn.
pub(crate) fn poll_turn(cx: &mut Context<'_>) -> Poll<()> {
    TURNS.with_borrow_mut(|turns| match (&turns.dispatcher, try_id()) {
        (Some(dispatcher), Some(task)) if !turns.running.contains_key(&task) => {
            turns.waiting.insert(task, cx.waker().clone());
            dispatcher.wake_by_ref();
            Poll::Pending
        }
        _ => Poll::Ready(()),
    })
}
