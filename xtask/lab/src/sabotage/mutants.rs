//! The replication rules that can be disabled, each with the check that detects its absence.
//!
//! The code refers to a rule by name at the place that implements it:
//! `holds!("collect-needs-remover-context")`. A rule that several checks must detect has an entry
//! for each.

use std::fmt;

use FoundBy::{Budgets, Disks, Faults, Machines, Simulator, Test, UnitTest};

/// A rule to disable.
#[derive(Debug)]
pub(super) struct Mutant {
    pub(super) name: &'static str,
    /// A description of the rule.
    pub(super) what: &'static str,
    /// The check that must fail without the rule.
    pub(super) found_by: FoundBy,
}

/// A check that detects a disabled rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FoundBy {
    Simulator,
    /// The simulator, with disk faults in every run.
    Disks,
    /// The simulator of faulty machines, starting with its scripted histories.
    Machines,
    /// The faulty-machine simulator, with clients that buy tickets.
    Budgets,
    /// The end-to-end fault test, on its default seeds.
    Faults,
    /// An integration test in any suite, given as the crate's directory and the test's name. Used
    /// for rules that the simulators rarely or never exercise.
    Test(&'static str, &'static str),
    /// A unit test, given as the crate's directory, such as `dd-extension/store`, and its name.
    UnitTest(&'static str, &'static str),
}

impl FoundBy {
    pub(super) fn is_simulator(self) -> bool {
        matches!(self, Simulator | Disks | Machines | Budgets)
    }

    /// Returns the directory and the name of a named test.
    pub(super) fn test(self) -> Option<(String, &'static str)> {
        match self {
            Test(package, name) => Some((format!("{package}/tests"), name)),
            UnitTest(package, name) => Some((format!("{package}/src"), name)),
            _ => None,
        }
    }
}

impl fmt::Display for FoundBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Simulator => "sim",
            Disks => "sim --disks",
            Machines => "sim --machines",
            Budgets => "sim --budgets",
            Faults => "faults",
            Test(..) | UnitTest(..) => "test",
        })
    }
}

const fn rule(name: &'static str, what: &'static str, found_by: FoundBy) -> Mutant {
    Mutant {
        name,
        what,
        found_by,
    }
}

#[rustfmt::skip]
pub(super) const MUTANTS: &[Mutant] = &[
    rule("piece-carries-ancestor-tombstones", "a piece carries the tombstones above its path", Test("crdt-core", "a_value_arrives_with_the_removal_above_it")),
    rule("incoming-dots-respect-tombstones", "an incoming dot is checked against the tombstones at and above its path", Simulator),
    rule("rebased-sync-sends-changes", "a sync that is rebased on a later snapshot sends what changed", Simulator),
    rule("rebase-needs-uncollected-tombstones", "a sync is rebased only if no tombstone that the peer needs was collected", Test("dd-gossip", "a_delete_arrives_although_its_tombstone_is_collected_during_the_sync")),
    rule("rebase-needs-remaining-old-events", "a sync is rebased only while old events remain to be sent", Test("dd-gossip", "sync_ends_under_continuous_writes")),
    rule("lost-frame-prevents-context-adoption", "a lost frame prevents adopting the sender's context", Simulator),
    rule("collect-needs-remover-context", "a tombstone is collected only once everything its author had seen is known", Test("crdt-core", "a_tombstone_is_kept_until_the_events_that_it_covers_have_arrived")),
    rule("collection-raises-floor", "collecting a tombstone raises the floor", Test("crdt-core", "excess_tombstones_are_collected_and_stale_replicas_reject_deltas")),
    rule("receiver-joins-sender-floor", "a receiver joins the sender's floor into its own", Test("dd-gossip", "new_node_learns_of_collected_tombstones")),
    rule("floor-precedes-first-piece", "a sync sends the sender's floor before its first piece", Test("dd-gossip", "the_floor_comes_before_the_first_piece")),
    rule("peer-state-dies-with-process", "state about a peer's process is dropped when that process exits", Simulator),
    rule("tombstone-absorbs-only-subsets", "a tombstone absorbs another only if it covers everything that the other covers", Simulator),
    rule("removal-cuts-counter-runs", "a removal cuts the runs of counters instead of killing their newest dots", Simulator),
    rule("cuts-include-related-tombstones", "a tombstone's cuts include those of the tombstones below it", Test("crdt-core", "a_removal_repeats_the_cuts_of_the_tombstones_below_it")),
    rule("reset-leaves-earlier-cuts", "a tombstone does not copy the cuts of the tombstones at and above its path", Test("dd-gossip", "each_reset_of_a_counter_leaves_one_cut")),
    rule("large-removal-is-split", "a removal of many counters is split into removals of the children", Test("dd-gossip", "removal_of_many_counters_leaves_small_tombstones")),
    rule("split-removal-is-atomic", "the parts of a split removal form an atomic group", Test("dd-gossip", "split_removal_becomes_visible_in_one_step")),
    rule("crowded-path-skips-absent-members", "tombstones at a path that has many do not wait for an absent member", Test("dd-gossip", "resets_do_not_pile_up_while_a_member_is_down")),
    rule("counter-tombstone-waits-for-all", "a counter's tombstone is kept until all members have seen it and their events up to then have arrived", Test("dd-gossip", "acknowledgement_alone_does_not_release_a_cut")),
    rule("keys-are-indexed-before-release", "a reconciliation releases no key that its index of live events has yet to read", Test("dd-gossip", "a_reconciliation_of_the_last_keys_keeps_the_others")),
    rule("abandoned-reconciliation-awaits-request", "an abandoned reconciliation only starts over when the peer asks", Test("dd-gossip", "a_write_does_not_restart_an_abandoned_reconciliation")),
    rule("reconciliation-sends-cuts", "a reconciliation sends the cuts of known runs", Test("dd-gossip", "reconciliation_sends_cuts_of_runs_that_the_peer_has")),
    rule("transaction-is-one-unit", "the events of a transaction are sent as one unit", Simulator),
    rule("overlapping-transactions-are-linked", "transactions that share a path are linked", Simulator),
    rule("transaction-links-ancestor-tombstones", "a transaction is linked to the tombstones above its paths", Simulator),
    rule("links-travel-with-pieces", "links travel with the pieces, so that the receiver can forward them", Simulator),
    rule("transaction-kept-until-replicated", "a transaction is kept until every replica has its events", Simulator),
    rule("collected-transaction-raises-floor", "collecting a transaction raises the floor", Test("dd-gossip", "long_absent_peer_gets_a_reconciliation")),
    rule("reconciliation-sends-transactions", "a reconciliation sends the transactions", Test("dd-gossip", "reconciliation_sends_atomic_groups")),
    rule("push-sends-transactions-first", "a push sends its transactions before its events", Simulator),
    rule("push-waits-for-dependencies", "a push waits for its causal dependencies", Simulator),
    rule("push-waits-for-dependencies", "a push waits for its causal dependencies", Faults),
    rule("messages-are-relayed", "pub/sub messages are relayed to the other nodes", Faults),
    rule("rate-limit-layer-is-forgiving", "`RateLimitLayer` serves requests after a majority has crashed", Test("dd-testkit/faults", "rate_limits_and_sessions_work_after_a_majority_has_crashed")),
    rule("transaction-is-one-unit", "the events of a transaction are sent as one unit", Faults),
    rule("empty-replica-waits-for-known-events", "a starting replica is not ready while a peer is known to have events that it lacks", Test("dd-testkit/faults", "an_empty_node_is_not_ready_until_it_has_loaded")),
    rule("tombstone-budget-is-applied", "the driver passes the policy's tombstone budget to the replica", Test("dd-testkit/faults", "tombstones_for_a_crashed_member_stay_within_their_budget")),
    rule("gateway-push-waits-for-named-events", "a push from a gateway waits for the events that it names but does not contain", Test("dd-gossip", "gateway_push_waits_for_dependencies_from_other_nodes")),
    rule("reconciliation-removes-dropped-events", "a reconciliation removes events that the sender has seen and no longer has", Simulator),
    rule("new-value-clears-old-ttl", "a write that recreates a key clears the TTL of an existing expiry record", Test("dd-gossip", "delayed_deadline_does_not_expire_a_recreated_key")),
    rule("never-records-are-capped", "keys without an expiry record get \"never\" only up to a share of the memory limit", Test("dd-gossip", "overwrites_do_not_fill_the_store_while_a_member_is_down")),
    rule("never-records-stay", "\"never\" records are only cleared beyond half of their quota", Test("dd-gossip", "records_are_only_cleared_beyond_half_of_their_quota")),
    rule("pressure-clears-never-records", "a node that is short of memory clears them all", Test("dd-gossip", "a_node_that_needs_the_room_clears_all_records")),
    rule("never-record-waits-for-all-members", "a \"never\" record stays until every member has it", Test("dd-gossip", "a_record_that_is_newer_than_the_barrier_stays")),
    rule("key-keeps-concurrent-writes", "a pushed write only replaces a whole key if it has seen it", Test("dd-gossip", "concurrent_strings_with_deadlines_are_both_kept")),
    rule("logs-need-peer-support", "an older peer gets no event log", Test("dd-gossip", "only_peers_that_accept_logs_get_one")),
    rule("logs-are-validated", "the paths and tombstones of an event log are validated", Test("dd-gossip", "rejects_invalid_logs")),
    rule("log-follows-rollbacks", "the event log drops what was rolled back", Test("dd-gossip", "a_write_that_was_rolled_back_is_not_pushed")),
    rule("log-push-has-all-events", "a log that has dropped events is not pushed", Test("dd-gossip", "events_that_the_log_has_dropped_are_found_in_the_tree")),
    rule("log-push-skips-replaced-events", "a push of a log leaves out overwritten values", Test("dd-gossip", "a_push_leaves_out_what_was_overwritten")),
    rule("replaced-expired-value-writes-never", "replacing an expired value records \"never\", even beyond the cap", Test("dd-gossip", "a_write_that_clears_a_record_writes_never_beyond_the_cap")),
    rule("new-value-clears-ttl-of-absent-member", "such a write also clears the TTL while a member is absent", Machines),
    rule("clearing-write-waits-for-horizon", "a Redis write clears an expired value only after hearing from a majority", Test("dd-extension/redis", "writes_after_a_pause_keep_an_extended_key")),
    rule("clearing-write-waits-for-horizon", "a Redis write clears an expired value only after hearing from a majority", Test("dd-testkit/faults", "a_node_that_is_paused_across_a_deadline_keeps_extended_keys")),
    rule("overwrite-skips-horizon", "a plain `SET` or `DEL` of an expired key does not wait for other nodes", Test("dd-extension/redis", "overwrites_do_not_wait_for_other_nodes")),
    rule("writers-stop-waiting-for-horizon", "on a cut-off node, writes stop waiting for a majority", Test("dd-extension/redis", "cut_off_node_makes_writes_wait_once")),
    rule("writers-stop-waiting-for-horizon", "on a cut-off node, writes stop waiting for a majority", Test("dd-testkit/faults", "only_the_first_write_to_an_expired_key_waits_on_a_cut_off_node")),
    rule("slow-read-stays-overdue", "they do not wait again after a read that took too long", Test("dd-extension/redis", "very_slow_link_makes_writes_wait_once")),
    rule("new-connection-renews-patience", "they wait again when a member connects", Test("dd-extension/redis", "writes_wait_again_when_a_member_reconnects")),
    rule("horizon-is-renewed-ahead", "a busy node renews its horizon before a write needs it", Test("dd-extension/redis", "rate_limiter_across_regions_waits_once")),
    rule("unused-horizon-is-not-renewed", "an idle node stops renewing its horizon", Test("dd-extension/redis", "rate_limiter_across_regions_waits_once")),
    rule("horizon-moves-back-with-clock", "setting the clock back does not make the horizon look recent", Test("dd-extension/redis", "clock_that_is_set_back_does_not_renew_the_horizon")),
    rule("surviving-half-believes-deadlines", "half of the members renew the horizon once the others are down", Test("dd-extension/redis", "survivor_of_a_pair_announces_expired_keys")),
    rule("horizon-prefers-voters", "members without a vote only count once all reachable ones have answered", Test("dd-testkit/faults", "an_emptied_member_does_not_make_a_stale_node_believe_a_deadline")),
    rule("half-waits-for-reconnection", "the others first get time to reconnect", Test("dd-extension/redis", "node_of_a_pair_waits_for_its_connection_after_a_pause")),
    rule("read-replica-must-hear-its-source", "a read replica renews its horizon from its source", Test("dd-extension/redis", "cut_off_read_replica_announces_only_keys_that_have_expired")),
    rule("expired-event-waits-for-horizon", "an `expired` event is held until the node has heard from a majority", Test("dd-extension/redis", "cut_off_node_announces_only_keys_that_have_expired")),
    rule("expired-event-waits-for-horizon", "an `expired` event is held until the node has heard from a majority", Test("dd-testkit/faults", "a_node_that_is_cut_off_across_a_deadline_announces_only_expired_keys")),
    rule("held-events-are-published", "a held `expired` event is sent as soon as its deadline is believed", Test("dd-extension/redis", "survivor_of_a_pair_announces_expired_keys")),
    rule("held-events-are-published", "a held `expired` event is sent as soon as its deadline is believed", Test("dd-testkit/faults", "a_node_that_is_cut_off_across_a_deadline_announces_only_expired_keys")),
    rule("forgotten-expiry-is-not-repeated", "deleting a value does not repeat an `expired` event that the node has forgotten", UnitTest("dd-extension/redis", "more_expired_keys_than_are_remembered_are_announced_once")),
    rule("delete-keeps-deadline", "a delete keeps the key's deadline", Test("dd-gossip", "delayed_deadline_does_not_expire_a_recreated_key")),
    rule("clearance-must-follow-expiry", "those reports must be from after the key expired", Test("dd-gossip", "key_that_expires_after_the_delete_barrier_waits_for_the_next")),
    rule("absent-member-keeps-deadlines", "while a member is absent, expired values keep their deadline", Machines),
    rule("absent-member-keeps-its-expired-values", "expired values that an absent member has are kept", Machines),
    rule("pressure-skips-absent-members", "a node that is short of memory keeps no garbage for absent members", Test("dd-gossip", "expired_keys_stop_waiting_for_an_absent_member")),
    rule("unsealable-origin-settles", "`syncing` ends although the lost sender can't be sealed", Test("dd-gossip", "the_flag_clears_if_the_lost_sender_returns_as_a_lower_incarnation")),
    rule("long-step-abandons-transfers", "a long step first frees the snapshots that would not fit", Test("dd-gossip", "a_reconciliation_abandons_a_transfer_whose_snapshot_would_not_fit")),
    rule("scrub-yields-its-snapshot", "a scrub ends early if writes make its snapshot too large", Test("dd-gossip", "a_scrub_whose_snapshot_would_not_fit_waits_for_a_quiet_time")),
    rule("collection-keeps-up-with-deletes", "a step of garbage collection grows with the deletes since the last one", Test("dd-gossip", "collection_keeps_up_with_one_step_per_batch_of_deletes")),
    rule("cache-shrinks-in-short-steps", "a shrinking cache leaves time for replication", Test("dd-gossip", "a_cache_shrinks_to_a_lowered_target_in_short_steps")),
    rule("loading-minority-waits-for-its-source", "new nodes that lose their source don't catch up from each other", Test("dd-gossip", "new_nodes_that_lose_their_only_source_keep_waiting")),
    rule("tombstones-have-a-budget", "tombstones beyond a share of the memory limit stop waiting for members", Test("dd-gossip", "tombstones_above_their_budget_stop_waiting_but_the_newer_half_stays")),
    rule("transactions-share-the-budget", "transaction records count towards the budget of tombstones", Test("dd-gossip", "transaction_records_above_the_budget_stop_waiting_for_a_lagging_member")),
    rule("restarts-do-not-prolong-the-barrier", "a lagging member that keeps restarting does not stop expiry", Test("dd-gossip", "a_lagging_member_that_keeps_reconnecting_does_not_stop_expiry")),
    rule("tombstones-skip-sick-disk", "tombstones don't wait for a failed disk while memory is short", Test("dd-gossip", "tombstones_wait_for_a_working_disk_but_not_for_a_sick_one")),
    rule("pressure-skips-lagging-members", "under pressure, expiry does not wait for members to receive our events", Test("dd-gossip", "expiry_needs_the_writes_of_a_lagging_member_but_not_its_progress")),
    rule("idle-keys-need-mutual-barrier", "idle keys wait for that even under pressure", Test("dd-gossip", "idle_keys_wait_for_a_lagging_member_even_under_pressure")),
    rule("idle-node-keeps-expired-values", "a node without writers keeps the expired values of an absent member", Test("dd-gossip", "an_idle_standby_keeps_the_sessions_of_the_active_node")),
    rule("eviction-precedes-unconfirmed-expiry", "so does a node that can evict", Test("dd-gossip", "a_standby_with_a_cache_keeps_the_sessions_of_the_active_node")),
    rule("commit-ends-postponements", "a node that has caught up from one peer asks the others again", Test("dd-gossip", "a_commit_ends_the_postponement_of_other_reconciliations")),
    rule("pressure-skips-slow-members", "expiry does not wait for events that need its room", Test("dd-gossip", "a_majority_frees_expired_values_although_a_member_does_not_fit")),
    rule("only-majority-skips-slow-members", "a node that has fallen behind expires nothing", Test("dd-gossip", "a_node_that_follows_no_majority_keeps_expired_values")),
    rule("full-node-requests-nothing", "a node without room for events does not request them", Test("dd-gossip", "a_postponed_reconciliation_is_requested_again_only_after_its_delay")),
    rule("full-node-starts-anyway", "a starting node without room to catch up serves its old data", Test("dd-gossip", "a_starting_node_without_room_to_catch_up_serves_its_old_data")),
    rule("dropped-data-must-return", "a node that dropped its data is not ready until it has that data again", Test("dd-gossip", "nodes_that_dropped_their_data_do_not_catch_up_from_each_other")),
    rule("waiting-push-overtakes-silent-source", "a request to a silent peer does not hold up the pushes of others", Test("dd-gossip", "a_member_that_answers_no_request_does_not_hold_up_other_writers")),
    rule("repeated-request-keeps-its-age", "requests to a peer that never receives them do not hold up the others", Test("dd-gossip", "a_member_that_receives_no_request_does_not_hold_up_a_lost_push")),
    rule("deferred-push-is-requested", "a push that was discarded in favour of a silent peer is requested soon", Test("dd-gossip", "a_member_that_answers_no_request_does_not_hold_up_a_lost_push")),
    rule("deferred-push-is-requested-again", "it is also requested if that peer only falls silent later", Test("dd-gossip", "a_sync_that_stalls_later_does_not_hold_up_other_writers")),
    rule("restarted-reconciliation-is-no-progress", "a reconciliation that keeps restarting does not hold up the pushes of others", Test("dd-gossip", "a_reconciliation_that_keeps_restarting_does_not_hold_up_other_writers")),
    rule("connected-member-is-not-replaced", "a member that has just reconnected is not removed", Test("dd-gossip", "a_member_that_reconnects_is_not_removed_before_its_probes_arrive")),
    rule("pressure-needs-half-of-members", "it deletes expired values only if at least half of the members answer", Test("dd-gossip", "a_minority_under_pressure_keeps_values_that_the_majority_extends")),
    rule("overflow-spares-transactions-in-flight", "above their limit, transactions that responsive peers have are collected first", Test("dd-gossip", "groups_that_overflow_for_an_absent_member_force_no_reconciliation_on_the_others")),
    rule("down-member-is-not-full", "a full member that is down does not block writes", Test("dd-gossip", "a_full_member_stops_blocking_writes_once_it_is_down")),
    rule("suspension-keeps-deadlines", "a suspension does not shift the deadlines that a node with a wrong clock has set", Test("dd-gossip", "a_suspension_does_not_extend_the_deadlines_of_a_node_with_a_wrong_clock")),
    rule("pressure-needs-undisputed-clock", "it deletes no expired values during a clock dispute", Test("dd-gossip", "a_clock_dispute_stops_deletion_under_pressure")),
    rule("pressure-needs-agreed-clocks", "it deletes expired values only after a majority of clocks have agreed", Test("dd-gossip", "two_wrong_clocks_of_five_delete_nothing_under_pressure")),
    rule("pressure-keeps-persist-records", "it keeps the record that says a live key never expires", Test("dd-gossip", "a_persistent_key_survives_a_late_deadline_under_pressure")),
    rule("eviction-keeps-deadline", "an evicted key keeps its deadline for concurrent writes", Test("dd-gossip", "a_write_that_is_concurrent_with_an_eviction_keeps_the_deadline")),
    rule("cache-key-takes-one-delete", "a key that needs no TTL to be evicted goes with its deadline", Test("dd-gossip", "a_cache_key_is_evicted_with_one_event")),
    rule("eviction-keeps-used-keys", "eviction prefers the keys that are used least", Test("dd-gossip", "popular_keys_outlast_a_scan")),
    rule("eviction-spares-new-keys", "a key that was just written outranks popular ones", Test("dd-gossip", "new_keys_survive_among_popular_ones")),
    rule("victims-are-checked-again", "a key that was used or persisted since it was drawn is not evicted", Test("dd-gossip", "a_victim_that_is_persisted_before_its_turn_stays")),
    rule("unused-keys-age", "keys that are no longer used lose their rank", Test("dd-gossip", "new_keys_survive_among_popular_ones")),
    rule("cache-evicts-before-serving", "a cache that starts above its limit evicts before it is ready", Test("dd-testkit/faults", "a_cache_that_restarts_with_a_lower_limit_refuses_no_session")),
    rule("cache-sheds-stalled-clients", "clients that don't read are disconnected before a cache shrinks far", Test("dd-testkit/faults", "a_cache_disconnects_clients_that_do_not_read_instead_of_shrinking")),
    rule("eviction-discounts-tombstones", "tombstones that wait for collection cause no evictions", Test("dd-gossip", "tiny_keys_are_not_all_evicted_while_their_tombstones_wait")),
    rule("backlog-yields-to-clients", "a node serves clients while it applies a backlog", Test("dd-extension", "other_tasks_run_while_a_backlog_is_applied")),
    rule("backpressure-counts-bytes", "a large value counts as several events when writers are paced", Test("dd-extension", "a_writer_of_large_values_stays_close_to_its_peer")),
    rule("members-share-cluster-clock", "all members use one cluster clock", Machines),
    rule("expiry-needs-compared-clock", "nothing expires by a clock that has not been compared with most members' clocks", Machines),
    rule("isolated-node-trusts-own-clock", "a node that hears from no peer for a while after starting trusts its own clock", Test("dd-gossip", "isolated_node_falls_back_to_its_local_clock_after_startup")),
    rule("clock-tie-prefers-previous-time", "of two clocks, the one that agrees with the previous time wins", Test("dd-gossip", "session_survives_when_the_only_peer_has_a_wrong_clock")),
    rule("clock-step-rewrites-deadlines", "deadlines that were written with a wrong clock are rewritten", Machines),
    rule("merge-never-shortens-life", "a deadline in a set-aside file does not apply to values that the cluster has", Test("dd-extension", "a_merge_never_shortens_the_life_of_what_the_cluster_has")),
    rule("write-repeats-unconfirmed-deadline", "until they are rewritten, a write to a key repeats its deadline", Test("dd-gossip", "increments_by_a_new_process_expire_with_the_key")),
    rule("delayed-clock-reading-is-ignored", "a delayed clock reading does not slow the cluster clock", Test("dd-gossip", "delayed_clock_reading_does_not_slow_the_cluster_clock")),
    rule("round-trip-bounds-clock-reading", "a requested clock reading may have been delayed by its whole round trip", Test("dd-gossip", "links_that_delay_every_frame_do_not_move_the_clock")),
    rule("delete-clearance-expires", "clearance to delete is valid for only a few seconds", Machines),
    rule("delete-clearance-needs-stable-membership", "clearance to delete is valid only if the membership has not changed since", Test("dd-gossip", "idle_key_is_kept_for_a_briefly_connected_node")),
    rule("absent-node-keeps-its-idle-keys", "idle keys that an absent node has are kept", Test("dd-gossip", "idle_key_is_kept_while_an_absent_node_may_write_it")),
    rule("claim-is-written-before-summing", "a claim is written before the claims are summed", Test("dd-gossip", "only_one_of_two_indirectly_connected_nodes_gets_the_last_ticket")),
    rule("claim-sums-majority-state", "the sum of claims is computed from a majority's state", Test("dd-gossip", "only_one_of_two_indirectly_connected_nodes_gets_the_last_ticket")),
    rule("lease-takes-only-what-fits", "a node leases only the part of a claim that fits in the budget", Budgets),
    rule("claim-returns-remainder", "the remainder of a claim is returned", Budgets),
    rule("lease-is-returned-on-shortage", "a node returns its lease when other nodes run short", Test("dd-gossip", "units_that_others_need_are_given_back")),
    rule("failed-count-carries-permits", "a permit that is cancelled after a failed count returns its units", Test("dd-extension", "permits_outlast_failed_counts")),
    rule("claims-queue", "a claim waits while too many barriers are pending", Test("dd-extension", "a_claim_waits_for_a_free_barrier")),
    rule("long-windows-have-small-leases", "a lease holds little of a long window's limit", Test("dd-extension", "a_lease_holds_at_most_a_twentieth_of_a_long_window")),
    rule("slow-client-has-a-spare-unit", "a rate limit's lease keeps a unit for a client that sends one request per second", Test("dd-testkit/faults", "a_slow_client_rarely_waits_for_a_lease")),
    rule("claim-covers-waiting-callers", "a claim is sized by the callers that are waiting", Test("dd-testkit/faults", "a_burst_shares_its_claims")),
    rule("competing-claims-are-not-spent", "a local count includes no units that other nodes are only claiming", Test("dd-testkit/faults", "a_short_wait_does_not_withhold_contested_units")),
    rule("rate-limit-falls-back-to-the-node", "`RateLimitLayer` can bound its wait, and then counts on the node", Test("dd-testkit/faults", "a_cut_off_node_serves_the_limit_and_does_not_stall")),
    rule("silent-member-is-not-awaited", "a change of a session does not wait for a member that has missed a wait", Test("dd-testkit/faults", "logins_wait_once_for_a_silent_member")),
    rule("cut-off-node-keeps-cookies", "`keep_cookies` fails an unknown session without a majority", Test("dd-extension", "a_cut_off_node_keeps_unknown_cookies_and_accepts_logins")),
    rule("session-dates-follow-the-store-clock", "the dates of web sessions follow a paused clock", Test("dd-extension", "an_active_user_stays_logged_in_on_a_paused_clock")),
    rule("session-writes-are-confirmed", "a change of a session waits for the connected members", Test("dd-extension", "the_next_request_sees_each_change_of_a_session")),
    rule("session-needs-its-creation", "a session is loaded only while the write that created it is live", Test("dd-extension", "a_concurrent_save_does_not_undo_a_logout_and_expires")),
    rule("session-copy-is-recent", "a node reads from a majority before it serves a session from an old copy", Test("dd-extension", "a_node_that_missed_a_logout_asks_before_it_serves_the_session")),
    rule("lease-ends-with-period", "a lease is valid only in its period", Test("dd-gossip", "a_count_voids_the_leases_of_other_nodes")),
    rule("reset-drops-leases", "a replica reset drops all leases", Test("dd-gossip", "reset_replica_loses_its_lease")),
    rule("gap-tracking-waits-for-votes", "a new cluster's first votes don't count as a loss of state", Test("dd-testkit/faults", "a_new_cluster_runs_its_job_in_the_first_period")),
    rule("memory-gap-closes-period", "nothing is claimed from a period that began before the cluster lost its state", Test("dd-gossip", "stock_needs_a_recount_after_a_majority_loses_its_state")),
    rule("concurrent-counts-close-stock", "two counts that did not see each other leave the stock uncounted", Test("dd-gossip", "counts_that_did_not_see_each_other_leave_the_stock_uncounted")),
    rule("recount-waits-for-all-members", "a recount waits until every member knows of the new period", Test("dd-gossip", "count_waits_for_partitioned_and_removed_members")),
    rule("removed-node-may-spend-lease", "a removed node may still spend its lease", Test("dd-gossip", "count_waits_for_partitioned_and_removed_members")),
    rule("small-range-difference-is-removed", "if a range differs by one or two events that are live only locally, they are removed", Test("dd-gossip", "one_fingerprint_identifies_two_removed_events")),
    rule("both-extra-events-are-removed", "if two events are live only locally, both are removed", Test("dd-gossip", "one_fingerprint_identifies_two_removed_events")),
    rule("vote-needs-catch-up", "a process that may have lost acknowledged writes has no vote until it has caught up", Test("dd-gossip", "nodes_starting_together_vote_after_hearing_from_all")),
    rule("quorum-read-waits-for-reported-events", "a quorum read waits for the events that peers reported after it began", Test("dd-gossip", "read_waits_until_the_events_of_peers_have_arrived")),
    rule("seal-needs-two-rounds", "sealing takes two rounds of requests to all members", Test("dd-gossip", "event_between_the_two_seal_rounds_prevents_sealing")),
    rule("connected-process-is-not-sealed", "a node that is connected to a process does not respond about it, which prevents sealing it", Test("dd-gossip", "node_connected_to_a_process_withholds_its_digest")),
    rule("seal-needs-all-views", "a node does not seal based on its own view alone", Test("dd-gossip", "event_between_the_two_seal_rounds_prevents_sealing")),
    rule("absent-member-blocks-seal", "an absent member blocks all sealing", Test("dd-gossip", "running_process_or_absent_member_prevents_sealing")),
    rule("silence-never-removes-member", "no member is removed for being silent", Test("dd-gossip", "silence_alone_never_removes_a_member")),
    rule("replacement-needs-lasting-majority", "the first link that heals does not let the minority side remove the others", Test("dd-gossip", "a_partition_that_heals_link_by_link_removes_no_member")),
    rule("answered-probe-ends-suspicion", "a member that answers probes does not stay suspect", Test("dd-gossip", "a_suspicion_ends_although_the_node_that_raised_it_has_crashed")),
    rule("known-members-survive-restart", "a restarted node remembers whom a lost member knew", Test("dd-gossip", "a_member_that_was_lost_before_two_restarts_is_replaced")),
    rule("regions-survive-restart", "a restarted node remembers the regions of members that are down", Test("dd-gossip", "a_silent_region_is_not_replaced_after_a_restart")),
    rule("surplus-survives-restart", "a restarted node remembers which members are exempt from replacement", Test("dd-gossip", "a_surplus_member_stays_exempt_until_the_size_is_corrected")),
    rule("smaller-size-replaces-no-member", "lowering the cluster size does not remove a member that is down", Test("dd-gossip", "a_restart_with_a_smaller_size_removes_no_member")),
    rule("stale-member-notes-are-ignored", "notes only apply to the member list of the same run", Test("dd-gossip", "notes_from_before_a_rollback_are_ignored")),
    rule("member-notes-have-checksum", "damaged notes on the members are ignored", Test("dd-gossip", "damaged_member_notes_are_rejected")),
    rule("removal-age-survives-restart", "a grace period continues after a restart", Test("dd-gossip", "a_grace_period_lasts_one_day_of_running_time")),
    rule("removal-age-is-learned-from-peers", "a node without notes continues the grace periods of its peers", Test("dd-gossip", "a_grace_period_is_handed_on_by_nodes_without_notes")),
    rule("removal-age-is-learned-from-peers", "a node without notes continues the grace periods of its peers", Test("dd-testkit/faults", "a_removal_ends_although_every_node_restarts_empty")),
    rule("reported-age-belongs-to-one-removal", "a peer that missed a second removal does not shorten its grace period", Test("dd-gossip", "a_peer_reports_only_the_age_of_the_removal_that_it_knows")),
    rule("removal-age-belongs-to-one-removal", "a member that is removed again gets a full grace period", Test("dd-gossip", "a_second_removal_does_not_inherit_the_age_of_the_first")),
    rule("known-members-survive-restart", "a restarted node remembers whom a lost member knew", Test("dd-testkit/faults", "a_lost_member_is_replaced_after_a_rolling_restart")),
    rule("surplus-survives-restart", "a restarted node remembers which members are exempt from replacement", Test("dd-testkit/faults", "a_cut_off_surplus_member_is_not_removed_after_a_rolling_restart")),
    rule("removal-age-survives-restart", "a grace period continues after a restart", Test("dd-testkit/faults", "a_removal_ends_although_no_process_outlasts_its_grace_period")),
    rule("removal-age-is-saved-periodically", "a grace period continues after a crash", Test("dd-testkit/faults", "a_removal_ends_although_no_process_outlasts_its_grace_period")),
    rule("failure-of-all-disks-is-reported", "the status warns when no member can persist", Test("dd-testkit/faults", "full_disks_are_reported_and_a_rolling_restart_keeps_the_writes")),
    rule("disk-failure-is-published-at-once", "peers learn of a failing disk within seconds", Test("dd-testkit/faults", "full_disks_are_reported_and_a_rolling_restart_keeps_the_writes")),
    rule("replacement-needs-uptime", "a node replaces another only after running for a minute", Machines),
    rule("read-replica-needs-distinct-name", "a read replica may not use a member's name", Machines),
    rule("removed-node-blocks-seal", "nothing is sealed while a removed node may return", Machines),
    rule("unjoined-node-does-not-seal", "a node that has not joined seals nothing", Test("dd-gossip", "a_node_that_has_not_joined_never_seals")),
    rule("leaver-ignores-newcomers", "a node that has left exchanges no data with a new node", Test("dd-gossip", "a_newcomer_that_only_met_a_leaving_node_merges_later")),
    rule("incomplete-cluster-delays-seal", "a cluster that lacks members waits a day before it seals", Test("dd-gossip", "nodes_that_ran_apart_for_less_than_a_day_merge")),
    rule("tombstones-end-wait-for-members", "a cluster that lacks members seals early if many tombstones need that", Test("dd-gossip", "many_deleted_counters_end_the_wait")),
    rule("foreign-seal-resets-nobody", "a seal only resets a replica with the same marks", Test("dd-gossip", "nodes_that_ran_apart_for_two_days_keep_their_data")),
    rule("foreign-marks-come-with-data", "foreign marks are only adopted with a complete sync", Test("dd-gossip", "a_mark_in_an_earlier_frame_does_not_make_a_seal_binding")),
    rule("foreign-seal-of-running-peer-is-refused", "a node refuses foreign data that seals one of its running peers", Test("dd-gossip", "a_restarted_member_of_an_idle_cluster_does_not_follow_a_stray")),
    rule("new-mark-has-no-effect", "a mark only counts once its cluster could have sealed", Test("dd-gossip", "an_outdated_node_that_happens_to_bootstrap_is_reset")),
    rule("loading-node-obeys-seals", "a loading node is reset although it lacks the marks", Test("dd-gossip", "an_emptied_node_that_writes_under_a_sealed_id_is_reset")),
    rule("loading-node-keeps-its-source", "a loading node is not reset by a peer that is foreign to its source", Test("dd-gossip", "an_outvoted_node_feeds_no_emptied_member")),
    rule("refused-peer-is-not-awaited", "nothing waits for a peer with foreign data", Test("dd-gossip", "quorums_and_expiry_do_not_wait_for_a_refused_member")),
    rule("refusal-ends-with-conflict", "a refused peer is accepted again when the marks match", Test("dd-gossip", "a_refusal_ends_when_the_missing_mark_arrives")),
    rule("outvoted-node-sends-no-data", "a node that most members refuse sends no data", Test("dd-gossip", "an_outvoted_node_feeds_no_emptied_member")),
    rule("outvoted-outlasts-restarts", "a node stays outvoted while a member restarts", Test("dd-gossip", "an_outvoted_node_feeds_no_emptied_member")),
    rule("outvoted-peer-blocks-no-request", "a request to an outvoted peer does not delay those to others", Test("dd-gossip", "an_outvoted_node_feeds_no_emptied_member")),
    rule("outdated-deletes-are-refused", "a cluster refuses a copy that has expired keys alone", Test("dd-gossip", "a_copy_is_refused_once_it_has_expired_a_key")),
    rule("restored-cluster-accepts-its-copy", "only processes from before a copy show that its cluster went on", Test("dd-gossip", "a_restored_cluster_accepts_a_copy_that_has_expired_a_key")),
    rule("seal-waits-after-leave", "nothing is sealed until the members have had time to learn that a node left", Test("dd-gossip", "sealing_waits_until_members_have_learned_that_a_node_left")),
    rule("leaver-blocks-seal-response", "a member abstains from a seal while it is connected to a node that left", Test("dd-gossip", "a_member_abstains_while_it_is_connected_to_a_node_that_left")),
    rule("removed-node-blocks-seal-response", "a node that knows that a removed node may return does not respond to seal requests", Test("dd-gossip", "writes_of_a_removed_node_are_merged_while_it_may_return")),
    rule("seal-covers-requested-events", "a seal covers the events that had been seen when the request was sent", Test("dd-gossip", "event_received_after_the_seal_request_prevents_sealing")),
    rule("adopting-seal-needs-its-events", "a node adopts a seal only if it has seen the sealed events", Test("crdt-core", "a_seal_is_adopted_only_if_the_same_events_were_seen")),
    rule("missing-sealed-events-reconcile", "a node that has seen none of the sealed events gets a reconciliation", Test("dd-gossip", "node_missing_all_sealed_events_gets_a_reconciliation")),
    rule("contradicting-seal-resets-replica", "a replica whose events contradict a seal is reset", Test("dd-gossip", "node_with_events_beyond_a_seal_is_reset")),
    rule("tombstone-waits-for-all-members", "a tombstone is kept until all members have it", Test("dd-gossip", "tombstones_stay_while_an_acknowledgement_is_missing")),
    rule("stalled-reconfirmation-asks-others", "a write quorum does not wait for a silent node while others have the write", Test("dd-gossip", "node_that_falls_silent_after_acknowledging_is_replaced")),
    rule("write-quorum-is-reconfirmed", "processes that acknowledged a write are asked to reconfirm it", Test("dd-gossip", "acknowledgements_from_non_overlapping_processes_do_not_add_up")),
    rule("dependent-pushes-apply-together", "pushes that depend on each other are applied together", Test("dd-gossip", "interdependent_pushes_apply_together")),
    rule("pushes-defer-anti-entropy", "anti-entropy with a peer is deferred while it pushes", Test("dd-gossip", "continuously_pushing_nodes_rarely_compare")),
    rule("confirmation-matches-its-request", "a write confirmation counts for the request that it names, not for later ones", Test("dd-gossip", "stale_response_confirms_nothing")),
    rule("response-covers-only-earlier-requests", "a response counts only for requests that were made before it", Test("dd-gossip", "response_does_not_count_for_reads_started_after_the_query")),
    rule("vote-needs-majority-state", "a process votes once it has what a majority of the others had", Test("dd-gossip", "majority_read_sees_a_majority_write_after_a_restart")),
    rule("removal-does-not-empower-new-nodes", "nodes that never had a vote do not stand in for a removed member", Test("dd-extension", "new_nodes_do_not_make_a_majority_after_a_removal")),
    rule("confirmation-covers-restarts", "a confirmation covers the node's writes from before a restart", Test("dd-testkit/faults", "a_confirmation_covers_the_writes_from_before_a_restart")),
    rule("departure-ends-vote", "a node that left or was removed earns its vote again", Test("dd-testkit/faults", "nodes_that_left_or_were_removed_return_without_their_votes")),
    rule("departure-ends-vote", "a data directory that records its node's departure opens without a vote", Test("dd-testkit/faults", "a_node_that_left_needs_no_peer_to_end_its_vote")),
    rule("successor-ends-vote", "a process whose name a newer one has used earns its vote again", Test("dd-testkit/faults", "the_old_process_of_a_replaced_node_loses_its_vote")),
    rule("successor-ends-restored-vote", "so does a replaced node that restarts from its old data directory", Test("dd-testkit/faults", "a_replaced_node_that_restarts_from_its_old_directory_loses_its_vote")),
    rule("other-voters-end-lone-vote", "a node that started alone earns its vote again when it meets other voters", Test("dd-testkit/faults", "the_vote_of_a_second_bootstrap_does_not_count_in_the_cluster")),
    rule("ended-vote-leaves-the-disk", "a vote that has ended is removed from the data file", Test("dd-testkit/faults", "an_ended_vote_does_not_return_with_a_restart")),
    rule("quorum-needs-same-members", "a peer only counts while it has the same members", Test("dd-testkit/faults", "an_answer_does_not_count_ahead_of_the_answering_nodes_roster")),
    rule("quorum-test-counts-votes", "a node knows when too few members can vote", Test("dd-testkit/faults", "limiters_fail_at_once_and_the_status_says_why_if_votes_are_missing")),
    rule("majority-expires-before-evicting", "a majority frees expired values even if it could evict", Test("dd-testkit/faults", "a_cache_keeps_its_size_beside_expiring_sessions_after_a_crash")),
    rule("pressure-skips-slow-members", "under pressure, expiry does not wait for a member that answers late", Test("dd-testkit/faults", "a_member_that_answers_late_does_not_stop_expiry")),
    rule("reports-are-relayed", "peers pass on the context report of a counter's writer", Test("dd-testkit/faults", "counter_tombstones_are_collected_across_a_broken_link")),
    rule("counter-tombstone-skips-other-members", "a counter's tombstone waits only for the reports of its writers", Test("dd-testkit/faults", "counter_tombstones_do_not_wait_for_a_loading_member")),
    rule("new-nodes-do-not-form-majority", "nodes that never had a vote do not turn a minority into a majority", Test("dd-extension", "new_nodes_do_not_make_a_minority_a_majority")),
    rule("leaving-node-holds-nothing", "a node that is leaving does not count in another node's hand-over", Test("dd-extension", "nodes_that_leave_at_once_never_take_confirmed_writes_with_them")),
    rule("hand-over-counts-disks", "a copy that a member's disk lacks does not count in a hand-over", Test("dd-gossip", "a_hand_over_counts_what_is_on_the_disks")),
    rule("disk-mode-peer-counts-its-disk", "a peer that keeps its vote through a crash only counts for what is on its disk", Test("dd-testkit/faults", "a_node_that_keeps_its_vote_is_not_counted_for_a_copy_in_memory")),
    rule("leave-waits-for-permits", "a node with open permits does not leave unnoticed by recounts", Test("dd-extension", "leave_waits_for_open_permits_and_grants_no_more")),
    rule("batch-includes-unreported-changes", "a subscription's batch includes every change in its snapshot", Test("dd-extension", "batch_includes_the_keys_that_are_not_marked_yet")),
    rule("owner-accepts-explicit-delete", "an owner gives up a key that another node deleted explicitly", Test("dd-gossip", "owner_releases_a_key_that_another_node_deletes_explicitly")),
    rule("only-orphaned-keys-are-deleted", "only keys owned by dead nodes are deleted", Test("dd-gossip", "owned_keys_of_a_dead_node_are_deleted_while_a_member_is_absent")),
    rule("removed-node-rejoins-as-new-generation", "a removed node that is still running rejoins with a new generation", Test("dd-gossip", "removed_node_is_notified_despite_total_packet_loss")),
    rule("later-generation-wins", "the later generation wins, whatever the state of the earlier one", UnitTest("dd-gossip/membership", "roster_join_is_order_independent")),
    rule("mutual-seal-resets-one-side", "if two sides have sealed each other, one is reset", Test("dd-gossip", "one_side_survives_when_two_sides_sealed_each_other")),
    rule("lost-delete-resets-read-replica", "a read replica is reset if a removal that it has seen was lost elsewhere", Test("dd-gossip", "read_replica_with_a_removal_outside_a_seal_resets_immediately")),
    rule("tombstones-skip-remote-region-contexts", "tombstone collection does not wait for the context of each member in another region", Test("dd-gossip", "tombstones_do_not_wait_for_each_member_of_another_region")),
    rule("counter-tombstones-query-remote-regions", "members in other regions are asked for their contexts while counter tombstones are pending", Test("dd-gossip", "contributor_to_a_removed_counter_is_queried_promptly")),
    rule("only-gateway-queries-remote-region", "only the gateway queries members in another region", Test("dd-gossip", "backlog_crosses_once_per_region")),
    rule("one-gateway-fetches-backlog", "one gateway fetches a region's backlog, instead of each node fetching from its origin", Test("dd-gossip", "backlog_from_several_regions_crosses_once")),
    rule("late-events-bypass-gateway", "events that no gateway delivers are requested directly after a delay", Test("dd-gossip", "events_arrive_when_only_the_gateway_is_partitioned")),
    rule("silent-region-is-not-replaced", "no member is replaced while its whole region is silent", Test("dd-gossip", "members_of_an_unreachable_region_are_not_replaced")),
    rule("join-needs-full-roster", "a new node has joined once it knows all members that another node knows", Test("dd-gossip", "newcomer_joins_only_with_the_full_roster")),
    rule("newcomers-do-not-join-each-other", "nodes that are still looking for a cluster do not join each other", Test("dd-gossip", "newcomers_do_not_join_through_each_other")),
    rule("newcomer-roster-does-not-join", "nor does a node join through such a node that runs the first release", Test("dd-gossip", "a_newcomer_of_the_first_release_is_not_the_cluster")),
    rule("reset-syncs-from-reporting-peer", "a reset replica syncs from the peer that caused the reset", Test("dd-gossip", "reset_replica_resyncs_from_the_node_that_revealed_the_conflict")),
    rule("hello-survives-reset", "a hello from before a reset remains valid", Test("dd-gossip", "late_hello_from_before_a_reset_is_tolerated")),
    rule("minority-deletes-no-orphans", "only a strict majority deletes the keys of dead nodes", Test("dd-testkit/faults", "an_even_split_deletes_no_services")),
    rule("survivor-of-pair-deletes-orphans", "the survivor of two members needs no majority to delete owned keys", Test("dd-gossip", "survivor_of_a_pair_deletes_the_keys_of_the_other")),
    rule("orphans-wait-for-answers", "the grace period for owned keys starts when a majority has answered", Test("dd-gossip", "grace_period_starts_when_a_majority_answers")),
    rule("peers-agree-on-orphans", "owned keys stay while a peer considers their owner alive", Test("dd-gossip", "keys_stay_while_a_peer_considers_their_owner_alive")),
    rule("minority-hides-orphans", "a node without a majority hides the keys of dead nodes", Test("dd-testkit/faults", "the_last_survivor_lists_no_dead_services")),
    rule("minority-renews-owned-keys", "nodes that are cut off together write their owned keys again", Test("dd-testkit/faults", "two_nodes_that_return_together_keep_each_others_services")),
    rule("sealed-owner-loses-its-keys", "keys are deleted even if no process remembers their owner", Test("dd-gossip", "owned_keys_are_deleted_by_a_process_that_never_knew_the_owner")),
    rule("orphaned-keys-are-deleted", "keys owned by dead nodes are deleted", Test("dd-gossip", "owned_keys_are_deleted_even_after_the_owner_is_forgotten")),
    rule("isolated-node-announces-itself", "a node that considers all others down announces itself to its connected peers", Test("dd-gossip", "mutually_down_nodes_recover_over_existing_connections")),
    rule("reset-keeps-owned-keys", "a reset replica starts with the keys that its process owns", Test("dd-gossip", "owned_key_keeps_its_content_when_written_before_catch_up_after_a_reset")),
    rule("seal-needs-stable-membership", "seal responses are valid only if the membership has not changed since", Test("dd-gossip", "rejects_seal_responses_that_match_no_request")),
    rule("empty-replica-waits-for-live-members", "an empty replica is not ready until it has met all running members", Test("dd-gossip", "two_empty_nodes_do_not_mistake_each_other_for_the_cluster")),
    rule("refused-node-does-not-start-alone", "a node that the members refuse does not start alone", Test("dd-gossip", "refused_node_does_not_start_alone_but_a_ready_one_stays_ready")),
    rule("tombstone-copies-few-gaps", "a tombstone leaves out the gaps that concern other paths", Test("dd-gossip", "removals_during_an_interrupted_sync_stay_small_and_replicate")),
    rule("sync-leaves-few-gaps", "the rest of a sync that has left many gaps is staged", Test("dd-gossip", "interrupted_syncs_of_overwritten_keys_leave_few_gaps")),
    rule("empty-replica-waits-for-known-events", "an empty replica is not ready while a peer is known to have events", Test("dd-gossip", "empty_replica_is_not_caught_up_while_a_peer_has_events")),
    rule("rollback-is-reported", "a replica whose state was rolled back reports this, so that it is reset", Test("dd-gossip", "process_with_rolled_back_memory_reports_the_loss_and_continues")),
    rule("removal-cuts-inherited-runs", "a removal cuts an heir's run as it cut the runs that the heir inherited", Test("dd-gossip", "removal_concurrent_with_inheritance_stays_effective")),
    rule("reported-context-counts-once-received", "a peer's reported context counts once all of its events have arrived", Test("dd-gossip", "inheritance_waits_for_missing_events")),
    rule("heir-tombstone-is-retained", "an heir's tombstone is kept for an hour, for nodes that restart from an older disk", Test("dd-gossip", "removal_after_restoring_an_old_disk_subtracts_the_observed_amount")),
    rule("heir-tombstone-waits-for-absent-members", "the tombstone of an heir, or of a dead process's increments, waits indefinitely for absent members", Machines),
    rule("read-replica-refuses-stale-source", "a read replica accepts nothing from a node that is missing events that it has", Test("dd-gossip", "read_replica_ignores_a_source_that_is_behind_it")),
    rule("read-replica-needs-caught-up-source", "a read replica does not sync from a node that has not caught up", Test("dd-gossip", "read_replica_keeps_its_state_while_its_source_catches_up")),
    rule("read-replica-resets-only-for-current-source", "a read replica is reset only for events that its current source is missing", Test("dd-gossip", "read_replica_without_a_source_keeps_its_state")),
    rule("read-replica-identifies-itself", "a read replica identifies itself as such to every node", Test("dd-gossip", "member_does_not_wait_for_a_read_replica_that_it_does_not_serve")),
    rule("read-replica-never-confirms", "a read replica never confirms writes", Test("dd-gossip", "read_replica_with_a_member_name_confirms_nothing")),
    rule("read-replica-follows-cluster-clock", "a read replica follows the cluster clock", Test("dd-gossip", "read_replica_hides_expired_keys_by_the_cluster_clock")),
    rule("tombstones-skip-read-replicas", "tombstone collection does not wait for read replicas", Test("dd-gossip", "tombstone_collection_does_not_wait_for_read_replicas")),
    rule("unsealed-events-are-set-aside", "a file with events that a seal does not cover is kept", Test("dd-gossip", "a_file_with_events_that_a_seal_does_not_cover_is_kept")),
    rule("resumed-incarnation-is-later", "a resumed process gets a later incarnation than its predecessors, whatever its clock says", Test("dd-gossip", "resumed_process_gets_a_later_incarnation_regardless_of_its_clock")),
    rule("members-are-persisted", "the member list is persisted", Test("dd-extension", "full_cluster_restart_keeps_all_data")),
    rule("seal-reports-only-persisted-events", "a node reports only the persisted events of a dead incarnation", Test("dd-gossip", "unpersisted_events_prevent_sealing")),
    rule("tombstones-wait-for-disk", "tombstones are kept until they are on disk", Test("dd-gossip", "tombstones_wait_for_a_working_disk_but_not_for_a_sick_one")),
    rule("reconciliation-forces-snapshot", "a reconciliation forces a new snapshot file", Test("dd-gossip", "a_delete_that_arrives_by_reconciliation_is_persisted")),
    rule("file-is-removed-only-if-superseded", "a file is removed only if another file has its events", Test("dd-gossip", "a_file_with_events_that_a_seal_does_not_cover_is_kept")),
    rule("commit-needs-fsync", "a commit counts only after fsync", Disks),
    rule("loaded-file-needs-fsync", "a loaded file counts only after fsync", Test("dd-gossip", "restored_state_survives_power_loss")),
    rule("startup-bypasses-page-cache", "startup reads from the disk, not from page cache left by a failed fsync", Test("dd-gossip", "commit_is_truncated_after_a_failed_fsync")),
    rule("failed-fsync-is-truncated", "data that an fsync failed to write is truncated", Test("dd-gossip", "commit_is_truncated_after_a_failed_fsync")),
    rule("replies-wait-for-a-fence", "the primary holds replies, errors and messages until a fence has passed", Test("dd-testkit/faults", "a_cut_off_primary_closes_its_connections_without_a_reply")),
    rule("fence-confirms-writes", "a fence waits until a majority has the primary's writes", Test("dd-testkit/faults", "a_reply_waits_until_a_majority_has_stored_the_write")),
    rule("fence-reads-the-term", "a fence reads the term from a majority", Test("dd-testkit/faults", "a_cut_off_primary_closes_its_connections_without_a_reply")),
    rule("commands-need-a-fresh-fence", "the primary runs commands only shortly after a fence", Test("dd-testkit/faults", "a_primary_that_wakes_from_a_pause_runs_no_buffered_command")),
    rule("abandoned-commands-are-not-admitted", "the input of a client that left during a fence is discarded", Test("dd-testkit/faults", "a_pop_does_not_run_for_a_client_that_gave_up_waiting")),
    rule("blocking-pops-skip-the-fence", "replies to `BLPOP` and `BRPOP` are not held", Test("dd-testkit/faults", "a_blocking_pop_is_delivered_twice_rather_than_lost")),
    rule("failed-fence-is-retried", "a failed fence is repeated", Test("dd-testkit/faults", "a_short_outage_only_delays_replies")),
    rule("failing-primary-resigns", "a primary resigns if its fences keep failing", Test("dd-testkit/faults", "a_cut_off_primary_closes_its_connections_without_a_reply")),
    rule("end-of-term-closes-connections", "the end of a term closes its connections", Test("dd-testkit/faults", "a_cut_off_primary_closes_its_connections_without_a_reply")),
    rule("stopping-primary-releases-replies", "a stopping primary answers the commands that it has run", Test("dd-testkit/faults", "a_planned_stop_hands_over_at_once_and_leaves_no_late_write")),
    rule("primary-announces-resignation", "a stopping primary marks its term as resigned", Test("dd-testkit/faults", "a_planned_stop_hands_over_at_once_and_leaves_no_late_write")),
    rule("new-term-outlasts-failure-detector", "after a heal, a node waits before it believes that the primary is down", Test("dd-testkit/faults", "a_heal_does_not_depose_the_primary_of_the_majority")),
    rule("audible-primary-is-not-deposed", "a node that hears from the primary ignores a stale report that it is down", Test("dd-testkit/faults", "a_heal_does_not_depose_the_primary_of_the_majority")),
    rule("guard-waits-for-a-fence", "a candidate leads only once a majority has confirmed its term", Test("dd-extension", "a_campaign_that_is_cancelled_after_its_claim_resigns")),
    rule("unconfirmed-leader-steps-down", "the leader of a role steps down after 5 s without a majority", Test("dd-extension", "a_cut_off_leader_steps_down_before_its_successor_starts")),
    rule("successor-waits-for-step-down", "a role is taken over only after its leader had time to step down", Test("dd-extension", "a_cut_off_leader_steps_down_before_its_successor_starts")),
    rule("broken-link-keeps-the-leader", "a leader that another member reaches is not deposed", Test("dd-extension", "one_broken_link_does_not_depose_the_leader")),
    rule("query-expedites-pushes", "a node pushes its writes at once when a quorum read will wait for them", Test("dd-testkit/faults", "a_fence_does_not_wait_for_the_push_interval_of_other_nodes")),
    rule("connections-are-forwarded-once", "a forwarded connection is only served by the process that it names", Test("dd-testkit/faults", "a_forwarded_connection_only_reaches_the_process_that_it_names")),
    rule("forwarder-passes-on-last-replies", "a forwarder copies the replies in flight before it closes", Test("dd-testkit/faults", "a_stopping_forwarder_passes_on_a_job_that_is_in_flight")),
    rule("forwarder-discards-abandoned-commands", "a forwarder does not copy the input of a closed connection", Test("dd-testkit/faults", "a_forwarder_that_wakes_from_a_pause_discards_abandoned_commands")),
    rule("down-forwarder-loses-its-connections", "the primary closes the connections of a forwarder that is down", Test("dd-testkit/faults", "the_blocked_clients_of_a_forwarder_that_is_down_take_no_jobs")),
    rule("blocked-client-prefers-earlier-keys", "a blocked client pops from the first of its keys that has data", Test("dd-extension/redis", "a_blocked_client_prefers_a_key_whose_change_is_not_reported_yet")),
    rule("blocked-clients-need-a-fresh-fence", "the primary serves a blocked client only while it may run commands", Test("dd-testkit/faults", "a_blocked_client_is_only_served_after_a_fresh_fence")),
    rule("primary-quorum-exceeds-half-of-nodes", "the primary's quorums exceed half of the configured cluster size", Test("dd-testkit/faults", "a_lone_member_of_three_is_no_majority")),
    rule("forwarder-resets-its-connection", "a forwarder discards the commands that it could not deliver", UnitTest("dd-extension/redis", "a_dropped_connection_to_the_primary_is_reset")),
    rule("remote-changes-invalidate-caches", "changes by other nodes and by expiry invalidate the caches of clients", Test("dd-extension/redis", "a_write_on_any_node_invalidates_the_caches_on_all")),
    rule("read-during-a-write-is-invalidated", "a key that changes while a client reads it is invalidated", UnitTest("dd-extension/redis/commands", "a_key_that_changed_since_the_snapshot_is_invalidated_at_once")),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sabotage::named_tests::{locate, sources};

    #[test]
    fn listed_rules_match_those_in_the_code() {
        let folders = [
            "crdt-core",
            "dd-gossip",
            "dd-transport-quic",
            "dd-extension",
        ];
        let files =
            folders.map(|folder| sources(&dd_processes::cargo::root().join(folder)).unwrap());
        let files = files.iter().flatten();
        let asked = files.flat_map(|(_, code)| code.split("holds!(").skip(1));
        let asked =
            asked.filter_map(|rest| Some(rest.trim_start().strip_prefix('"')?.split_once('"')?.0));
        let asked: BTreeSet<&str> = asked.collect();
        let listed: BTreeSet<&str> = MUTANTS.iter().map(|mutant| mutant.name).collect();
        let differ: Vec<_> = asked.symmetric_difference(&listed).collect();
        assert!(
            differ.is_empty(),
            "only listed, or only in the code: {differ:?}"
        );
        let entries = BTreeSet::from_iter(MUTANTS.iter().map(|m| (m.name, m.found_by)));
        assert_eq!(entries.len(), MUTANTS.len(), "duplicate entry");
    }

    #[test]
    fn referenced_tests_exist() {
        locate(&Vec::from_iter(MUTANTS)).unwrap();
    }
}
