//! `MONITOR`: sends each command that this node runs to the clients that watch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use dd_redis_protocol::Reply;
use parking_lot::Mutex;

use crate::state::clients::Client;
use crate::state::shedding::MAX_STALLED_PERCENT;

/// Maximum size in bytes of the lines that wait for one client, which is disconnected beyond that.
const MAX_QUEUED: u64 = 16 * 1024 * 1024;

/// What monitors are going to see of one command, including its script or transaction.
#[derive(Default)]
pub(crate) struct CommandLines {
    pub(crate) bytes: Vec<u8>,
    /// The number of calls that did not fit.
    pub(crate) omitted: usize,
}

/// The clients that have sent `MONITOR`.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    count: AtomicUsize,
    all: Mutex<Vec<Arc<Feed>>>,
}

#[derive(Debug)]
struct Feed {
    client: Arc<Client>,
    /// Encoded replies.
    queued: Mutex<Vec<u8>>,
    is_dropped: AtomicBool,
}

/// A client's registration, which ends when this is dropped.
pub(crate) struct Monitor(Arc<Monitors>, Arc<Feed>);

impl Monitors {
    #[inline]
    pub(crate) fn are_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn add(self: &Arc<Self>, client: &Arc<Client>) -> Monitor {
        let feed = Arc::new(Feed {
            client: Arc::clone(client),
            queued: Mutex::default(),
            is_dropped: AtomicBool::new(false),
        });
        self.all.lock().push(Arc::clone(&feed));
        self.count.fetch_add(1, Ordering::Relaxed);
        Monitor(Arc::clone(self), feed)
    }

    /// Queues `lines` for all monitors. Their unread lines share a part of the `memory_limit`.
    pub(crate) fn send(&self, lines: &[u8], memory_limit: Option<u64>) {
        let feeds = self.all.lock();
        let allowance = memory_limit.map_or(u64::MAX, |limit| limit / 100 * MAX_STALLED_PERCENT);
        let share = (allowance / feeds.len().max(1) as u64).min(MAX_QUEUED);
        for feed in feeds.iter() {
            let (mut queued, buffers) = (feed.queued.lock(), &feed.client.buffers);
            if buffers.output() as u64 > share {
                if !feed.is_dropped.swap(true, Ordering::Relaxed) {
                    let client = feed.client.address();
                    log!(target: "connection", warn, %client, "disconnected a MONITOR client that did not read fast enough");
                }
                buffers.evict();
                continue;
            }
            queued.extend_from_slice(lines);
            buffers.monitored.store(queued.len(), Ordering::Release);
            buffers.wakeup.wake();
        }
    }
}

impl Monitor {
    /// Appends the queued lines to `reply`.
    pub(crate) fn drain(&self, reply: &mut Reply) {
        let mut queued = self.1.queued.lock();
        self.1.client.buffers.monitored.store(0, Ordering::Release);
        reply.append_raw(&std::mem::take(&mut *queued));
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.0.all.lock().retain(|it| !Arc::ptr_eq(it, &self.1));
        self.0.count.fetch_sub(1, Ordering::Relaxed);
        self.1.client.buffers.monitored.store(0, Ordering::Release);
    }
}
