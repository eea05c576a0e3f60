//! Sets up the simulated host of a process.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_test_host::{START, SimHost};
use dd_testkit::FaultyDisk;

/// How long after a full hour a run starts, so that it stays within one window of an hourly rate
/// limit.
const START_DELAY: Duration = Duration::from_secs(60);

/// Returns what a correct wall clock shows at the `time` of a run.
pub(crate) fn wall_clock(time: Duration) -> SystemTime {
    UNIX_EPOCH + START + START_DELAY + time
}

/// Creates the host of a process that starts at the time `now` of its run.
pub(crate) fn new_host(now: Duration, seed: u64, disk: FaultyDisk) -> Arc<SimHost> {
    let host = SimHost::new(seed);
    host.set_time(wall_clock(now));
    host.set_disk(disk);
    // Give clusters both kinds of push.
    if seed.is_multiple_of(4) {
        host.disable_event_logs();
    }
    host
}
