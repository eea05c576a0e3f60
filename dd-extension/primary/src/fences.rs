//! The state of one term's fences and checks, shared between the task that runs them and the
//! connections that wait for them.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crdt_core::{ReplicaId, holds};
use dd_store::NodeId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::beats::Beats;
use crate::{Closed, QUIET_TIME};

/// How long a fence may take, beyond its round trips, before no more writes or fences start. A
/// primary whose disks or transfers stall then runs few writes that it can't acknowledge.
const STALL_TIME: Duration = Duration::from_millis(100);

/// Numbers the fences or the checks, and wakes their task when another one is wanted.
#[derive(Default)]
pub(crate) struct Rounds {
    begun: AtomicU64,
    wanted: AtomicU64,
    is_wanted: Notify,
}

impl Rounds {
    /// Asks for a round that begins after this call, and returns its number.
    pub(crate) fn request(&self) -> u64 {
        let number = self.begun.load(Ordering::SeqCst) + 1;
        self.want(number);
        number
    }

    pub(crate) fn want(&self, number: u64) {
        if self.wanted.fetch_max(number, Ordering::SeqCst) < number {
            self.is_wanted.notify_one();
        }
    }

    /// Waits until a round is wanted that has not begun yet.
    pub(crate) async fn wanted(&self) {
        while self.wanted.load(Ordering::SeqCst) <= self.begun.load(Ordering::SeqCst) {
            self.is_wanted.notified().await;
        }
    }

    pub(crate) fn begin(&self) -> u64 {
        self.begun.fetch_add(1, Ordering::SeqCst) + 1
    }
}

/// The latest fence that has passed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Passed {
    /// 0 until the first one has.
    pub(crate) number: u64,
    /// The highest key version that it covers.
    pub(crate) version: u64,
    pub(crate) at: Option<Instant>,
}

/// The latest check that has found the term unchanged.
#[derive(Clone, Copy, Default)]
pub(crate) struct Checked {
    pub(crate) number: u64,
    took: Duration,
    /// When it ended, unless it was too slow to admit commands.
    pub(crate) at: Option<Instant>,
    /// When the latest one ended that also admits writes.
    pub(crate) for_writes_at: Option<Instant>,
}

/// A check that is under way.
pub(crate) struct Check {
    number: u64,
    began: Instant,
    admits_writes: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Serving,
    /// No command may start, but fences still run.
    Draining,
    Ended,
}

pub(crate) struct Fences {
    /// The process that holds the term.
    pub(crate) process: ReplicaId,
    /// A check that took this long may predate the election of a successor.
    stale_after: Duration,
    /// The rounds of the fences themselves.
    pub(crate) rounds: Rounds,
    pub(crate) checks: Rounds,
    /// The numbers of the fences that have not passed yet, and when each began.
    pending: Mutex<VecDeque<(u64, Instant)>>,
    /// `None` once the term has ended, like `checked` and `delivered`.
    passed: watch::Sender<Option<Passed>>,
    checked: watch::Sender<Option<Checked>>,
    /// The number of the latest fence whose writes a majority has in memory.
    delivered: watch::Sender<Option<u64>>,
    /// Separate from these, so that a fence does not wake idle connections. Each gate holds a
    /// receiver.
    pub(crate) phase: watch::Sender<Phase>,
    /// The members that are down, have left, or have stopped beating.
    pub(crate) down: watch::Sender<Vec<NodeId>>,
    pub(crate) beats: Beats,
    /// Set shortly before a planned end of the term.
    pub(crate) holds_pops: AtomicBool,
}

impl Fences {
    pub(crate) fn new(process: ReplicaId, stale_after: Duration) -> Self {
        Self {
            process,
            stale_after,
            rounds: Rounds::default(),
            checks: Rounds::default(),
            pending: Mutex::default(),
            passed: watch::Sender::new(Some(Passed::default())),
            checked: watch::Sender::new(Some(Checked::default())),
            delivered: watch::Sender::new(Some(0)),
            phase: watch::Sender::new(Phase::Serving),
            down: watch::Sender::default(),
            beats: Beats::default(),
            holds_pops: AtomicBool::new(false),
        }
    }

    /// Begins a fence, which covers all commands that have run so far, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        let number = self.rounds.begin();
        self.pending.lock().push_back((number, Instant::now()));
        number
    }

    /// Records that a majority has the writes of the fence `number` in memory.
    pub(crate) fn record_delivery(&self, number: u64) {
        self.delivered.send_modify(|it| *it = it.and(Some(number)));
    }

    /// Releases the connections that the fence `number` covers, after passing `record` the time for
    /// which the oldest of them has waited. Does nothing if a later fence has passed first.
    pub(crate) fn pass(&self, number: u64, version: u64, record: impl FnOnce(Duration)) {
        let mut pending = self.pending.lock();
        let covered = pending.partition_point(|(it, _)| *it <= number);
        let Some((_, began)) = pending.drain(..covered).next() else {
            return;
        };
        drop(pending);
        record(began.elapsed());
        let at = Some(Instant::now());
        (self.passed).send_modify(|it| {
            *it = it.and(Some(Passed {
                number,
                version,
                at,
            }))
        });
    }

    pub(crate) fn begin_check(&self) -> Check {
        Check {
            number: self.checks.begin(),
            began: Instant::now(),
            admits_writes: !self.is_stalled(),
        }
    }

    /// Records that `check` has found the term unchanged.
    pub(crate) fn end_check(&self, check: &Check) {
        let now = Instant::now();
        let took = now - check.began;
        let at = (took < self.stale_after).then_some(now);
        self.checked.send_modify(|checked| {
            *checked = checked.map(|last| Checked {
                number: check.number,
                took,
                at,
                for_writes_at: at.filter(|_| check.admits_writes).or(last.for_writes_at),
            });
        });
    }

    pub(crate) fn last_passed(&self) -> Result<Passed, Closed> {
        self.passed.borrow().ok_or(Closed)
    }

    pub(crate) fn last_checked(&self) -> Result<Checked, Closed> {
        self.checked.borrow().ok_or(Closed)
    }

    /// Returns true if a fence has taken much longer than its two round trips.
    pub(crate) fn is_stalled(&self) -> bool {
        let limit = STALL_TIME + 2 * self.last_checked().unwrap_or_default().took;
        let oldest = self.pending.lock().front().copied();
        oldest.is_some_and(|(_, began)| began.elapsed() > limit)
            && holds!("stalled-fence-stops-writes")
    }

    /// Returns the number of the oldest fence that has not passed yet.
    pub(crate) fn oldest_pending(&self) -> Option<u64> {
        self.pending.lock().front().map(|(number, _)| *number)
    }

    /// Waits until a fence that begins after this call has passed.
    pub(crate) async fn next(&self) -> Result<Passed, Closed> {
        self.passed(self.rounds.request()).await
    }

    /// Waits until the fence `number` or a later one has passed.
    pub(crate) async fn passed(&self, number: u64) -> Result<Passed, Closed> {
        reached(&self.passed, |it| it.number >= number).await
    }

    /// Waits until a majority has the writes of the fence `number` in memory.
    pub(crate) async fn delivered(&self, number: u64) -> Result<u64, Closed> {
        reached(&self.delivered, |it| *it >= number).await
    }

    /// Waits until the check `number` or a later one has found the term unchanged.
    pub(crate) async fn checked(&self, number: u64) -> Result<Checked, Closed> {
        reached(&self.checked, |it| it.number >= number).await
    }

    /// Closes the connections that the members in `down` have forwarded. Their clients can't be
    /// reached, and those that are blocked would keep taking jobs.
    pub(crate) fn set_down(&self, down: Vec<NodeId>) {
        if *self.down.borrow() != down && holds!("down-forwarder-loses-its-connections") {
            self.down.send_replace(down);
        }
    }

    /// Holds all blocking pops, and gives the clients up to [`QUIET_TIME`] to record the jobs that
    /// they have.
    pub(crate) async fn wind_down(&self) {
        let holds_pops = holds!("stopping-primary-holds-pops");
        self.holds_pops.store(holds_pops, Ordering::SeqCst);
        // A timeout is the usual outcome, because clients keep their connections.
        let _ = timeout(QUIET_TIME, self.phase.closed()).await;
    }

    /// Lets no more commands start, and waits for a fence over those that have run. Then gives the
    /// connections `time` to send their replies and close.
    pub(crate) async fn drain(&self, time: Duration) {
        self.phase.send_replace(Phase::Draining);
        if self.next().await.is_ok() && timeout(time, self.phase.closed()).await.is_err() {
            let connections = self.phase.receiver_count();
            log!(info, connections, "closing connections that are still busy");
        }
    }

    /// Ends the term, and waits until no connection can run a command any more.
    pub(crate) async fn end(&self) {
        if holds!("end-of-term-closes-connections") {
            self.passed.send_replace(None);
            self.checked.send_replace(None);
            self.delivered.send_replace(None);
            self.phase.send_replace(Phase::Ended);
            self.phase.closed().await;
        }
    }

    /// Waits until the term has ended. Unlike a gate, this does not delay the resignation.
    pub(crate) async fn ended(&self) {
        while reached(&self.passed, |_| false).await.is_ok() {}
    }

    /// Returns when a majority last confirmed the term. A fence can pass long after its check, when
    /// the slowest disk has finished, so this is the earlier of the latest fence and the latest
    /// check.
    fn confirmed_at(&self) -> Option<Instant> {
        let passed = self.last_passed().ok()?.at?;
        let checked = self.last_checked().ok().and_then(|it| it.at);
        Some(checked.map_or(passed, |checked| checked.min(passed)))
    }

    /// Waits until the term has been unconfirmed for `time`, or has ended.
    pub(crate) async fn unconfirmed_for(&self, time: Duration) {
        let began = Instant::now();
        let deadline = || self.confirmed_at().unwrap_or(began) + time;
        while Instant::now() < deadline() && timeout_at(deadline(), self.ended()).await.is_err() {}
    }

    /// Ends the term if it has been unconfirmed for the `time` before `now`, because the task that
    /// would notice that may not have been able to run. Returns whether the term has ended.
    pub(crate) fn end_if_unconfirmed(&self, now: Instant, time: Duration) -> bool {
        if self.confirmed_at().is_some_and(|at| now >= at + time) {
            self.passed.send_replace(None);
        }
        self.passed.borrow().is_none()
    }
}

/// Waits until `state` satisfies `is_reached`, or the term has ended.
async fn reached<T: Copy>(
    state: &watch::Sender<Option<T>>,
    is_reached: impl Fn(&T) -> bool,
) -> Result<T, Closed> {
    let mut state = state.subscribe();
    let state = state.wait_for(|it| it.as_ref().is_none_or(&is_reached));
    state.await.ok().and_then(|it| *it).ok_or(Closed)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_disk_does_not_extend_the_time_since_the_last_check() {
        let seconds = Duration::from_secs;
        let fences = Fences::new(ReplicaId::new(1, 1), seconds(6));
        let (fence, began) = (fences.begin(), Instant::now());
        fences.end_check(&fences.begin_check());
        advance(seconds(4)).await;
        fences.pass(fence, 0, drop);
        assert!(!fences.end_if_unconfirmed(Instant::now(), seconds(5)));
        fences.unconfirmed_for(seconds(5)).await;
        assert_eq!(began.elapsed(), seconds(5));
        assert!(fences.end_if_unconfirmed(Instant::now(), seconds(5)));
    }
}
