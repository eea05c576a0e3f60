//! Sets up the simulated host of a process.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use dd_test_host::{START, SimHost};
use dd_testkit::FaultyDisk;

/// How long after a full hour a run starts, so that it stays within one window of an hourly rate
/// limit.
const START_DELAY: Duration = Duration::from_secs(60);

/// Creates the host of a process that starts at the time `now` of its run.
pub(crate) fn new_host(now: Duration, seed: u64, disk: FaultyDisk) -> Arc<SimHost> {
    let host = SimHost::new(seed);
    host.set_time(UNIX_EPOCH + START + START_DELAY + now);
    host.set_disk(disk);
    // Give clusters both kinds of push.
    if seed.is_multiple_of(4) {
        host.disable_event_logs();
    }
    host
}
