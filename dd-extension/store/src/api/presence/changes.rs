//! Turns the changes to a room's connections into joins and leaves of users.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dd_gossip::Time;
use futures_core::Stream;
use tokio::task::JoinHandle;
use tokio::time::sleep_until;

use super::Connections;
use crate::api::snapshot::Change;
use crate::api::subscription::SubscriptionAll;
use crate::closer::{CloseSignal, Closer};
use crate::state::Inner;

/// A user has entered or left a room. In JSON, this is `{"joined":"ann"}` or `{"left":"ann"}`.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PresenceChange {
    /// The user has a connection to the room, and had none before.
    Joined(String),
    /// The user has had no connection for the [leave delay](crate::Presence::leave_delay).
    Left(String),
}

/// A stream of the users who join and leave a room. See
/// [`Presence::subscribe`](crate::Presence::subscribe). Drop it to unsubscribe.
///
/// The changes of each user alternate, starting with a join. Nothing queues up while the stream is
/// not polled, so a slow consumer may miss a short visit altogether. Each stream keeps the names of
/// the users in the room.
#[must_use = "dropping this ends the subscription"]
pub struct PresenceChanges {
    store: Weak<Inner>,
    subscription: SubscriptionAll<Connections>,
    leave_delay: Duration,
    /// The users that have been reported as joined, and not yet as left.
    users: BTreeMap<String, User>,
    /// The users without a connection, ordered by when to report that they have left.
    leaving: BTreeSet<(Time, String)>,
    /// Changes that are ready for delivery. The subscription is only polled while this is empty.
    queue: VecDeque<PresenceChange>,
    /// A sleeping task on the store's runtime that finishes by the time the next `Left` change is
    /// due. Unlike a `Sleep`, it can be created and polled on any executor.
    timer: Option<JoinHandle<()>>,
    end: CloseSignal,
}

#[derive(Default)]
struct User {
    connections: usize,
    /// When to report that the user has left. `None` while the user has a connection.
    leaves_at: Option<Time>,
}

impl PresenceChanges {
    pub(super) fn new(
        store: &Arc<Inner>,
        subscription: SubscriptionAll<Connections>,
        leave_delay: Duration,
    ) -> Self {
        Self {
            store: Arc::downgrade(store),
            subscription,
            leave_delay,
            users: BTreeMap::new(),
            leaving: BTreeSet::new(),
            queue: VecDeque::new(),
            timer: None,
            end: CloseSignal::default(),
        }
    }

    /// Waits for the next join or leave.
    ///
    /// Returns `None` once the store has stopped or the stream is [closed](Self::closer).
    /// Cancel-safe. Also available through [`Stream`].
    pub async fn next(&mut self) -> Option<PresenceChange> {
        poll_fn(|cx| self.poll_change(cx)).await
    }

    /// Returns a handle that closes the stream from another task, for example at shutdown.
    pub fn closer(&self) -> Closer {
        self.end.closer()
    }

    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<PresenceChange>> {
        loop {
            let store = self.store.upgrade().filter(|store| !store.is_stopped());
            let Some(store) = store.filter(|_| !self.end.poll_closed(cx)) else {
                return Poll::Ready(None);
            };
            if let Some(change) = self.queue.pop_front() {
                return Poll::Ready(Some(change));
            }
            // Read the connections before reporting leaves, because a user may have returned.
            match Pin::new(&mut self.subscription).poll_next(cx) {
                Poll::Ready(Some((_, change))) => self.apply(&change, store.now()),
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => {
                    self.queue_due_leaves(store.now());
                    if self.queue.is_empty() {
                        ready!(self.poll_timer(&store, cx));
                    }
                }
            }
        }
    }

    /// Updates the users after a change to the connections on one node.
    fn apply(&mut self, change: &Change<Connections>, now: Time) {
        for (name, _) in change.added() {
            if !self.users.contains_key(&name) {
                self.queue.push_back(PresenceChange::Joined(name.clone()));
            }
            let user = self.users.entry(name.clone()).or_default();
            user.connections += 1;
            if let Some(due) = user.leaves_at.take() {
                self.leaving.remove(&(due, name));
            }
        }
        for (name, _) in change.removed() {
            // The lookup should succeed, because an earlier change added this connection.
            let Some(user) = self.users.get_mut(&name) else {
                continue;
            };
            user.connections -= 1;
            if user.connections == 0 {
                let due = now + self.leave_delay;
                user.leaves_at = Some(due);
                self.leaving.insert((due, name));
            }
        }
    }

    fn queue_due_leaves(&mut self, now: Time) {
        while self.leaving.first().is_some_and(|(due, _)| *due <= now)
            && let Some((_, name)) = self.leaving.pop_first()
        {
            self.users.remove(&name);
            self.queue.push_back(PresenceChange::Left(name));
        }
    }

    /// Polls the timer for the next `Left` change, starting it if necessary. It may fire early.
    fn poll_timer(&mut self, store: &Inner, cx: &mut Context<'_>) -> Poll<()> {
        let Some((due, _)) = self.leaving.first() else {
            return Poll::Pending;
        };
        if self.timer.is_none() {
            let due = store.instant(*due);
            self.timer = store.presence.spawn(async move { sleep_until(due).await });
        }
        let Some(timer) = &mut self.timer else {
            return Poll::Pending;
        };
        let outcome = ready!(Pin::new(timer).poll(cx));
        self.timer = None;
        match outcome {
            Ok(()) => Poll::Ready(()),
            // The runtime is shutting down. That stops the store, which wakes the subscription.
            Err(_) => Poll::Pending,
        }
    }
}

/// Yields the same items as [`next`](PresenceChanges::next).
impl Stream for PresenceChanges {
    type Item = PresenceChange;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<PresenceChange>> {
        self.get_mut().poll_change(cx)
    }
}

impl Drop for PresenceChanges {
    fn drop(&mut self) {
        if let Some(timer) = &self.timer {
            timer.abort();
        }
    }
}

impl fmt::Debug for PresenceChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PresenceChanges")
            .field("subscription", &self.subscription)
            .finish_non_exhaustive()
    }
}
