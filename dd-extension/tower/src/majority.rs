//! Short waits for other members. A node stops waiting for a majority, or for a single member, once
//! it has waited in vain. A background task then finds out when they answer again, and the calls
//! that would otherwise fail wait for that task.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crdt_core::holds;
use dd_store::{BarrierError, Consistency, MAX_DEADLINE, NodeId, Store};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

/// Minimum interval between two majority reads. It bounds the traffic that unknown cookies cause.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Majority {
    store: Store,
    /// Set from a wait that failed until a background task has reached a majority again.
    is_cut_off: watch::Sender<bool>,
    /// The connected members that have missed a wait, and have not caught up since.
    silent: Mutex<BTreeSet<NodeId>>,
    /// When the latest successful majority read began.
    read_at: Mutex<Option<Instant>>,
    /// Held during a majority read, so that concurrent callers share the next one.
    turn: tokio::sync::Mutex<()>,
}

impl Majority {
    pub(crate) fn new(store: Store) -> Arc<Self> {
        Arc::new(Self {
            store,
            is_cut_off: watch::Sender::new(false),
            silent: Mutex::default(),
            read_at: Mutex::new(None),
            turn: tokio::sync::Mutex::new(()),
        })
    }

    /// Makes sure that this node has everything that a majority had `max_age` ago. Returns `false`
    /// if no majority answers within `wait`.
    pub(crate) async fn read(self: &Arc<Self>, max_age: Duration, wait: Duration) -> bool {
        let called_at = Instant::now();
        let outcome = || match *self.read_at.lock() {
            _ if self.is_cut_off() => Some(false),
            Some(at)
                if called_at
                    .checked_duration_since(at)
                    .is_none_or(|age| age < max_age) =>
            {
                Some(true)
            }
            _ => None,
        };
        if let Some(is_read) = outcome() {
            return is_read;
        }
        let _turn = self.turn.lock().await;
        if let Some(is_read) = outcome() {
            return is_read;
        }
        let previous = *self.read_at.lock();
        if let Some(previous) = previous {
            sleep_until(previous + MIN_READ_INTERVAL).await;
        }
        let began_at = Instant::now();
        let read = || self.store.refreshed(Consistency::majority());
        let is_read = self.wait(read, wait).await;
        if is_read {
            *self.read_at.lock() = Some(began_at);
        }
        is_read
    }

    /// Waits up to `wait` until a majority, and every connected member that is not silent, has this
    /// node's writes. Returns whether a majority has them.
    pub(crate) async fn confirm(self: &Arc<Self>, wait: Duration) -> bool {
        if !holds!("session-writes-are-confirmed") {
            return true;
        }
        let began_at = Instant::now();
        let confirmed = || self.store.confirmed(Consistency::majority());
        let is_confirmed = !self.is_cut_off() && self.wait(confirmed, wait).await;
        let left = wait.saturating_sub(began_at.elapsed());
        let is_awaited = |member: &NodeId| {
            !self.silent.lock().contains(member) || !holds!("silent-member-is-not-awaited")
        };
        let Ok(missing) = self.store.received_by_connected(is_awaited, left).await else {
            return false;
        };
        // These members serve an outdated session for at most `wait`, because they then read from
        // a majority before they trust their copy.
        for member in missing {
            if self.silent.lock().insert(member.clone()) {
                tokio::spawn(dd_host::inherit(await_answer(Arc::downgrade(self), member)));
            }
        }
        is_confirmed
    }

    /// Runs `attempt`, which is a [`read`](Self::read) or a [`confirm`](Self::confirm), for a call
    /// that fails without it. One missed wait may just have been slow, so this tries again if the
    /// node reaches a majority before `deadline`.
    pub(crate) async fn insist<F: Future<Output = bool>>(
        &self,
        deadline: Instant,
        attempt: impl Fn() -> F,
    ) -> bool {
        if attempt().await {
            return true;
        }
        if Instant::now() >= deadline || !holds!("session-call-has-its-own-wait") {
            return false;
        }
        let mut is_cut_off = self.is_cut_off.subscribe();
        let reconnected = is_cut_off.wait_for(|is_cut_off| !is_cut_off);
        let is_reconnected = timeout_at(deadline, reconnected).await.is_ok();
        is_reconnected && attempt().await
    }

    fn is_cut_off(&self) -> bool {
        *self.is_cut_off.borrow()
    }

    /// Returns whether `barrier` succeeds within `wait`, which may exceed the store's own timeout.
    async fn wait<F: Future<Output = Result<(), BarrierError>>>(
        self: &Arc<Self>,
        barrier: impl Fn() -> F,
        wait: Duration,
    ) -> bool {
        let mut attempts = pin!(async {
            loop {
                match barrier().await {
                    Err(BarrierError::TimedOut { .. }) => sleep(MIN_READ_INTERVAL).await,
                    outcome => return outcome.is_ok(),
                }
            }
        });
        let began_at = Instant::now();
        let mut outcome = timeout(wait, &mut attempts).await;
        // A late timer means that this process did not run, so the answers may be waiting for it.
        let was_paused = began_at.elapsed() > wait + wait / 4;
        if outcome.is_err() && was_paused && holds!("session-wait-excuses-own-pause") {
            outcome = timeout(wait, attempts).await;
        }
        if let Ok(has_succeeded) = outcome {
            return has_succeeded;
        }
        if !self.is_cut_off.send_replace(true) {
            tokio::spawn(dd_host::inherit(reconnect(Arc::downgrade(self))));
        }
        false
    }
}

/// Removes `member` from the silent ones once it has caught up, or has disconnected.
async fn await_answer(majority: Weak<Majority>, member: NodeId) {
    while let Some(majority) = majority.upgrade() {
        let missing = majority
            .store
            .received_by_connected(|node| *node == member, MAX_DEADLINE)
            .await;
        // After an error we can't tell, so requests wait for the member again.
        if !missing.is_ok_and(|missing| missing.contains(&member)) {
            majority.silent.lock().remove(&member);
            return;
        }
    }
}

/// Waits for a majority in the background, so that requests don't have to.
async fn reconnect(majority: Weak<Majority>) {
    while let Some(majority) = majority.upgrade() {
        match majority.store.refreshed(Consistency::majority()).await {
            Err(BarrierError::TimedOut { .. }) => sleep(MIN_READ_INTERVAL).await,
            _ => {
                majority.is_cut_off.send_replace(false);
                return;
            }
        }
    }
}
