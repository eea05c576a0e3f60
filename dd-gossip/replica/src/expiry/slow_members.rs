//! Finds the members that are connected, but too slow for the [delete
//! barrier](super::delete_barrier).
//!
//! A member owes us a response and the events that it lists. The cause of a delay does not matter:
//! the link may be slow, the member overloaded, or its events may not fit in our memory. A member
//! that was late stays slow until it is next on time, so that the barrier only waits for it once.

use std::collections::BTreeMap;
use std::time::Duration;

use crdt_core::Context;
use dd_gossip_types::{NodeId, Time};

use crate::core::Core;
use crate::core::peer::Process;

/// The oldest request that each member has not yet answered in full.
#[derive(Clone, Debug, Default)]
pub(super) struct SlowMembers(BTreeMap<NodeId, Awaited>);

#[derive(Clone, Debug, Default)]
struct Awaited {
    /// When the request was made, and its number. `None` between two requests.
    request: Option<(Time, u64)>,
    /// The member's response, once it has arrived.
    response: Option<Context>,
    /// Whether the request was found unanswered after the limit. We don't check all the time, so a
    /// response that we notice late may have been prompt.
    is_late: bool,
    /// Whether the previous request was late.
    was_late: bool,
}

impl SlowMembers {
    pub(super) fn contains(&self, node: &NodeId) -> bool {
        self.0.get(node).is_some_and(|it| it.is_late || it.was_late)
    }

    /// Starts timing the request `number`, for each connected member that owes nothing.
    pub(super) fn record_request(&mut self, core: &Core, now: Time, number: u64) {
        let present = core.peers.values();
        for peer in present.filter(|peer| peer.must_answer() && !peer.is_unconnected_member()) {
            let awaited = self.0.entry(peer.node.clone()).or_default();
            awaited.request.get_or_insert((now, number));
        }
    }

    /// Checks the members' responses. A member is slow if it takes longer than `limit`.
    pub(super) fn update(&mut self, core: &Core, now: Time, limit: Duration) {
        self.0.retain(|node, awaited| {
            let Some(process) = core.peers.process(node) else {
                return false;
            };
            if let Some((at, number)) = awaited.request {
                if awaited.is_answered(process, number, core.keys.context()) {
                    *awaited = Awaited {
                        was_late: awaited.is_late,
                        ..Awaited::default()
                    };
                } else {
                    awaited.is_late = now > at + limit;
                }
                // A member that has reconnected may have lost the events of its last response.
                awaited.response.take_if(|_| process.since > at);
            }
            awaited.was_late || awaited.request.is_some()
        });
    }
}

impl Awaited {
    fn is_answered(&mut self, process: &Process, number: u64, here: &Context) -> bool {
        if self.response.is_none() && process.comparison.response_covers >= number {
            self.response.clone_from(&process.comparison.response);
        }
        self.response.as_ref().is_some_and(|it| it.is_subset(here))
    }
}
