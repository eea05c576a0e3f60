//! Updates that wait for their own write quorum.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use crdt_core::Crdt;
use dd_gossip::{Consistency, Replica};

use crate::api::Store;
use crate::api::quorum::BarrierError;
use crate::error::StoreError;
use crate::key::Key;

/// A future that waits for a local update to replicate. See [`Store::update_at`].
#[must_use = "the update is already applied locally; await this to learn when other nodes have it"]
pub struct UpdateAt<R> {
    value: Option<R>,
    confirmed: Pin<Box<dyn Future<Output = Result<(), BarrierError>> + Send>>,
}

impl<R> UpdateAt<R> {
    /// Returns the closure's result, or `None` once the future has yielded it.
    pub fn value(&self) -> Option<&R> {
        self.value.as_ref()
    }
}

impl<R: Unpin> Future for UpdateAt<R> {
    type Output = Result<R, BarrierError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.confirmed.as_mut().poll(cx) {
            Poll::Ready(Ok(())) => match self.value.take() {
                Some(value) => Poll::Ready(Ok(value)),
                None => Poll::Pending, // polled after completion
            },
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<R: fmt::Debug> fmt::Debug for UpdateAt<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpdateAt")
            .field("value", &self.value)
            .finish_non_exhaustive()
    }
}

/// # Quorum writes
impl Store {
    /// Applies a local [`update`](Self::update) immediately, and returns a future that completes
    /// when the update is on the number of nodes that `consistency` requires.
    ///
    /// For many updates, it is cheaper to apply them all and then await
    /// [`confirmed`](Self::confirmed) once.
    ///
    /// ```no_run
    /// use dd_extension::{Consistency, Key, Store, types::PnCounter};
    ///
    /// const HITS: Key<PnCounter> = Key::new("hits");
    ///
    /// # async fn example(store: Store) -> Result<(), Box<dyn std::error::Error>> {
    /// store.update_at(Consistency::majority(), &HITS, |hits| hits.add(1))?.await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the update fails, in which case nothing is changed. If the
    /// future fails with a [`BarrierError`], the update is not rolled back. Dropping the future
    /// only stops waiting.
    pub fn update_at<T: Crdt, R>(
        &self,
        consistency: Consistency,
        key: &Key<T>,
        update: impl FnOnce(&mut T::Edit<'_>) -> R,
    ) -> Result<UpdateAt<R>, StoreError> {
        self.check()?;
        let loaded = self.inner.last_load()?;
        let value = Some(self.update(key, update)?);
        let store = self.clone();
        let confirmed = Box::pin(async move {
            store.check()?;
            let begin = Replica::begin_confirm_at;
            store.confirm(loaded, consistency, begin).await
        });
        Ok(UpdateAt { value, confirmed })
    }
}
