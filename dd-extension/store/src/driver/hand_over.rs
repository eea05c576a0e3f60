//! Waits until members that stay have the data of a node that stops. If it leaves, that
//! includes the events of other nodes, which may have left theirs with this one.

use std::sync::Arc;
use std::time::Duration;

use crdt_core::{Context, holds};
use dd_gossip::{Refresh, Replica, Side, Time};

use crate::driver::Driver;

/// Time after which a node that waits for a member to take its data first asks the peers again.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(50);
/// That time doubles up to this one, because a query replaces an earlier one that is in flight.
const MAX_QUERY_INTERVAL: Duration = Duration::from_millis(800);
/// How often it dials them meanwhile. The transport's own backoff can outlast the whole wait.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a hand-over may stall before the node lets others go first. That doubles each time. It
/// then pauses for a random part of this, or those that have yielded would announce together again.
const FIRST_PATIENCE: Duration = Duration::from_millis(600);

/// The queries and dials of one wait.
struct Polling {
    query: Option<Refresh>,
    query_at: Time,
    interval: Duration,
    redial_at: Time,
}

impl Polling {
    fn new(now: Time) -> Self {
        Self {
            query: None,
            query_at: now,
            interval: FIRST_QUERY_INTERVAL,
            redial_at: now + FIRST_QUERY_INTERVAL,
        }
    }

    /// Asks the peers what they have, because they don't acknowledge the events of other writers.
    fn ask(&mut self, replica: &mut Replica, now: Time) {
        self.query_at = now + self.interval;
        self.interval = MAX_QUERY_INTERVAL.min(2 * self.interval);
        replica.push_now(now);
        self.end_query(replica);
        // This only fails while many other queries are open, whose responses count too.
        self.query = replica.begin_refresh().ok();
    }

    /// Makes the next query at `at`, and those after it in quick succession.
    fn restart(&mut self, at: Time) {
        (self.query_at, self.interval) = (at, FIRST_QUERY_INTERVAL);
    }

    fn end_query(&mut self, replica: &mut Replica) {
        if let Some(query) = self.query.take() {
            replica.end_refresh(query);
        }
    }
}

/// The voters that have to stay, and to have a node's data, before it leaves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Successors {
    /// Enough to overlap every later majority.
    MajorityWithThisNode,
    /// Enough to be a majority by themselves, for a node that can stay a member instead. It gives up
    /// its vote by leaving, and needs them to get it back after a restart.
    MajorityOfTheRest,
}

impl Successors {
    fn needed(self, replica: &Replica) -> usize {
        match self {
            Self::MajorityOfTheRest if holds!("disk-leaves-only-a-majority-behind") => {
                Side::majority_of(replica.nodes() - 1)
            }
            _ => (Side::majority_of(replica.nodes()) - 1).max(1),
        }
    }

    /// Returns whether there may be enough of them soon. Only a node that has to leave waits for
    /// members that are down, or for new ones.
    fn are_possible(self, replica: &Replica) -> bool {
        let must_leave = self == Self::MajorityWithThisNode;
        let members = replica.members_not_stopped();
        let possible = members.filter(|(_, is_down)| must_leave || !is_down);
        possible.count() >= self.needed(replica) || must_leave && replica.has_successor()
    }
}

/// A node's attempts to leave its data with a majority.
struct HandOver {
    successors: Successors,
    stage: Stage,
    /// When the stage began, or in `Yielded`, when it ends.
    at: Time,
    /// How long a stage may take in this attempt.
    patience: Duration,
}

enum Stage {
    /// Too many others are leaving, so the node lets them go first.
    Yielded,
    /// It has announced that it leaves, and waits until a majority has these events. It still counts
    /// in majorities, because this can take long.
    Announced(Context),
    /// It no longer counts, and waits for the events that it has acknowledged until then.
    Withdrawn(Context),
}

impl HandOver {
    /// Takes the next step if one is possible. Returns true once the node may leave.
    fn advance(&mut self, replica: &mut Replica, now: Time, polling: &mut Polling) -> bool {
        let needed = self.successors.needed(replica);
        match &self.stage {
            Stage::Yielded if now < self.at => {}
            _ if !replica.try_announce_leave_to(needed) => self.step_back(replica, now, polling),
            Stage::Yielded => {
                (self.stage, self.at) = (Stage::Announced(replica.context().clone()), now);
            }
            Stage::Announced(events) if replica.is_left_with_voters(events, needed) => {
                (self.stage, self.at) = (Stage::Withdrawn(replica.withdraw_from_majorities()), now);
                polling.restart(now);
            }
            Stage::Withdrawn(events) if replica.is_left_with_voters(events, needed) => return true,
            // A member that seems to stay may be dead, so those that leave may need each other.
            _ if now >= self.at + self.patience
                && !replica.is_first_to_leave()
                && holds!("stalled-leavers-step-back") =>
            {
                self.patience *= 2;
                self.step_back(replica, now, polling);
            }
            Stage::Announced(events) | Stage::Withdrawn(events) => {
                if now >= polling.query_at && now > self.at {
                    replica.offer(events);
                }
            }
        }
        false
    }

    /// Ends this attempt. The peers may now leave their data with us, so the next has other events.
    fn step_back(&mut self, replica: &mut Replica, now: Time, polling: &mut Polling) {
        replica.set_leaving(false);
        // Without random numbers, the lowest name still goes first.
        let percent = 1 + (dd_host::random().unwrap_or(0) % 50) as u32;
        (self.stage, self.at) = (Stage::Yielded, now + self.patience * percent / 100);
        polling.restart(self.at);
    }
}

impl Driver {
    /// Runs until a member that stays has all the events that this node has now.
    pub(super) async fn wait_for_member(&mut self) {
        let events = self.store.replica.write(|it| it.context().clone()).await;
        let since = self.store.now();
        self.poll_peers_until(|replica, _, _| {
            replica.is_left_with_a_member(&events)
                || replica.is_loading_from_a_member(&events, since)
        })
        .await;
    }

    /// Runs until the `successors` have all the events for which this node has counted in a majority.
    /// If too many nodes leave at once for that, they take turns. Returns false as soon as too few
    /// members are left.
    pub(super) async fn wait_for_successors(&mut self, successors: Successors) -> bool {
        if !holds!("leaving-node-needs-a-majority") {
            self.wait_for_member().await;
            return true;
        }
        let mut hand_over = HandOver {
            successors,
            stage: Stage::Yielded,
            at: Time::ZERO,
            patience: FIRST_PATIENCE,
        };
        let (is_searching, mut is_possible) = (self.is_searching(), true);
        self.poll_peers_until(|replica, now, polling| {
            is_possible = is_searching || successors.are_possible(replica);
            !is_possible || hand_over.advance(replica, now, polling)
        })
        .await;
        is_possible
    }

    /// Runs until another member has this node's first `events`, or all others have stopped.
    pub(super) async fn wait_for_own_writes(&mut self, events: u64) {
        self.poll_peers_until(|replica, _, _| {
            replica.events_on_members(|_| false) >= Some(events)
                || replica.members_not_stopped().next().is_none()
        })
        .await;
    }

    /// Returns true if this node knows no members, although some may still list it.
    pub(super) fn is_searching(&self) -> bool {
        !self.network.membership().state().stage.has_joined()
    }

    /// Returns true if no member has ever counted this node.
    pub(super) fn is_unknown(&self) -> bool {
        self.store.is_reader || self.network.membership().state().is_unknown
    }

    /// Keeps querying and dialling the peers until `is_done` returns true.
    async fn poll_peers_until(
        &mut self,
        mut is_done: impl FnMut(&mut Replica, Time, &mut Polling) -> bool,
    ) {
        let store = Arc::clone(&self.store);
        let incarnation = store.replica_id();
        let mut polling = Polling::new(store.now());
        // A candidate that nobody counts has neither written nor acknowledged anything.
        while !self.is_unknown() && holds!("stop-waits-for-a-member") {
            let now = store.now();
            let advance = |replica: &mut Replica| {
                // A reset has discarded the events.
                let is_done =
                    replica.replica_id() == incarnation && is_done(replica, now, &mut polling);
                if !is_done && now >= polling.query_at {
                    polling.ask(replica, now);
                }
                is_done
            };
            if store.replica.write(advance).await {
                break;
            }
            if now >= polling.redial_at {
                polling.redial_at = now + REDIAL_INTERVAL;
                if holds!("stop-keeps-dialling") {
                    self.network.transport().redial();
                }
            }
            let due = polling.query_at.min(polling.redial_at);
            self.step(&store, Some(due)).await;
        }
        store.replica.write(|it| polling.end_query(it)).await;
    }
}
