//! Cancels a subscription or change stream from another task.

use std::sync::Arc;
use std::task::{Context, Waker};

use parking_lot::Mutex;

/// A handle that closes the subscription or change stream it was created from.
///
/// After closing, the stream's `next` returns `None`, even if the call is already waiting.
/// Undelivered changes are dropped. Clones close the same stream. Dropping a `Closer` has no
/// effect.
///
/// ```
/// # use dd_extension::{Key, Store, types::PnCounter};
/// # const HITS: Key<PnCounter> = Key::new("hits");
/// # async fn example(store: Store) -> Result<(), Box<dyn std::error::Error>> {
/// let mut hits = store.subscribe(&HITS)?;
/// let closer = hits.closer();
/// let task = tokio::spawn(async move {
///     while let Some(change) = hits.next().await {
///         println!("{}", change.after().value());
///     }
/// });
/// closer.close(); // the store keeps running
/// task.await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias("cancel handle"))]
pub struct Closer(Arc<Mutex<CloserState>>);

/// The stream's side of a [`Closer`]. Dropping it has no effect.
#[derive(Debug, Default)]
pub(crate) struct CloseSignal(Arc<Mutex<CloserState>>);

#[derive(Debug, Default)]
struct CloserState {
    closed: bool,
    waker: Option<Waker>,
}

impl Closer {
    /// Closes the stream. Does nothing if it has already been closed or dropped.
    pub fn close(&self) {
        let mut state = self.0.lock();
        state.closed = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl CloseSignal {
    pub(crate) fn closer(&self) -> Closer {
        Closer(Arc::clone(&self.0))
    }

    /// Returns true if the stream was closed. Otherwise registers the task to be woken on close.
    pub(crate) fn poll_closed(&self, cx: &Context<'_>) -> bool {
        let mut state = self.0.lock();
        if !state.closed
            && !state
                .waker
                .as_ref()
                .is_some_and(|w| w.will_wake(cx.waker()))
        {
            state.waker = Some(cx.waker().clone());
        }
        state.closed
    }
}
