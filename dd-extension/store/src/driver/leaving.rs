//! Leaving the cluster. Peers accept no data from a node that has left, so they must receive its
//! writes first.
//!
//! Every node waits for its open permits, and then for the members that are connected. One that
//! leaves on stop also waits until a member that stays has all its data, and keeps dialling for one.

use std::sync::Arc;
use std::time::Duration;

use crdt_core::holds;
use dd_gossip::{Refresh, Replica, Time};
use tokio::time::timeout;

use crate::driver::Driver;
use crate::state::departure::LeaveAttempt;

/// Time after which a node that waits for a member to take its data first asks the peers again.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// That time doubles up to this one, because a query replaces an earlier one that is in flight.
const MAX_QUERY_INTERVAL: Duration = Duration::from_millis(800);
/// How often it dials them meanwhile. The transport's own backoff can outlast the whole wait.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);

/// What the members had when this node left.
#[derive(Clone, Copy)]
pub(super) struct Left {
    /// See [`Replica::events_on_members`].
    pub(super) events_on_members: Option<u64>,
    /// Whether no member that stays lacked the data. `None` unless the node leaves on stop.
    pub(super) is_handed_over: Option<bool>,
}

impl Driver {
    /// Stops granting permits, and tells the peers not to rely on this node for their data.
    pub(super) fn begin_leave(&mut self, now: Time) {
        let begin = || LeaveAttempt::begin(&self.store);
        self.leave_attempt.get_or_insert_with(begin).drain();
        self.store.replica.blocking_write().set_leaving(true);
        self.leave_by.get_or_insert(now + self.stop_timeout);
    }

    /// Returns true if the node is to leave, and need not wait for permits any longer.
    pub(super) fn is_time_to_leave(&self) -> bool {
        let is_due = |by| self.store.now() >= by || self.store.departure.open_permits() == 0;
        self.leave_by.is_some_and(is_due)
    }

    /// Begins to leave, unless the node has left, and marks the store as stopped. In between, it
    /// waits for the open permits, which can only return their units to a running store.
    pub(super) async fn prepare_to_leave(&mut self) {
        let store = Arc::clone(&self.store);
        if self.left.is_none() {
            let permit = store.replica.permit().await;
            self.begin_leave(store.now());
            drop(permit);
            while !self.is_time_to_leave() && holds!("stop-waits-for-permits") {
                self.step(&store, self.leave_by).await;
            }
        }
        store.mark_stopped();
        store.progress.notify_waiters();
    }

    /// Leaves the cluster permanently, after up to the stop timeout.
    pub(super) async fn leave(&mut self) {
        self.store.backpressure.open();
        let limit = self.stop_timeout;
        let mut is_handed_over = (self.leaves_on_stop && self.left.is_none()).then_some(false);
        let hand_over = async {
            self.store.resign_roles().await;
            self.store.close_leases().await;
            self.delete_owned().await;
            if let Some(is_handed_over) = &mut is_handed_over {
                self.wait_for_member().await;
                *is_handed_over = true;
            }
            self.flush(Replica::has_received_all).await;
        };
        if timeout(limit, hand_over).await.is_err() {
            log!(warn, node = %self.store.node, "leaving although peers are missing some of this node's writes");
        }
        let permits = self.store.departure.open_permits();
        if permits > 0 {
            log!(warn, node = %self.store.node, permits, "leaving with open permits; the other nodes treat this node as removed");
        }
        let on_members = |replica: &Replica| replica.events_on_members(|_| false);
        let events_on_members = self.store.replica.read(on_members).await;
        self.left.get_or_insert(Left {
            events_on_members,
            is_handed_over,
        });
        self.leave_by = None;
        // The members assume that they have all writes of a node that has left cleanly.
        self.network
            .leave(permits > 0 || is_handed_over == Some(false));
    }

    /// Runs until a member that stays has all the events that this node has now, or none stays.
    /// That includes the events of other nodes, which may have left theirs with this one.
    async fn wait_for_member(&mut self) {
        let store = Arc::clone(&self.store);
        let events = store.replica.write(|it| it.context().clone()).await;
        let incarnation = store.replica_id();
        let is_done = |replica: &Replica| {
            // A reset has discarded the events.
            replica.replica_id() == incarnation && replica.is_left_with_a_member(&events)
                || !holds!("stop-waits-for-a-member")
        };
        let (mut query_at, mut interval) = (store.now(), FIRST_QUERY_INTERVAL);
        let (mut query, mut redial_at) = (None, query_at + interval);
        while !store.replica.read(is_done).await {
            let now = store.now();
            if now >= query_at {
                query_at = now + interval;
                interval = MAX_QUERY_INTERVAL.min(2 * interval);
                let ask = |it: &mut Replica| query_peers(it, now, query);
                query = store.replica.write(ask).await;
            }
            if now >= redial_at {
                redial_at = now + REDIAL_INTERVAL;
                if holds!("stop-keeps-dialling") {
                    self.network.transport().redial();
                }
            }
            self.step(&store, Some(query_at.min(redial_at))).await;
        }
        if let Some(query) = query {
            store.replica.write(|it| it.end_refresh(query)).await;
        }
    }
}

/// Asks the peers what they have, because they don't acknowledge the events of other writers.
/// Returns the query that replaces the `previous` one.
fn query_peers(replica: &mut Replica, now: Time, previous: Option<Refresh>) -> Option<Refresh> {
    replica.push_now(now);
    if let Some(previous) = previous {
        replica.end_refresh(previous);
    }
    // This only fails while many other queries are open, whose responses count too.
    replica.begin_refresh().ok()
}
