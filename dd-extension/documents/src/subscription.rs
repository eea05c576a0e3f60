//! Notifies a service of the changes to one document.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use crdt_core::{CausalSnapshot, Crdt};
use dd_store::{Closer, Key, Store, StoreError, Subscription};

use crate::error::DocumentError;
use crate::record::Records;
use crate::shared_reads::{Reader, SharedReads};

/// The values of one document. See [`Documents::subscribe`](crate::Documents::subscribe). Drop it to
/// unsubscribe.
#[must_use = "dropping this ends the subscription"]
pub struct DocumentSubscription<T> {
    store: Store,
    reader: Reader,
    records: Subscription<Records>,
    /// The digest of the last delivered value.
    delivered: Option<u64>,
    /// Whether the records have changed since we last read the document.
    is_outdated: bool,
    value: PhantomData<fn() -> T>,
}

impl<T: Crdt> DocumentSubscription<T> {
    pub(crate) fn new(reads: &Arc<SharedReads>, key: &Key<Records>) -> Result<Self, StoreError> {
        let store = reads.untyped.store.clone();
        Ok(Self {
            records: store.subscribe(key)?,
            reader: reads.reader(key),
            store,
            delivered: None,
            is_outdated: false,
            value: PhantomData,
        })
    }

    /// Waits for the next value. The first call returns the current one, once the store is ready.
    ///
    /// Changes between two calls are coalesced. To see them, compare two values with `differences`.
    /// One read on the runtime's blocking pool serves all subscribers of the document. This yields
    /// the errors of [`get`](crate::Documents::get), of which [`DocumentError::Deleted`] is the last
    /// item.
    ///
    /// Also returns `None` once the store has stopped or the subscription is
    /// [closed](Self::closer). Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<CausalSnapshot<T>, DocumentError>> {
        loop {
            if !self.is_outdated {
                self.records.next().await?;
                self.is_outdated = true;
            }
            self.store.ready().await.ok()?;
            let read = self.reader.read().await;
            self.is_outdated = matches!(read, Err(DocumentError::NotReady));
            match read {
                Ok(mut value) => {
                    // A compaction changes the records, but not the value.
                    let digest = value.digest();
                    if self.delivered.replace(digest) != Some(digest) {
                        return Some(Ok(value.snapshot()));
                    }
                }
                Err(DocumentError::NotReady) => {}
                Err(DocumentError::Store(StoreError::Stopped)) => return None,
                Err(error) => {
                    if error == DocumentError::Deleted {
                        self.closer().close();
                    }
                    self.delivered = None;
                    return Some(Err(error));
                }
            }
        }
    }

    /// Returns a handle that closes the subscription from another task, for example at shutdown.
    pub fn closer(&self) -> Closer {
        self.records.closer()
    }
}

impl<T> fmt::Debug for DocumentSubscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DocumentSubscription({})", self.records.key())
    }
}
