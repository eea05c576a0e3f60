//! The read that a protocol server makes before it acts on a deadline that has passed.
//!
//! No application asked for it, so it does not count in the barrier statistics.

use std::time::Duration;

use dd_gossip::{Refresh, Replica, TooManyBarriers};

use crate::state::Inner;

/// Interval at which the read is checked without input, because silence can complete it too.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A refresh that ends when this is dropped.
struct PendingRead<'s>(&'s Inner, Refresh);

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        let read = self.1;
        self.0.write_soon(move |_, it| it.end_refresh(read));
    }
}

/// Implements [`ByteStore::heard_from_majority`](crate::by_bytes::ByteStore::heard_from_majority).
pub(super) async fn heard_from_majority(store: &Inner) -> Result<(), TooManyBarriers> {
    while !read_once(store).await? {}
    Ok(())
}

/// Makes one read. Returns `false` if the replica was reset, which discards its barriers.
async fn read_once(store: &Inner) -> Result<bool, TooManyBarriers> {
    let begin = |replica: &mut Replica| Ok((replica.begin_refresh()?, replica.replica_id()));
    let (read, process) = store.replica.write(begin).await?;
    let read = PendingRead(store, read);
    let check = |replica: &Replica| {
        let has_heard = replica.has_heard_majority(store.now(), read.1);
        (has_heard || replica.replica_id() != process).then_some(has_heard)
    };
    Ok(store.wait_for(Some(CHECK_INTERVAL), check).await)
}
