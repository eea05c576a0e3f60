//! The read that a node makes before it acts on a deadline that has passed.
//!
//! It is weaker than a majority read, so that keys still expire in a cluster without a quorum:
//! members count without a vote, and half of them suffice once the others are down.

use std::time::Duration;

use crdt_core::holds;

use crate::Time;
use crate::replica::core::Core;
use crate::replica::core::peer::Peer;
use crate::replica::quorum::{Quorum, Refresh};

/// How long a member that is down is given to reconnect. A process that resumes after a pause finds
/// its connections closed, although its peers are running.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

impl Quorum {
    /// Implements [`Replica::has_heard_majority`](crate::Replica::has_heard_majority).
    pub(crate) fn has_heard_majority(&self, core: &Core, now: Time, refresh: Refresh) -> bool {
        let others = self.caught_up_with(refresh, &core.peers).count();
        if core.is_reader() && holds!("read-replica-must-hear-its-source") {
            return others > 0;
        }
        let is_down = |peer: &&Peer| {
            let may_reconnect =
                now.since(peer.seen) < RECONNECT_TIME && holds!("half-waits-for-reconnection");
            peer.member && !peer.is_alive() && !may_reconnect
        };
        let (heard, members) = (others + 1, core.peers.member_count());
        let down = core.peers.values().filter(is_down).count();
        let is_surviving_half =
            2 * heard == members && down >= heard && holds!("surviving-half-believes-deadlines");
        core.startup.has_joined() && (2 * heard > members || is_surviving_half)
    }
}
