//! Lets one connection of the primary wait for checks and fences, and tells it when the term ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, io};

use crdt_core::holds;
use dd_store::NodeId;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::fences::{Fences, Phase};

/// How long commands may run after a check. Replies are safe either way. This only keeps a primary
/// that was paused or cut off from making writes that it can't acknowledge.
const FRESH_TIME: Duration = Duration::from_millis(100);
/// How long after the check behind its last reply a connection's write may arrive, and need no
/// check of its own. Checks follow each other closely, so this slack for all connections would
/// admit every write.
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

/// What a connection's replies wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Round {
    /// The fence with this number, or a later one.
    Fence(u64),
    /// The check with this number, or a later one.
    Check(u64),
}

/// The permission to serve one connection as the primary. The server must:
///
/// * run a command only while the gate [is open](Self::is_open), and a write only while it
///   [admits writes](Self::admits_writes);
/// * give a blocking command an element only while it [may deliver](Self::may_deliver) one;
/// * wait for a [`Round`] before it sends anything, and limit the writes that it runs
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
    /// Until when input may arrive without a later check. See [`WRITE_SLACK`].
    slack_until: Option<Instant>,
}

impl Gate {
    pub(crate) fn new(fences: Arc<Fences>, forwarder: Option<NodeId>) -> Self {
        Self {
            phase: fences.phase.subscribe(),
            fences,
            forwarder,
            input_at: Instant::now(),
            slack_until: None,
        }
    }

    /// Returns `true` if a command may run now.
    pub fn is_open(&self) -> bool {
        let checked = self.fences.last_checked();
        checked.is_ok_and(|it| self.is_open_after(it.at))
    }

    fn is_open_after(&self, check: Option<Instant>) -> bool {
        let is_fresh = check.is_some_and(|at| at.elapsed() <= FRESH_TIME)
            || !holds!("commands-need-a-fresh-fence");
        let has_passed = self.fences.last_passed().is_ok_and(|it| it.number > 0);
        is_fresh && has_passed && *self.phase.borrow() == Phase::Serving
    }

    /// Records that more input has arrived on this connection.
    pub fn record_input(&mut self) {
        self.input_at = Instant::now();
    }

    /// Returns `true` if the gate is open, and the term has been checked since about the time of
    /// the latest [input](Self::record_input). A primary that is cut off then runs hardly any
    /// further write.
    pub fn admits_writes(&self) -> bool {
        self.fences.last_checked().is_ok_and(|checked| {
            let is_recent = checked.for_writes_at.max(self.slack_until) >= Some(self.input_at)
                || !holds!("writes-wait-for-a-later-fence");
            is_recent && self.is_open_after(checked.for_writes_at)
        })
    }

    /// Returns `false` if this connection may be cut off or closed soon, or the disks stall, so
    /// that an element which a blocking command takes now could be lost.
    ///
    /// There is no notification when this changes.
    pub fn may_deliver(&self) -> bool {
        let Fences {
            holds_pops, beats, ..
        } = &*self.fences;
        let forwarder = self.forwarder.as_ref();
        !holds_pops.load(Ordering::SeqCst)
            && !self.fences.is_stalled()
            && forwarder.is_none_or(|it| beats.is_delivering(it))
    }

    /// Asks for a check without waiting for it. When it ends, the gate opens for 100 ms.
    pub fn request_check(&self) -> Round {
        Round::Check(self.fences.checks.request())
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
            self.fences.passed(1).await?;
            if !self.is_open() {
                self.fences.checked(self.fences.checks.request()).await?;
            }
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
            let fences = &*self.fences;
            if !self.is_open() {
                self.open().await?;
            } else if let Some(stalled) = fences.oldest_pending().filter(|_| fences.is_stalled()) {
                fences.passed(stalled).await?;
            } else {
                // A check that has already begun is good enough.
                let next = fences.last_checked()?.number + 1;
                fences.checks.want(next);
                fences.checked(next).await?;
            }
        }
        Ok(())
    }

    /// Asks for a fence over all commands that have run, without waiting for it.
    pub fn request_fence(&self) -> Round {
        Round::Fence(self.fences.rounds.request())
    }

    /// Like [`request_fence`](Self::request_fence), for replies that show nothing but keys whose
    /// highest version is `version`. If a fence has covered those, a check of the term is enough:
    /// they are on a majority ahead of any successor, and none was serving when they were read.
    pub fn request_for_reads(&self, version: u64) -> Round {
        let passed = self.fences.last_passed().unwrap_or_default();
        if passed.number == 0 || passed.version < version && holds!("reads-wait-for-their-keys") {
            self.request_fence()
        } else {
            self.request_check()
        }
    }

    /// Returns `true` if `round` has passed, and the term has not ended.
    pub fn has_passed(&self, round: Round) -> bool {
        match round {
            Round::Fence(number) => self
                .fences
                .last_passed()
                .is_ok_and(|it| it.number >= number),
            Round::Check(number) => self
                .fences
                .last_checked()
                .is_ok_and(|it| it.number >= number),
        }
    }

    /// Waits until `round` has passed.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`] if the term has ended. The replies must then be dropped.
    pub async fn wait_for(&self, round: Round) -> Result<(), Closed> {
        match round {
            Round::Fence(number) => self.fences.passed(number).await.map(drop),
            Round::Check(number) => self.fences.checked(number).await.map(drop),
        }
    }

    /// Waits until a majority has the writes of `round` in memory. A check has no writes.
    ///
    /// # Errors
    ///
    /// Returns [`Closed`] if the term has ended.
    pub async fn wait_for_delivery(&self, round: Round) -> Result<(), Closed> {
        match round {
            Round::Fence(number) => self.fences.delivered(number).await.map(drop),
            Round::Check(_) => Ok(()),
        }
    }

    /// Records that this connection is sending the replies that waited for `round`.
    pub fn record_release(&mut self, round: Round) {
        // Buffered writes must not rely on a check from before the wait for the disks.
        if let Round::Fence(_) = round
            && let Some(passed_at) = self.fences.last_passed().unwrap_or_default().at
        {
            self.input_at = self.input_at.max(passed_at);
        }
        let checked_at = self.fences.last_checked().unwrap_or_default().for_writes_at;
        self.slack_until = checked_at.map(|at| at + WRITE_SLACK);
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
