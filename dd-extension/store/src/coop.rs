//! A cooperative budget that makes a subscription yield after many consecutive changes.

use std::task::{Context, Poll};

/// Number of keys to deliver or inspect before yielding. This takes a few tenths of a millisecond.
const BUDGET: u32 = 64;

/// Counts the work done since the task last yielded. Unlike tokio's budget, it works on any
/// executor.
#[derive(Debug, Default)]
pub(crate) struct CoopBudget {
    done: u32,
}

impl CoopBudget {
    /// Consumes one unit of budget, or yields to other tasks if the budget is exhausted.
    pub(crate) fn poll_proceed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.done < BUDGET {
            self.done += 1;
            return Poll::Ready(());
        }
        self.done = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Resets the budget if `poll` is pending, because the task is about to yield anyway.
    pub(crate) fn reset_if_pending(&mut self, poll: Poll<()>) -> Poll<()> {
        if poll.is_pending() {
            self.done = 0;
        }
        poll
    }
}
