//! The read that a protocol server makes before it acts on a deadline that has passed.
//!
//! No application asked for it, so it does not count in the barrier statistics.

use std::pin::pin;
use std::time::Duration;

use dd_gossip::{Refresh, TooManyBarriers};

use crate::state::Inner;
use crate::state::barriers::Barrier;

/// Interval at which the read is checked without input, because silence can complete it too.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A refresh that the driver ends once this is dropped.
struct PendingRead<'s>(&'s Inner, Refresh);

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        let barrier = Barrier::Refresh(self.1);
        self.0.barriers.cancelled.lock().push(barrier);
        self.0.driver.wake();
    }
}

/// Implements [`ByteStore::heard_from_majority`](crate::by_bytes::ByteStore::heard_from_majority).
pub(super) async fn heard_from_majority(store: &Inner) -> Result<(), TooManyBarriers> {
    while !read_once(store).await? {}
    Ok(())
}

/// Makes one read. Returns `false` if the replica was reset, which discards its barriers.
async fn read_once(store: &Inner) -> Result<bool, TooManyBarriers> {
    let permit = store.write_permits.read().await;
    let replica = store.replica_id();
    let read = PendingRead(store, store.replica.write().begin_refresh()?);
    drop(permit);
    loop {
        let next_check = store.now() + CHECK_INTERVAL;
        let _timer = store.notify_at(next_check);
        loop {
            let mut progress = pin!(store.progress.notified());
            progress.as_mut().enable();
            let permit = store.write_permits.read().await;
            if store.replica.read().has_heard_majority(store.now(), read.1) {
                return Ok(true);
            }
            if store.replica_id() != replica {
                return Ok(false);
            }
            drop(permit);
            if store.now() >= next_check {
                break;
            }
            progress.await;
        }
    }
}
