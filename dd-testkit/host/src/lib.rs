//! The simulated operating system of one process: clock, randomness, disk and scheduling.
//!
//! This crate is internal and has no stable API. It is separate from `dd-testkit`, which does not
//! depend on the store.

mod turns;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dd_gossip::Storage;
use dd_host::{Host, run_on};
use dd_testkit::{FaultyDisk, Rng};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

pub use crate::turns::with_ordered_tasks;

/// The wall clock of a new host, since 1970. It is a full hour.
pub const START: Duration = Duration::from_secs(1_800_000_000);
/// Interval at which a waiting commit notices that the disk has recovered.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A [`Host`] that a test controls. Its wall clock advances with tokio's, so it can be paused.
pub struct SimHost {
    state: Mutex<HostState>,
}

struct HostState {
    rng: Rng,
    /// An instant, and the true time at it.
    epoch: (Instant, SystemTime),
    /// Error of the wall clock, in seconds.
    clock_offset: i64,
    disk: FaultyDisk,
    lacks_event_logs: bool,
    resident_memory: u64,
    commit_time: Duration,
    is_frozen: bool,
    /// Tasks to wake when the process resumes.
    waiting: Vec<Waker>,
}

impl SimHost {
    /// Creates a running host with an empty disk. `seed` determines its random numbers.
    pub fn new(seed: u64) -> Arc<Self> {
        let state = HostState {
            rng: Rng::new(seed),
            epoch: (Instant::now(), UNIX_EPOCH + START),
            clock_offset: 0,
            disk: FaultyDisk::new(),
            lacks_event_logs: false,
            resident_memory: 0,
            commit_time: Duration::ZERO,
            is_frozen: false,
            waiting: Vec::new(),
        };
        Arc::new(Self {
            state: Mutex::new(state),
        })
    }

    /// Runs `future`, and the tasks of the stores that it starts, on this host.
    pub async fn run<F: Future>(self: &Arc<Self>, future: F) -> F::Output {
        run_on(Some(self.clone()), future).await
    }

    /// Sets the true time, from which the wall clock differs by its offset.
    pub fn set_time(&self, now: SystemTime) {
        self.state.lock().epoch = (Instant::now(), now);
    }

    /// Makes the wall clock jump by `seconds`.
    pub fn step_clock(&self, seconds: i64) {
        self.state.lock().clock_offset += seconds;
    }

    /// Sets how far the wall clock is ahead of the true time.
    pub fn set_clock_offset(&self, seconds: i64) {
        self.state.lock().clock_offset = seconds;
    }

    /// Sets the disk of the stores that start from now on.
    pub fn set_disk(&self, disk: FaultyDisk) {
        self.state.lock().disk = disk;
    }

    /// Makes the stores that start from now on act as a version whose pushes have no event logs.
    pub fn disable_event_logs(&self) {
        self.state.lock().lacks_event_logs = true;
    }

    /// Sets the resident memory that the process reports.
    pub fn set_resident_memory(&self, bytes: u64) {
        self.state.lock().resident_memory = bytes;
    }

    /// Sets how long a commit takes. This also applies to a commit that is in progress.
    pub fn set_commit_time(&self, time: Duration) {
        self.state.lock().commit_time = time;
    }

    /// Stops polling the tasks of this process. A crash is a freeze that never ends.
    pub fn freeze(&self) {
        self.state.lock().is_frozen = true;
    }

    /// Ends a [freeze](Self::freeze).
    pub fn resume(&self) {
        let mut state = self.state.lock();
        state.is_frozen = false;
        state.waiting.drain(..).for_each(Waker::wake);
    }
}

impl Host for SimHost {
    fn now(&self) -> SystemTime {
        let state = self.state.lock();
        let (instant, time) = state.epoch;
        let now = time + instant.elapsed();
        let offset = Duration::from_secs(state.clock_offset.unsigned_abs());
        match state.clock_offset < 0 {
            true => now - offset,
            false => now + offset,
        }
    }

    fn random(&self) -> u64 {
        self.state.lock().rng.next_u64()
    }

    fn files(&self) -> Option<Box<dyn Storage>> {
        Some(Box::new(self.state.lock().disk.clone()))
    }

    fn wait_for_disk(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        let start = Instant::now();
        let left = move || (self.state.lock().commit_time).saturating_sub(start.elapsed());
        Box::pin(async move {
            while !left().is_zero() {
                sleep(left().min(DISK_POLL_INTERVAL)).await;
            }
        })
    }

    fn resident_memory(&self) -> u64 {
        self.state.lock().resident_memory
    }

    fn lacks_event_logs(&self) -> bool {
        self.state.lock().lacks_event_logs
    }

    fn poll_running(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.is_frozen {
            return turns::poll_turn(cx);
        }
        state.waiting.push(cx.waker().clone());
        Poll::Pending
    }
}
