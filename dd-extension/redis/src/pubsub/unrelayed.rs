//! Counts and reports the messages that only reached this node's subscribers.
//!
//! A message for which the store has no room still succeeds if no other node can have a subscriber.
//! That ends as soon as a member disconnects, so operators need a warning before the next restart.

use std::time::Duration;

use dd_store::by_bytes::{Metric, Reporter};
use dd_store::{NodeId, Problem, ProblemKind};
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the status reports an unrelayed message. That spans a scrape, and the periods in which
/// messages fit again because older ones have expired.
const REPORT_TIME: Duration = Duration::from_secs(60);

/// The messages that were not stored for other nodes, for lack of room.
#[derive(Default)]
pub(crate) struct Unrelayed(Mutex<UnrelayedState>);

#[derive(Default)]
struct UnrelayedState {
    count: u64,
    last: Option<Instant>,
}

impl Unrelayed {
    /// Records the number of unrelayed `messages` in a committed transaction.
    pub(crate) fn record(&self, messages: u64) {
        if messages > 0 {
            let mut state = self.0.lock();
            state.count += messages;
            state.last = Some(Instant::now());
        }
    }

    /// Returns the number of messages since the server started.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }
}

impl Reporter for Unrelayed {
    fn problems(&self, local: &NodeId, problems: &mut Vec<Problem>) {
        let last = self.0.lock().last;
        if last.is_none_or(|last| last.elapsed() >= REPORT_TIME) {
            return;
        }
        let text = format!(
            "{local} has recently had no room to relay pub/sub messages: PUBLISH will fail while a \
             member restarts or is unreachable, or if another node has a subscriber"
        );
        let remedy = "Publish less, or raise --max-memory (`StoreConfig::max_memory` in Rust) on \
            all nodes: the messages of 15 seconds may use a tenth of it. If the store is nearly \
            full, delete data";
        let kind = ProblemKind::MessagesUnrelayed;
        problems.push(Problem::of_node(local, kind, text, remedy));
    }

    fn metrics(&self, metrics: &mut Vec<Metric>) {
        metrics.push(Metric {
            name: "dd_redis_unrelayed_messages",
            help: "Pub/sub messages that were not relayed to other nodes, for lack of room",
            is_counter: true,
            value: self.count(),
        });
    }
}
