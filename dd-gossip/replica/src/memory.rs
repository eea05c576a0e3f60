//! The interface through which the driver limits memory, and the list of members that are out of
//! memory.
//!
//! Every node holds all data, so no node may accept client writes that one member has no memory
//! for. The list of such members is kept in the store itself. It therefore spreads as fast as any
//! write, even through nodes whose application does not read it.

use std::iter::once;

use crdt_core::{Name, OrSet, ReplicaId, Timestamp, holds};
use dd_gossip_keyspace::key_names::OUT_OF_MEMORY;
use dd_gossip_keyspace::{Database, UseCounts};
use dd_gossip_types::{NodeId, Time};

use crate::Replica;
use crate::core::update_error::UpdateError;
use crate::expiry::cache_keys::EvictionRules;
use crate::expiry::pressure::ExpiredValuesKept;
use crate::maintenance::tombstone_gc::TombstonesAwaited;
use crate::memory_policy::{MemoryPolicy, MemoryReadings};

/// The replica IDs of the processes that are out of memory. Processes are listed instead of nodes,
/// so that a member that stopped while out of memory does not block writes after it restarts.
type Processes = OrSet<[u8; ReplicaId::LEN]>;

/// # Limiting memory
///
/// A driver with a memory limit takes the [readings](Self::memory_readings) after each round of
/// inputs, and sets the [policy](Self::set_memory_policy) that follows from them.
/// [`data_bytes`](Self::data_bytes), [`evictable_bytes`](Self::evictable_bytes) and
/// [`can_evict`](Self::can_evict) are cheap enough to check on every write.
impl Replica {
    /// Returns what the replica holds in memory for transfers. O(peers).
    pub fn memory_readings(&self) -> MemoryReadings {
        self.core.memory_readings()
    }

    /// Replaces the memory policy. A [reset](Self::reset) replica starts with the default one.
    ///
    /// ```
    /// use dd_gossip::memory::MemoryPolicy;
    /// use dd_gossip::{Replica, Time};
    ///
    /// fn limit_memory(replica: &mut Replica, now: Time, limit: u64) {
    ///     let staged = replica.memory_readings().staged.map_or(0, |staged| staged.bytes);
    ///     let mut policy = MemoryPolicy::default();
    ///     policy.is_under_pressure = replica.data_bytes() + staged > limit / 2;
    ///     policy.snapshot_room = Some(limit);
    ///     replica.set_memory_policy(now, policy);
    /// }
    /// ```
    pub fn set_memory_policy(&mut self, now: Time, policy: MemoryPolicy) {
        self.expiry.set_memory_policy(&mut self.core, now, &policy);
        self.core.set_memory_policy(now, policy);
    }

    /// Returns the memory policy that is in effect.
    pub fn memory_policy(&self) -> MemoryPolicy {
        self.core.memory_policy
    }

    /// Estimates the memory that the stored data takes, in bytes and in O(1). This covers values,
    /// tombstones, transactions that peers may lack, and the expiry indexes.
    pub fn data_bytes(&self) -> u64 {
        self.expiry.data_bytes(&self.core)
    }

    /// Announces to all nodes whether this node is out of memory. Only writes an event if the
    /// status changed. Does nothing on a read replica or a candidate.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::Edit`] if the element size limit is below 16 bytes.
    pub fn tell_out_of_memory(&mut self, now: Time, is_out: bool) -> Result<(), UpdateError> {
        let own = self.core.config.replica.to_bytes();
        let reported = self.view::<Processes>(OUT_OF_MEMORY);
        if !self.core.may_write() || reported.contains(&own) == is_out {
            return Ok(());
        }
        let is_of_peer = |process: &[u8; ReplicaId::LEN]| {
            let mut peers = self.core.peers.processes();
            peers.any(|peer| peer.replica.to_bytes() == *process)
        };
        // Also remove the entries of processes that are not connected. A process that is only
        // partitioned will add itself again.
        let gone: Vec<_> = reported.iter().filter(|one| !is_of_peer(one)).collect();
        self.write_at::<Processes, _, _>(now, Timestamp::ZERO, OUT_OF_MEMORY, |reported| {
            for process in &gone {
                reported.remove(process);
            }
            if is_out {
                reported.insert(&own);
            }
            Ok(())
        })
    }

    /// Returns the members that report being out of memory, among this node and connected peers.
    /// A member that is down does not count, even if its connection has not timed out yet.
    pub fn out_of_memory(&self) -> impl Iterator<Item = &NodeId> {
        let reported = self.view::<Processes>(OUT_OF_MEMORY);
        let is_any = !reported.is_empty();
        let peers = self.core.peers.values();
        let peers =
            peers.filter(|peer| !peer.is_declared_down() || !holds!("down-member-is-not-full"));
        let peers = peers.filter_map(|peer| Some((&peer.node, peer.process.as_ref()?.replica)));
        let all = once((&self.core.config.node, self.core.config.replica)).chain(peers);
        let out = all.take_while(move |_| is_any);
        let out = out.filter(move |(_, process)| reported.contains(&process.to_bytes()));
        out.map(|(node, _)| node)
    }

    /// Abandons the transfers that are being sent, which frees their snapshots. Returns their
    /// receivers, which ask again.
    pub fn abandon_transfers(&mut self) -> Vec<NodeId> {
        self.core.abandon_transfers()
    }

    /// Abandons the transfers to read replicas that are slower than the writes. Call this repeatedly
    /// while memory is short. Returns their receivers, each with the delay before its next transfer.
    /// This has no stable API.
    #[doc(hidden)]
    pub fn abandon_slow_transfers(&mut self, now: Time) -> Vec<(NodeId, std::time::Duration)> {
        self.core.abandon_slow_transfers(now)
    }

    /// Discards the [staged transfer](MemoryReadings::staged) from `node` because it does not fit
    /// in memory, and requests no events from that peer until `retry_at`.
    ///
    /// A starting replica that has data stops waiting for its peers, so that it can accept deletes.
    pub fn postpone_reconciliation(&mut self, now: Time, node: &NodeId, retry_at: Time) {
        self.core.postpone_reconciliation(now, node, retry_at);
    }

    /// Returns why this replica keeps expired values although it is under memory pressure, or
    /// `None` if it keeps none for that reason.
    pub fn expired_values_kept(&self) -> Option<ExpiredValuesKept> {
        self.expiry.expired_values_kept(&self.core)
    }

    /// Makes this replica evict keys while its [data](Self::data_bytes) exceeds 90% of `limit`
    /// bytes. Replaces any earlier setting, including [`MemoryPolicy::eviction_percent`]. Does
    /// nothing on a read replica.
    ///
    /// Only keys that start with one of `prefixes`, in any database, and have a deadline are
    /// evicted. Those that were [used](Self::use_counts) least recently and least often go first.
    /// Owned keys and budgets are exempt.
    pub fn set_eviction(&mut self, _now: Time, prefixes: Vec<Name>, limit: u64) {
        self.set_eviction_with_caches(&prefixes, &[], limit);
    }

    /// Like [`set_eviction`](Self::set_eviction), but also evicts from `caches`: the keys of a
    /// database that start with a prefix, with or without a deadline. Keys without a database's
    /// prefix belong to database 0.
    pub fn set_eviction_with_caches(
        &mut self,
        prefixes: &[Name],
        caches: &[(Database, Name)],
        limit: u64,
    ) {
        let cached = || caches.iter().flat_map(|(it, prefix)| it.ranges(prefix));
        let expiring = prefixes
            .iter()
            .flat_map(|prefix| Database::all().flat_map(|it| it.ranges(prefix)));
        let rules = EvictionRules {
            with_deadline: expiring.chain(cached()).collect(),
            without_deadline: cached().collect(),
        };
        self.expiry.set_eviction(&mut self.core, rules, limit);
    }

    /// Returns the handle through which readers report their uses of keys, on any thread.
    pub fn use_counts(&self) -> &UseCounts {
        self.expiry.use_counts()
    }

    /// Starts or stops remembering evicted keys for [`take_eviction`](Self::take_eviction). At most
    /// 65 536 are remembered.
    pub fn track_evictions(&mut self, is_on: bool) {
        self.expiry.track_evictions(is_on);
    }

    /// Returns whether this replica has evicted `key` since the last call for that key.
    pub fn take_eviction(&mut self, key: &[u8]) -> bool {
        self.expiry.take_eviction(key)
    }

    /// Estimates the part of the [data](Self::data_bytes) that can be evicted, from a recent sample.
    pub fn evictable_bytes(&self) -> u64 {
        self.expiry.evictable_bytes(&self.core)
    }

    /// Returns whether there are keys to evict when memory runs short. After the last one has gone,
    /// this may stay true until the replica next has to evict.
    pub fn can_evict(&self) -> bool {
        self.expiry.can_evict()
    }

    /// Reports why tombstones are being kept, ignoring [`MAX_TOMBSTONES`](crate::MAX_TOMBSTONES).
    /// O(tombstones × peers).
    pub fn tombstones_awaited(&self, now: Time) -> TombstonesAwaited {
        self.defer_tombstones_awaited(now)()
    }

    /// Takes a snapshot in O(peers), and returns a function that computes
    /// [`tombstones_awaited`](Self::tombstones_awaited) from it. Call that function after releasing
    /// any lock on the replica.
    pub fn defer_tombstones_awaited(
        &self,
        now: Time,
    ) -> impl FnOnce() -> TombstonesAwaited + use<> {
        let is_under_pressure = self.expiry.is_under_pressure();
        self.maintenance
            .defer_tombstones_awaited(&self.core, now, is_under_pressure)
    }
}
