//! Notices when no member can write to its disk. Commands that add data are refused then, because
//! even a graceful restart of all nodes would lose them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crdt_core::holds;
use tokio::time::sleep;

use crate::state::shared::Shared;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps [`Shared::do_all_disks_fail`] up to date. Returns at once on a node without a disk.
pub(super) async fn watch_disks(shared: Arc<Shared>) {
    if !shared.has_disk || !holds!("failure-of-all-disks-refuses-writes") {
        return;
    }
    let mut did_fail = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let do_fail = shared.raw.do_all_disks_fail().await;
        // One reading is not enough, because a commit looks stalled after a pause of the process.
        (shared.do_all_disks_fail).store(do_fail && did_fail, Ordering::Relaxed);
        did_fail = do_fail;
    }
}
