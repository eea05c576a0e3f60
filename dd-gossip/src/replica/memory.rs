//! The interface through which the driver limits memory, and the list of members that are out of
//! memory.
//!
//! Every node holds all data, so no node may accept client writes that one member has no memory
//! for. The list of such members is kept in the store itself. It therefore spreads as fast as any
//! write, even through nodes whose application does not read it.

use std::iter::once;

use crdt_core::{Name, OrSet, ReplicaId, Timestamp, holds};

use crate::databases::Database;
use crate::keyspace::key_names::OUT_OF_MEMORY;
use crate::keyspace::use_counts::UseCounts;
use crate::replica::Replica;
use crate::replica::core::update_error::UpdateError;
use crate::replica::expiry::cache_keys::EvictionRules;
use crate::replica::expiry::pressure::ExpiredValuesKept;
use crate::replica::maintenance::tombstone_gc::TombstonesAwaited;
use crate::{MemberState, NodeId, Time};

/// The replica IDs of the processes that are out of memory. Processes are listed instead of nodes,
/// so that a member that stopped while out of memory does not block writes after it restarts.
type Processes = OrSet<[u8; ReplicaId::LEN]>;

impl Replica {
    /// Estimates the memory that the stored data takes, in bytes and in O(1). This covers values,
    /// tombstones, transactions that peers may lack, and the expiry indexes.
    pub fn data_bytes(&self) -> u64 {
        self.expiry.data_bytes(&self.core)
    }

    /// Announces to all nodes whether this node is out of memory. Only writes an event if the
    /// status changed. Does nothing on a read replica.
    ///
    /// # Errors
    ///
    /// Returns [`UpdateError::Edit`] if the element size limit is below 16 bytes.
    pub fn tell_out_of_memory(&mut self, now: Time, is_out: bool) -> Result<(), UpdateError> {
        let own = self.core.config.replica.to_bytes();
        let reported = self.view::<Processes>(OUT_OF_MEMORY);
        if self.is_reader() || reported.contains(&own) == is_out {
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
        let peers = peers.filter(|peer| {
            peer.state != Some(MemberState::Down) || !holds!("down-member-is-not-full")
        });
        let peers = peers.filter_map(|peer| Some((&peer.node, peer.process.as_ref()?.replica)));
        let all = once((&self.core.config.node, self.core.config.replica)).chain(peers);
        let out = all.take_while(move |_| is_any);
        let out = out.filter(move |(_, process)| reported.contains(&process.to_bytes()));
        out.map(|(node, _)| node)
    }

    /// Sets the memory in bytes that the replica must stay below. If a second copy of the data may
    /// not fit, reconciliations and large syncs are applied without a [stale view](Self::stale_views).
    /// A scrub is skipped if writes make its snapshot too large.
    pub fn set_memory_ceiling(&mut self, ceiling: Option<u64>) {
        self.core.set_memory_ceiling(ceiling);
    }

    /// Sets whether the [memory ceiling](Self::set_memory_ceiling) may hold up replication. If so,
    /// the replica [abandons its transfers](Self::abandon_transfers) and
    /// [revokes views](crate::StaleViews::revoke) before it applies so many events in one step that
    /// their snapshots may not fit. Off by default.
    pub fn set_strict_ceiling(&mut self, is_strict: bool) {
        self.core.set_strict_ceiling(is_strict);
    }

    /// Starts or stops ignoring the frames that carry events. Peers treat them as lost, and their
    /// events are requested again when the pause ends. All other frames are handled as usual.
    pub fn pause_intake(&mut self, now: Time, is_paused: bool) {
        self.core.pause_intake(now, is_paused);
    }

    /// Stops or resumes the removal of expired keys and tombstones. While a snapshot of the store
    /// exists, removing them copies the blocks that hold them and frees nothing.
    pub fn pause_removals(&mut self, is_paused: bool) {
        self.core.pause_removals(is_paused);
    }

    /// Returns true if a transfer to some peer is in progress that keeps a snapshot of the store.
    pub fn is_sending(&self) -> bool {
        self.core.is_sending()
    }

    /// Abandons the transfers that are being sent, which frees their snapshots. Returns their
    /// receivers, which ask again.
    pub fn abandon_transfers(&mut self) -> Vec<NodeId> {
        self.core.abandon_transfers()
    }

    /// Returns the sender of the largest staged transfer, and the number of bytes buffered for it.
    /// These bytes are not included in [`data_bytes`](Self::data_bytes).
    ///
    /// A reconciliation is staged until its end, and so is the rest of a sync that has left many
    /// gaps in the context.
    pub fn staged_bytes(&self) -> Option<(&NodeId, u64)> {
        self.core.staged_bytes()
    }

    /// Returns the number of values in all [staged transfers](Self::staged_bytes).
    pub fn staged_values(&self) -> u64 {
        self.core.staged_values()
    }

    /// Estimates the most events that one [staged transfer](Self::staged_bytes) will apply. This
    /// includes the deletes whose tombstones the sender has collected. Returns `u64::MAX` for a
    /// long transfer whose sender has not reported its context yet.
    pub fn staged_events(&self) -> u64 {
        self.core.staged_events()
    }

    /// Discards the [staged transfer](Self::staged_bytes) from `node` because it does not fit in
    /// memory, and requests no events from that peer until `retry_at`.
    ///
    /// A starting replica that has data stops waiting for its peers, so that it can accept deletes.
    pub fn postpone_reconciliation(&mut self, now: Time, node: &NodeId, retry_at: Time) {
        self.core.postpone_reconciliation(now, node, retry_at);
    }

    /// Returns true if a [reconciliation did not fit](Self::postpone_reconciliation), and this
    /// replica has neither committed another one nor caught up with its sender since.
    pub fn lacks_room_to_catch_up(&self) -> bool {
        self.core.lacks_room_to_catch_up()
    }

    /// Returns true if `node` is known to have every event that this replica has, so that a
    /// [reset](Self::reset) loses nothing.
    pub fn is_contained_in(&self, node: &NodeId) -> bool {
        self.core.is_contained_in(node)
    }

    /// Sets whether this replica is short of memory.
    ///
    /// While it is, tombstones and expired keys no longer wait for absent members, which then catch
    /// up by reconciliation. A key that only an absent member has extended is lost, and what that
    /// member added to an expired or deleted key can return without a deadline.
    pub fn set_memory_pressure(&mut self, now: Time, is_short: bool) {
        self.expiry
            .set_memory_pressure(&mut self.core, now, is_short);
    }

    /// Sets whether no client is waiting for room on this replica.
    ///
    /// An idle replica keeps the expired values that an absent member may hold, even under
    /// pressure. Otherwise the standby of a pair would delete the sessions that the active node is
    /// extending.
    pub fn set_idle(&mut self, is_idle: bool) {
        self.expiry.set_idle(is_idle);
    }

    /// Returns why this replica keeps expired values although it is under memory pressure, or
    /// `None` if it keeps none for that reason.
    pub fn expired_values_kept(&self) -> Option<ExpiredValuesKept> {
        self.expiry.expired_values_kept(&self.core)
    }

    /// Makes this replica evict keys while its [data](Self::data_bytes) exceeds 90% of `limit`
    /// bytes. Replaces any earlier setting. Does nothing on a read replica.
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

    /// Evicts above `percent` of the limit, instead of above 90%.
    pub fn set_eviction_target(&mut self, percent: u64) {
        self.expiry.set_eviction_target(percent);
    }

    /// Returns whether there are keys to evict when memory runs short. After the last one has gone,
    /// this may stay true until the replica next has to evict.
    pub fn can_evict(&self) -> bool {
        self.expiry.can_evict()
    }

    /// Limits the memory for "never" records to 5 % of `memory_limit` bytes.
    ///
    /// A write that replaces a value records that it never expires, so that it does not inherit a
    /// concurrent deadline. Beyond the cap, only keys that already have an expiry record get one.
    pub fn cap_never_records(&mut self, memory_limit: u64) {
        self.expiry.cap_never_records(memory_limit);
    }

    /// Lowers the number of tombstones that may wait for peers from
    /// [`MAX_TOMBSTONES`](crate::MAX_TOMBSTONES) to `count`. Every 100 bytes of transaction records
    /// count as one tombstone.
    pub fn set_tombstone_budget(&mut self, count: u64) {
        self.maintenance.set_tombstone_budget(count);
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
