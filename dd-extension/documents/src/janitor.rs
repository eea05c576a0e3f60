//! The task that looks after the documents that no call may ever open again.
//!
//! Each node watches the prefix:
//!
//! * A node that has not heard of a delete still writes records. We drop them at once.
//! * Nodes that compact concurrently each leave a whole value. We merge them after a random delay,
//!   because nodes that did so together would again leave several.
//! * A document that has been reported may have recovered. We check that after the same delay.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::Changed;
use dd_store::{Key, StoreError, UpdateError};
use tokio::task::coop::consume_budget;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep_until};

use crate::LOG_TARGET;
use crate::record::Records;
use crate::stored::Upkeep;
use crate::untyped::UntypedDocuments;

/// The longest delay before we open a document. It is well above the usual replication delay.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of documents that wait for that delay. With more, the task pauses until then.
const MAX_PENDING: usize = 4096;

/// Stops the task when it is dropped.
pub(crate) struct Janitor(JoinHandle<()>);

impl Janitor {
    pub(crate) fn start(untyped: Arc<UntypedDocuments>) -> Self {
        Self(untyped.store.by_bytes().spawn(async move {
            match Task::new(untyped).run().await {
                Ok(()) | Err(StoreError::Stopped | StoreError::Update(UpdateError::Stopped)) => {}
                Err(error) => {
                    tracing::error!(target: LOG_TARGET, %error, "stopped looking after documents");
                }
            }
        }))
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Task {
    untyped: Arc<UntypedDocuments>,
    /// The keys to tidy, and when.
    pending: BTreeSet<String>,
    due: Instant,
}

impl Task {
    fn new(untyped: Arc<UntypedDocuments>) -> Self {
        Self {
            untyped,
            pending: BTreeSet::new(),
            due: Instant::now(),
        }
    }

    async fn run(mut self) -> Result<(), StoreError> {
        let store = self.untyped.store.clone();
        let changes = store
            .by_bytes()
            .changes(self.untyped.keys.prefix().as_bytes());
        // Records may have arrived while no such task was running.
        let mut changed = Changed::All;
        loop {
            store.ready().await?;
            match self.visit_changed(changed).await {
                // The node has been reset, and loads its data again.
                Err(StoreError::NotReady) if holds!("document-janitor-survives-a-reset") => {
                    changed = Changed::All;
                    yield_now().await;
                    continue;
                }
                outcome => outcome?,
            }
            tokio::select! {
                biased;
                () = sleep_until(self.due), if !self.pending.is_empty() => self.tidy().await,
                is_running = changes.wait() => if !is_running {
                    return Ok(());
                },
            }
            changed = changes.take();
        }
    }

    async fn visit_changed(&mut self, changed: Changed) -> Result<(), StoreError> {
        let untyped = Arc::clone(&self.untyped);
        match changed {
            Changed::All => {
                for key in untyped.reports.keys() {
                    self.visit(&Key::of(key)).await?;
                }
                for key in untyped.store.all_keys_of(&untyped.keys) {
                    self.visit(&key?).await?;
                }
            }
            Changed::Keys(keys) => {
                for key in keys.keys().filter_map(|key| str::from_utf8(key).ok()) {
                    self.visit(&Key::of(key)).await?;
                }
            }
        }
        Ok(())
    }

    async fn visit(&mut self, key: &Key<Records>) -> Result<(), StoreError> {
        consume_budget().await;
        let upkeep = match self.untyped.finish_delete(key) {
            // A read replica gets the removal from its source. An invalid key holds no document.
            Err(StoreError::Update(
                UpdateError::ReadOnly | UpdateError::Reserved | UpdateError::Key(_),
            )) => return Ok(()),
            upkeep => upkeep?,
        };
        if upkeep != Upkeep::SeveralWholes && !self.untyped.reports.contains(key.as_str()) {
            return Ok(());
        }
        if self.pending.len() >= MAX_PENDING {
            self.tidy().await;
        }
        if self.pending.is_empty() {
            // Without random numbers, no node could have written a record.
            let share = dd_host::random().unwrap_or(0) % 1000;
            self.due = Instant::now() + MAX_DELAY / 1000 * share as u32;
        }
        self.pending.insert(key.as_str().to_owned());
        Ok(())
    }

    /// Tidies the pending documents once they are due. After a failure, a document is left alone
    /// until it changes.
    async fn tidy(&mut self) {
        sleep_until(self.due).await;
        while let Some(key) = self.pending.pop_first() {
            let untyped = Arc::clone(&self.untyped);
            let tidy = move || {
                if let Err(error) = untyped.tidy(&Key::of(&key)) {
                    tracing::debug!(target: LOG_TARGET, key, %error, "failed to tidy a document");
                }
            };
            self.untyped.store.by_bytes().run_blocking(tidy).await;
        }
    }
}
