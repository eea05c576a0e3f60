//! Lets the connections of the primary wait for fences, and tells them when its term ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use crdt_core::{ReplicaId, holds};
use dd_store::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::QUIET_TIME;
use crate::forwarding::Beats;

/// How long commands may run after a fence has passed. Replies are safe either way. This only keeps
/// a primary that was paused or cut off from making writes that it can't acknowledge.
const FRESH_TIME: Duration = Duration::from_millis(100);
/// How long before the arrival of a write the latest fence may have passed. A client that answers a
/// reply at once then needs no further fence. Lowering [`FRESH_TIME`] instead would starve the last
/// of many connections that one fence wakes.
const WRITE_SLACK: Duration = Duration::from_millis(1);

/// This node is no longer the primary, or is about to resign.
///
/// Close the connection without an error reply, which would imply that nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node is no longer the primary")]
pub struct Closed;

impl From<Closed> for io::Error {
    fn from(closed: Closed) -> Self {
        Self::other(closed)
    }
}

/// One attempt at a fence.
#[derive(Clone, Copy)]
pub(crate) struct Fence {
    number: u64,
    began: Instant,
}

#[derive(Clone, Copy)]
enum Progress {
    /// No fence has passed yet.
    Claimed,
    Passed {
        number: u64,
        at: Instant,
        /// Whether the fence was fast enough to admit commands.
        is_timely: bool,
    },
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// No command may start, but fences still run.
    Draining,
    Ended,
}

/// The fences of one term, shared between the task that runs them and the connections.
pub(crate) struct Fences {
    /// The process that holds the term.
    pub(crate) process: ReplicaId,
    /// A fence that took this long may predate the election of a successor.
    stale_after: Duration,
    /// The number of the latest fence that has begun.
    begun: AtomicU64,
    /// The number of the latest fence that a connection waits for.
    wanted: AtomicU64,
    is_wanted: Notify,
    progress: watch::Sender<Progress>,
    /// Separate from `progress`, so that a fence does not wake idle connections. Each [`Gate`] holds
    /// a receiver.
    phase: watch::Sender<Phase>,
    /// The members that are down, have left, or have stopped beating.
    down: watch::Sender<Vec<NodeId>>,
    pub(crate) beats: Beats,
    /// Set shortly before a planned end of the term.
    holds_pops: AtomicBool,
}

impl Fences {
    pub(crate) fn new(process: ReplicaId, stale_after: Duration) -> Self {
        Self {
            process,
            stale_after,
            begun: AtomicU64::new(0),
            wanted: AtomicU64::new(0),
            is_wanted: Notify::new(),
            progress: watch::Sender::new(Progress::Claimed),
            phase: watch::Sender::new(Phase::Serving),
            down: watch::Sender::default(),
            beats: Beats::default(),
            holds_pops: AtomicBool::new(false),
        }
    }

    /// Waits until a connection needs a fence that has not begun yet.
    pub(crate) async fn wanted(&self) {
        while self.wanted.load(Ordering::SeqCst) <= self.begun.load(Ordering::SeqCst) {
            self.is_wanted.notified().await;
        }
    }

    /// Begins a fence, which covers all commands that have run so far.
    pub(crate) fn begin(&self) -> Fence {
        Fence {
            number: self.begun.fetch_add(1, Ordering::SeqCst) + 1,
            began: Instant::now(),
        }
    }

    /// Releases the connections that `fence` covers.
    pub(crate) fn pass(&self, fence: Fence) {
        self.progress.send_modify(|progress| {
            if !matches!(progress, Progress::Ended) {
                let (number, at) = (fence.number, Instant::now());
                let is_timely = at - fence.began < self.stale_after;
                *progress = Progress::Passed {
                    number,
                    at,
                    is_timely,
                };
            }
        });
    }

    /// Returns the number of the last fence that has passed, if a later one is under way.
    pub(crate) fn waiting_after(&self) -> Option<u64> {
        let passed = match *self.progress.borrow() {
            Progress::Passed { number, .. } => number,
            Progress::Claimed | Progress::Ended => 0,
        };
        (self.begun.load(Ordering::SeqCst) > passed).then_some(passed)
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
            self.progress.send_replace(Progress::Ended);
            self.phase.send_replace(Phase::Ended);
            self.phase.closed().await;
        }
    }

    /// Waits until the term has ended. Unlike a [`Gate`], this does not delay the resignation.
    pub(crate) async fn ended(&self) {
        let mut progress = self.progress.subscribe();
        // We keep the sender alive, so waiting can't fail.
        let _ = progress.wait_for(|it| matches!(it, Progress::Ended)).await;
    }

    /// Waits until no fence has passed for `time`, or [`has_ended`](Self::has_ended) has found that.
    pub(crate) async fn stalled(&self, time: Duration) {
        let mut progress = self.progress.subscribe();
        while !matches!(*progress.borrow_and_update(), Progress::Ended)
            && timeout(time, progress.changed()).await.is_ok()
        {}
    }

    /// Returns whether the term has ended. Ends it if no fence has passed in the `time` before `now`,
    /// because the task that would notice that may not have been able to run.
    pub(crate) fn has_ended(&self, now: Instant, time: Duration) -> bool {
        self.progress.send_if_modified(|progress| {
            let is_stalled = matches!(*progress, Progress::Passed { at, .. } if now >= at + time);
            if is_stalled {
                *progress = Progress::Ended;
            }
            is_stalled
        });
        matches!(*self.progress.borrow(), Progress::Ended)
    }

    /// Asks for a fence that begins after this call, and returns its number.
    fn request(&self) -> u64 {
        let number = self.begun.load(Ordering::SeqCst) + 1;
        self.want(number);
        number
    }

    fn want(&self, number: u64) {
        self.wanted.fetch_max(number, Ordering::SeqCst);
        self.is_wanted.notify_one();
    }

    /// Waits until a fence that begins after this call has passed.
    pub(crate) async fn next(&self) -> Result<(), Closed> {
        self.passed(self.request()).await
    }

    /// Waits until another fence has passed, which may be one that has already begun.
    async fn next_pass(&self) -> Result<(), Closed> {
        let wanted = match *self.progress.borrow() {
            Progress::Passed { number, .. } => number + 1,
            Progress::Claimed | Progress::Ended => 1,
        };
        self.want(wanted);
        self.passed(wanted).await
    }

    /// Returns when the latest fence passed, unless it admits no commands.
    fn passed_at(&self) -> Option<Instant> {
        match *self.progress.borrow() {
            Progress::Passed { at, is_timely, .. } => is_timely.then_some(at),
            Progress::Claimed | Progress::Ended => None,
        }
    }

    async fn passed(&self, wanted: u64) -> Result<(), Closed> {
        let mut progress = self.progress.subscribe();
        loop {
            match *progress.borrow_and_update() {
                Progress::Passed { number, .. } if number >= wanted => return Ok(()),
                Progress::Ended => return Err(Closed),
                Progress::Claimed | Progress::Passed { .. } => {}
            }
            progress.changed().await.map_err(|_| Closed)?;
        }
    }
}

/// The permission to serve one connection as the primary. The server must:
///
/// * run a command only while the gate [is open](Self::is_open), and a write only while it
///   [admits writes](Self::admits_writes);
/// * give a blocking command an element only while it [may deliver](Self::may_deliver) one;
/// * wait for a [`fence`](Self::fence) before it sends anything, and read no more commands
///   meanwhile;
/// * close the connection after its last reply once the gate is [`closing`](Self::closing), and at
///   once when the term has [`ended`](Self::ended).
#[derive(Clone)]
pub struct Gate {
    fences: Arc<Fences>,
    phase: watch::Receiver<Phase>,
    /// The node that has forwarded this connection.
    forwarder: Option<NodeId>,
    /// When the connection's latest input arrived.
    input_at: Instant,
}

impl Gate {
    pub(crate) fn new(fences: Arc<Fences>, forwarder: Option<NodeId>) -> Self {
        Self {
            phase: fences.phase.subscribe(),
            fences,
            forwarder,
            input_at: Instant::now(),
        }
    }

    /// Returns `true` if a command may run now.
    pub fn is_open(&self) -> bool {
        let Progress::Passed { at, is_timely, .. } = *self.fences.progress.borrow() else {
            return false;
        };
        let is_fresh =
            is_timely && at.elapsed() <= FRESH_TIME || !holds!("commands-need-a-fresh-fence");
        is_fresh && *self.phase.borrow() == Phase::Serving
    }

    /// Records that more input has arrived on this connection.
    pub fn record_input(&mut self) {
        self.input_at = Instant::now();
    }

    /// Returns `true` if the gate is open, and a fence has passed since about the time of the latest
    /// [input](Self::record_input). A primary that is cut off then runs hardly any further write.
    pub fn admits_writes(&self) -> bool {
        let passed_at = self.fences.passed_at();
        let is_recent = passed_at.is_some_and(|at| at + WRITE_SLACK >= self.input_at)
            || !holds!("writes-wait-for-a-later-fence");
        is_recent && self.is_open()
    }

    /// Returns `false` if this connection may be cut off or closed soon, so that an element which a
    /// blocking command takes now could be lost. There is no notification when this changes.
    pub fn may_deliver(&self) -> bool {
        let Fences {
            holds_pops, beats, ..
        } = &*self.fences;
        let forwarder = self.forwarder.as_ref();
        !holds_pops.load(Ordering::SeqCst) && forwarder.is_none_or(|it| beats.is_delivering(it))
    }

    /// Asks for a fence without waiting for it. When it passes, the gate opens for 100 ms.
    pub fn request_opening(&self) {
        self.fences.request();
    }

    /// Waits until a command may run.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`] if no further command may run.
    pub async fn open(&self) -> Result<(), Closed> {
        while !self.is_open() {
            if *self.phase.borrow() != Phase::Serving {
                return Err(Closed);
            }
            self.fence().await?;
        }
        Ok(())
    }

    /// Waits until a write may run.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`] if no further command may run.
    pub async fn open_for_writes(&self) -> Result<(), Closed> {
        while !self.admits_writes() {
            match self.is_open() {
                true => self.fences.next_pass().await?,
                false => self.open().await?,
            }
        }
        Ok(())
    }

    /// Waits until it is safe to send the replies of all commands that have run.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`] if the term has ended. The replies must then be dropped.
    pub async fn fence(&self) -> Result<(), Closed> {
        self.fences.next().await
    }

    /// Waits until no further command may run, or the connection's forwarder is down or silent.
    pub async fn closing(&mut self) {
        let (mut down, forwarder) = (self.fences.down.subscribe(), self.forwarder.clone());
        let has_forwarder = |down: &Vec<_>| forwarder.as_ref().is_some_and(|it| down.contains(it));
        tokio::select! {
            biased;
            () = self.reach(Phase::Draining) => {}
            _ = down.wait_for(has_forwarder) => {}
        }
    }

    /// Waits until the term has ended.
    pub async fn ended(&mut self) {
        self.reach(Phase::Ended).await;
    }

    async fn reach(&mut self, phase: Phase) {
        // We keep the sender alive, so waiting can't fail.
        let _ = self.phase.wait_for(|now| *now >= phase).await;
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").finish_non_exhaustive()
    }
}
