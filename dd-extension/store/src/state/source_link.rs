//! What a read replica has last heard from its source.

use std::time::Duration;

use dd_gossip::{Member, MemberState, NodeId, Time};

/// The state of a read replica's link to its source. This is internal and has no stable API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceLink {
    /// The read replica has a source.
    Up {
        /// The time since the last frame from it.
        silent_for: Duration,
    },
    /// It has none.
    Down {
        /// The time since it lost the last one, or `None` if it has never had one.
        lost_for: Option<Duration>,
    },
}

/// The times behind a [`SourceLink`], which the driver records.
#[derive(Debug, Default)]
pub(crate) struct SourceTimes {
    /// The source, and when it was chosen or last sent a frame.
    source: Option<(NodeId, Time)>,
    lost_at: Option<Time>,
}

impl SourceTimes {
    /// Records the `members` of the read replica `local`, among which only its source is up.
    pub(crate) fn record_members(&mut self, now: Time, local: &NodeId, members: &[Member]) {
        let is_source = |it: &&Member| it.node != *local && it.state == MemberState::Up;
        let source = members.iter().find(is_source).map(|it| &it.node);
        if source != self.source.as_ref().map(|(node, _)| node) {
            self.source = source.map(|node| (node.clone(), now));
            self.lost_at = source.is_none().then_some(now);
        }
    }

    pub(crate) fn record_frame(&mut self, now: Time, peer: &NodeId) {
        if let Some((_, heard_at)) = self.source.as_mut().filter(|(node, _)| node == peer) {
            *heard_at = now;
        }
    }

    pub(crate) fn link(&self, now: Time) -> SourceLink {
        match self.source {
            Some((_, heard_at)) => SourceLink::Up {
                silent_for: now.since(heard_at),
            },
            None => SourceLink::Down {
                lost_for: self.lost_at.map(|at| now.since(at)),
            },
        }
    }
}
