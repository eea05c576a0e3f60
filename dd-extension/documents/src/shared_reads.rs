//! Lets all subscribers of a document share one read per change.
//!
//! A subscriber takes the result of a read that began after it asked, or that saw the records which
//! the store has now. Any other read could be missing the change that it was notified of.
//!
//! A read runs in a task of its own, so a subscriber that is cancelled or no longer polled delays
//! no other.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use crdt_core::kernel::UntypedValue;
use dd_store::{Key, Snapshot, StoreError};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::DocumentError;
use crate::record::Records;
use crate::untyped::UntypedDocuments;

/// The documents that have subscribers.
pub(crate) struct SharedReads {
    pub(crate) untyped: Arc<UntypedDocuments>,
    by_key: Mutex<HashMap<String, Weak<Shared>>>,
}

/// One subscriber's access to the reads of a document.
pub(crate) struct Reader {
    shared: Arc<Shared>,
    state: watch::Receiver<ReadsState>,
}

struct Shared {
    all: Arc<SharedReads>,
    key: Key<Records>,
    state: watch::Sender<ReadsState>,
}

#[derive(Default)]
struct ReadsState {
    /// The number of reads that have begun, and whether the last one is still running.
    begun: u64,
    is_reading: bool,
    latest: Option<Read>,
}

struct Read {
    number: u64,
    result: ReadResult,
}

/// A value and its records.
type ReadResult = Result<(UntypedValue, Snapshot<Records>), DocumentError>;

impl SharedReads {
    pub(crate) fn new(untyped: Arc<UntypedDocuments>) -> Self {
        Self {
            untyped,
            by_key: Mutex::default(),
        }
    }

    pub(crate) fn reader(self: &Arc<Self>, key: &Key<Records>) -> Reader {
        let mut by_key = self.by_key.lock();
        let entry = by_key.entry(key.as_str().to_owned()).or_default();
        let shared = entry.upgrade().unwrap_or_else(|| {
            Arc::new(Shared {
                all: Arc::clone(self),
                key: key.clone(),
                state: watch::Sender::default(),
            })
        });
        *entry = Arc::downgrade(&shared);
        let state = shared.state.subscribe();
        Reader { shared, state }
    }
}

impl Reader {
    /// Returns a value that includes all records which the store has at this call. Cancel-safe.
    pub(crate) async fn read(&mut self) -> Result<UntypedValue, DocumentError> {
        let Self { shared, state } = self;
        let first = state.borrow_and_update().begun + 1;
        let current = shared.all.untyped.records(&shared.key)?;
        loop {
            let is_alone = shared.state.receiver_count() == 1;
            let (mut result, mut to_begin) = (None, None);
            shared.state.send_if_modified(|state| {
                let latest = state.latest.as_ref();
                let usable = latest.filter(|read| read.number >= first || read.saw(&current));
                result = usable.map(|read| read.result.clone());
                if result.is_none() && !state.is_reading {
                    state.is_reading = true;
                    state.begun += 1;
                    to_begin = Some(state.begun);
                }
                // Keeping the value would only take memory that the cache does not count.
                state.latest.take_if(|_| is_alone);
                false
            });
            if let Some(result) = result {
                return result.map(|(value, _)| value);
            }
            if let Some(number) = to_begin {
                Reading::begin(shared, number);
            }
            state.changed().await.map_err(|_| StoreError::Stopped)?;
        }
    }
}

impl Read {
    fn saw(&self, current: &Snapshot<Records>) -> bool {
        self.result.as_ref().is_ok_and(|(_, records)| {
            let mut differences = records.view().differences(&current.view());
            differences.next().is_none()
        })
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let mut by_key = self.all.by_key.lock();
        // A new subscriber may have replaced the entry since.
        let entry = by_key.get(self.key.as_str());
        if entry.is_some_and(|shared| shared.strong_count() == 0) {
            by_key.remove(self.key.as_str());
        }
    }
}

/// A running read. Dropping it publishes its result, also if the runtime has shut down.
struct Reading {
    shared: Arc<Shared>,
    number: u64,
    result: Option<ReadResult>,
}

impl Reading {
    fn begin(shared: &Arc<Shared>, number: u64) {
        let reading = Self {
            shared: Arc::clone(shared),
            number,
            result: None,
        };
        drop(shared.all.untyped.store.by_bytes().spawn(reading.run()));
    }

    async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let read = move || {
            shared.all.untyped.open(&shared.key, |document| {
                Ok((document.value().clone(), document.records().clone()))
            })
        };
        let store = &self.shared.all.untyped.store;
        self.result = store.by_bytes().run_blocking(read).await;
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        let result = self.result.take();
        let read = Read {
            number: self.number,
            result: result.unwrap_or(Err(StoreError::Stopped.into())),
        };
        self.shared.state.send_modify(|state| {
            state.is_reading = false;
            state.latest = Some(read);
        });
    }
}
