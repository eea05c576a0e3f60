//! The state that store handles share with the disk writer thread: commit requests and status.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::Replica;
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::data_dir::HistoryBegins;
use crate::error::{PersistError, StoreError};
use crate::state::Inner;

/// Free bytes needed on top of a full copy of the data, for the commits before the next compaction.
const SPARE: u64 = 16 * 1024 * 1024;

/// The status of a node's persistence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskStatus {
    /// Number of events that are not on disk yet.
    pub behind: u64,
    /// Size of the active store file, in bytes.
    pub bytes: u64,
    /// Free bytes on the data directory's file system, if the operating system reports them.
    pub free: Option<u64>,
    /// The last error, unless a write has succeeded since.
    pub error: Option<String>,
    /// When the last successful commit finished.
    pub written: Option<SystemTime>,
    /// When another program last deleted or modified files in the data directory. The files were
    /// rewritten.
    pub deleted: Option<SystemTime>,
    /// Earliest time covered by the [history](crate::StoreConfig::history), or `None` if none is
    /// kept.
    pub history_since: Option<SystemTime>,
    /// Data files that were set aside after a reset or damage, and may hold writes that the store
    /// lacks. See [`Store::merge_aside`](crate::Store::merge_aside).
    pub set_aside: Vec<PathBuf>,
}

impl DiskStatus {
    /// Returns the free space required, in bytes. Compaction periodically rewrites all data while
    /// the previous file still exists.
    pub fn needed(&self) -> u64 {
        self.bytes + SPARE
    }

    /// Returns the current status, or `None` if the store has no data directory.
    pub(crate) fn of(store: &Inner, replica: &Replica) -> Option<Self> {
        store.disk.as_ref().map(|disk| Self {
            behind: replica.events_not_on_disk().unwrap_or_default(),
            history_since: disk.history_since(),
            ..disk.status.lock().clone()
        })
    }
}

/// State shared between store handles and the writer thread.
#[derive(Debug)]
pub(crate) struct Disk {
    /// The data directory.
    pub(crate) folder: PathBuf,
    orders: Mutex<Orders>,
    news: Condvar,
    /// Replaces `news` when the writer runs as a task.
    task_news: Notify,
    outcome: watch::Sender<Outcome>,
    pub(crate) status: Mutex<DiskStatus>,
    history_begins: Arc<HistoryBegins>,
}

#[derive(Debug, Default)]
struct Orders {
    /// A caller is waiting for an immediate commit.
    now: bool,
    stop: bool,
    /// The store stopped after closing its connections.
    is_clean: bool,
    /// Sequence number of the latest commit attempt.
    attempt: u64,
}

impl Orders {
    fn begin_attempt(&mut self) -> Attempt {
        self.now = false;
        self.attempt += 1;
        Attempt {
            number: self.attempt,
            is_last: self.stop,
            is_clean: self.is_clean,
        }
    }
}

/// A commit attempt that is about to start.
pub(crate) struct Attempt {
    pub(crate) number: u64,
    pub(crate) is_last: bool,
    /// The connections are closed, so no further writes will be acknowledged.
    pub(crate) is_clean: bool,
}

/// An interim commit, attempted while a new snapshot file is being written.
pub(crate) struct Between {
    pub(crate) number: u64,
    /// A caller is waiting for this commit.
    is_awaited: bool,
}

/// The outcome of the latest commit attempt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    attempt: u64,
    error: Option<String>,
}

impl Disk {
    pub(crate) fn new(folder: &Path, history_begins: Arc<HistoryBegins>) -> Self {
        Self {
            folder: folder.to_owned(),
            history_begins,
            orders: Mutex::default(),
            news: Condvar::new(),
            task_news: Notify::new(),
            outcome: watch::Sender::default(),
            status: Mutex::default(),
        }
    }

    pub(crate) fn history_since(&self) -> Option<SystemTime> {
        let begins = self.history_begins.load(Ordering::Relaxed);
        (begins > 0).then(|| UNIX_EPOCH + Duration::from_millis(begins))
    }

    /// Blocks until a commit or stop is requested, or `at_most` elapses, then starts an attempt.
    pub(crate) fn wait(&self, at_most: Duration) -> Attempt {
        let mut orders = self.orders.lock();
        if !orders.now && !orders.stop {
            self.news.wait_for(&mut orders, at_most);
        }
        orders.begin_attempt()
    }

    /// Like [`wait`](Self::wait), for a writer that runs as a task.
    pub(crate) async fn wait_async(&self, at_most: Duration) -> Attempt {
        // A timeout means that the periodic commit is due.
        let woken = timeout(at_most, self.task_news.notified());
        woken.await.unwrap_or_default();
        self.orders.lock().begin_attempt()
    }

    fn wake_writer(&self) {
        self.news.notify_one();
        self.task_news.notify_one();
    }

    /// Starts an interim commit if a caller is waiting or `is_due` is set.
    pub(crate) fn poll(&self, is_due: bool) -> Option<Between> {
        let mut orders = self.orders.lock();
        let is_awaited = std::mem::take(&mut orders.now);
        if !is_awaited && !is_due {
            return None;
        }
        orders.attempt += 1;
        let number = orders.attempt;
        Some(Between { number, is_awaited })
    }

    /// Defers an interim commit that wasn't possible. If a caller is waiting for it, the next
    /// attempt starts immediately.
    pub(crate) fn put_off(&self, between: &Between) {
        self.orders.lock().now |= between.is_awaited;
    }

    /// Requests an immediate commit and waits for its outcome.
    pub(crate) async fn commit(&self) -> Result<(), PersistError> {
        let mut outcome = self.outcome.subscribe();
        let attempt = {
            let mut orders = self.orders.lock();
            orders.now = true;
            orders.attempt + 1
        };
        self.wake_writer();
        let done = outcome.wait_for(|outcome| outcome.attempt >= attempt).await;
        match done.map(|outcome| outcome.error.clone()) {
            Ok(None) => Ok(()),
            Ok(Some(reason)) => Err(PersistError::Disk { reason }),
            Err(_) => Err(StoreError::Stopped.into()),
        }
    }

    /// Requests an immediate commit, unless the disk is failing.
    pub(crate) fn hurry(&self) {
        if self.status.lock().error.is_none() {
            self.orders.lock().now = true;
            self.wake_writer();
        }
    }

    pub(crate) fn finish(&self, attempt: u64, error: Option<String>) {
        self.outcome.send_if_modified(|outcome| {
            let is_news = attempt >= outcome.attempt;
            if is_news {
                *outcome = Outcome { attempt, error };
            }
            is_news
        });
    }

    /// Records that the writer has exited. Waiters get an error if it made no final commit.
    pub(crate) fn end(&self) {
        self.outcome.send_if_modified(|outcome| {
            let is_early = outcome.attempt != u64::MAX;
            if is_early {
                let error = Some("writing has ended early: restart the node".to_owned());
                *outcome = Outcome {
                    attempt: u64::MAX,
                    error,
                };
            }
            is_early
        });
    }

    /// Asks the writer to make a final commit and exit. Set `is_clean` if the connections are
    /// closed.
    pub(crate) fn stop(&self, is_clean: bool) {
        let mut orders = self.orders.lock();
        orders.stop = true;
        orders.is_clean |= is_clean;
        drop(orders);
        self.wake_writer();
    }
}

#[cfg(test)]
mod tests {
    use super::{Arc, Disk, Path};

    /// Otherwise a failing disk would be retried in a tight loop.
    #[test]
    fn a_commit_that_was_not_possible_is_tried_again_at_once_only_for_those_who_wait() {
        for is_awaited in [false, true] {
            let disk = Disk::new(Path::new(""), Arc::default());
            disk.orders.lock().now = is_awaited;
            let between = disk.poll(true).unwrap();
            assert!(!disk.orders.lock().now);
            disk.put_off(&between);
            assert_eq!(disk.orders.lock().now, is_awaited);
        }
        assert!(
            Disk::new(Path::new(""), Arc::default())
                .poll(false)
                .is_none()
        );
    }
}
