//! The simulated operating system of one process: clock, randomness, disk and scheduling.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::Storage;
use dd_store::host::Host;
use dd_testkit::{FaultyDisk, Rng};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// The true time at the start of every run, in seconds since 1970. It is one minute past a full
/// hour, so a run stays within one window of an hourly rate limit.
const START_SECS: u64 = 1_800_000_060;
/// Interval at which a waiting commit notices that the disk has recovered.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct SimHost {
    /// The start of the run.
    epoch: Instant,
    disk: FaultyDisk,
    /// Set for a quarter of the processes, so that clusters have both kinds of push.
    lacks_event_logs: bool,
    state: Mutex<State>,
}

struct State {
    rng: Rng,
    /// Error of the wall clock, in seconds.
    clock_offset: i64,
    resident_memory: u64,
    commit_time: Duration,
    is_frozen: bool,
    /// Tasks to wake when the process resumes.
    waiting: Vec<Waker>,
}

impl SimHost {
    pub(crate) fn new(epoch: Instant, seed: u64, disk: FaultyDisk) -> Arc<Self> {
        let state = State {
            rng: Rng::new(seed),
            clock_offset: 0,
            resident_memory: 0,
            commit_time: Duration::ZERO,
            is_frozen: false,
            waiting: Vec::new(),
        };
        Arc::new(Self {
            epoch,
            disk,
            lacks_event_logs: seed.is_multiple_of(4),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn set_clock_offset(&self, seconds: i64) {
        self.state.lock().clock_offset = seconds;
    }

    pub(crate) fn set_resident_memory(&self, bytes: u64) {
        self.state.lock().resident_memory = bytes;
    }

    /// Sets how long a commit takes. This also applies to a commit that is in progress.
    pub(crate) fn set_commit_time(&self, time: Duration) {
        self.state.lock().commit_time = time;
    }

    /// Stops polling the tasks of this process. A crash is a freeze that never ends.
    pub(crate) fn freeze(&self) {
        self.state.lock().is_frozen = true;
    }

    pub(crate) fn resume(&self) {
        let mut state = self.state.lock();
        state.is_frozen = false;
        state.waiting.drain(..).for_each(Waker::wake);
    }
}

impl Host for SimHost {
    fn now(&self) -> SystemTime {
        let start = START_SECS.saturating_add_signed(self.state.lock().clock_offset);
        UNIX_EPOCH + Duration::from_secs(start) + self.epoch.elapsed()
    }

    fn random(&self) -> u64 {
        self.state.lock().rng.next_u64()
    }

    fn files(&self) -> Box<dyn Storage> {
        Box::new(self.disk.clone())
    }

    fn wait_for_disk(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let start = Instant::now();
        let is_busy = move || start.elapsed() < self.state.lock().commit_time;
        Box::pin(async move {
            while is_busy() {
                sleep(DISK_POLL_INTERVAL).await;
            }
        })
    }

    fn resident_memory(&self) -> u64 {
        self.state.lock().resident_memory
    }

    fn lacks_event_logs(&self) -> bool {
        self.lacks_event_logs
    }

    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.is_frozen {
            return Poll::Ready(());
        }
        state.waiting.push(cx.waker().clone());
        Poll::Pending
    }
}
