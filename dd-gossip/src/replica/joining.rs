//! A replica that starts before its node has joined a cluster.
//!
//! Such a node knows none or only some of the members, so it would mistake itself for the whole
//! cluster. It would be caught up and have a vote at once, and would keep that vote after joining
//! the minority side of a partition. Until it has joined, it therefore does not finish its
//! catch-up, gains no vote and completes no majority barrier.

use crdt_core::kernel::DotStore;

use crate::Time;
use crate::config::Config;
use crate::disk::reader::Restored;
use crate::keyspace::fingerprint::Hashes;
use crate::keyspace::key_space::KeySpace;
use crate::replica::Replica;
use crate::replica::core::peer::control_queue::ControlFrame;
use crate::replica::core::read_replicas::Role;

impl Replica {
    /// Creates a replica for a node that has not [joined](crate::Membership::has_joined) a cluster
    /// yet, either empty or with the state `restored` from disk.
    ///
    /// It accepts reads and writes, and replicates with the nodes that it meets. It does not count
    /// as caught up or reach a majority until [`handle_joined`](Self::handle_joined) is called.
    pub fn joining(config: Config, restored: Option<Restored>, now: Time) -> Self {
        let has_joined = false;
        if let Some(restored) = restored {
            return Self::from_disk(config, restored, has_joined, now);
        }
        let keys = KeySpace::restore(DotStore::new(), Hashes::new(&config.cluster));
        Self::from_key_space(config, keys, Role::Member, has_joined, now)
    }

    /// Records that the node has joined a cluster. Call [`set_members`](Self::set_members) with the
    /// complete member list first. Does nothing if the node had already joined.
    pub fn handle_joined(&mut self, now: Time) {
        if self.startup.has_joined() {
            return;
        }
        self.startup.set_joined(now, &self.config);
        self.update_caught_up(now);
        // Comparisons that ended before the join did not ask for our vote, so repeat them.
        self.peers.queue_for_all(&ControlFrame::Digest);
        self.try_gain_vote(now);
    }
}
