//! The replication rules that can be disabled, each with the check that detects its absence.
//!
//! The code refers to a rule by name at the place that implements it: `holds!("adopt-context-after-last-piece")`.

use std::fmt;

use FoundBy::{Budgets, Deadlines, Disks, Machines, Simulator, Test, UnitTest};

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
    /// The key expiry simulator.
    Deadlines,
    /// The named histories of the faulty-machine simulator.
    Machines,
    /// The faulty-machine simulator, with clients that buy tickets.
    Budgets,
    /// An integration test, given as package and test name. Used for rules that the simulator
    /// rarely or never exercises.
    Test(&'static str, &'static str),
    /// A unit test, given as package and test name.
    UnitTest(&'static str, &'static str),
}

impl fmt::Display for FoundBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Simulator => Ok(()),
            Disks => f.write_str("; with disks"),
            Deadlines => f.write_str("; with the lives of keys"),
            Machines => f.write_str("; with machines that misbehave"),
            Budgets => f.write_str("; with a sale of tickets"),
            Test(_, name) | UnitTest(_, name) => write!(f, "; found by the test {name}"),
        }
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
    rule("path-travels-with-its-tombstones", "tombstones and dots of a path travel together", Simulator),
    rule("piece-carries-ancestor-tombstones", "a piece carries the tombstones above its path", Simulator),
    rule("incoming-dots-respect-tombstones", "a dot that arrives is held against the tombstones at and above its path", Simulator),
    rule("adopt-context-after-last-piece", "the sender's context is taken over after the last piece, not before", Simulator),
    rule("split-piece-applies-atomically", "a piece that goes in several messages takes effect as one", Simulator),
    rule("rebased-sync-sends-changes", "a sync that goes on from a later view brings what changed", Simulator),
    rule("rebase-needs-uncollected-tombstones", "it does so only if nothing was forgotten that the peer lacks", Simulator),
    rule("rebase-needs-remaining-old-events", "a sync goes on from later views only while there is something old to be sent", Test("dd-gossip", "sync_ends_under_continuous_writes")),
    rule("side-push-ignores-data-in-flight", "what goes aside does not count on what is still under way", Simulator),
    rule("lost-frame-prevents-context-adoption", "a lost frame forbids the takeover", Simulator),
    rule("collect-needs-remover-context", "a record is forgotten only when all that its maker had seen is known", Simulator),
    rule("collection-raises-floor", "what was forgotten raises a floor", Simulator),
    rule("receiver-joins-sender-floor", "a receiver joins the sender's floor to its own", Simulator),
    rule("floor-precedes-first-piece", "a session states the sender's floor before its first piece", Test("dd-gossip", "the_floor_comes_before_the_first_piece")),
    rule("reconciliation-commits-atomically", "a reconciliation becomes visible in one commit", Simulator),
    rule("peer-state-dies-with-process", "what is known of a peer's process dies with it", Simulator),
    rule("tombstone-covers-only-seen-events", "a record names what its maker had seen and no more", Simulator),
    rule("tombstone-absorbs-only-subsets", "a record absorbs another only if it says all that the other says", Simulator),
    rule("removal-cuts-counter-runs", "a removal cuts the runs of counters instead of killing their newest dots", Simulator),
    rule("cuts-include-related-tombstones", "a record's cuts include those of the tombstones at, above and under it", Simulator),
    rule("counter-tombstone-waits-for-all", "the tombstone of a counter waits until all know of it, and what each had by then is here", Simulator),
    rule("reconciliation-sends-cuts", "a reconciliation brings the cuts of runs that are known", Test("dd-gossip", "reconciliation_sends_cuts_of_runs_that_the_peer_has")),
    rule("transaction-is-one-unit", "what a transaction ties together is one unit", Simulator),
    rule("overlapping-transactions-are-linked", "transactions that share a path are tied to each other", Simulator),
    rule("transaction-links-ancestor-tombstones", "a transaction is tied to the tombstones above its paths", Simulator),
    rule("links-travel-with-pieces", "links travel with the pieces, for whoever passes these on", Simulator),
    rule("transaction-kept-until-replicated", "a transaction is kept until every replica has its events", Simulator),
    rule("collected-transaction-raises-floor", "what was forgotten of a transaction raises the floor", Simulator),
    rule("reconciliation-sends-transactions", "a reconciliation brings the transactions", Simulator),
    rule("push-sends-transactions-first", "a push brings its transactions before its events", Simulator),
    rule("push-waits-for-dependencies", "a push waits for what it builds on", Simulator),
    rule("gateway-push-waits-for-named-events", "what a gateway brings waits for the events that it only names", Test("dd-gossip", "gateway_push_waits_for_dependencies_from_other_nodes")),
    rule("void-events-are-not-claimed-early", "a void event is not claimed because a later one came", Simulator),
    rule("reconciliation-removes-dropped-events", "a reconciliation kills what the sender knew and no longer has", Simulator),
    rule("single-key-transaction-is-atomic", "a transaction at one key is one as well", Simulator),
    rule("new-value-clears-old-ttl", "a write that begins the life of a key says that it has no end, if the key had a word about that", Test("dd-gossip", "delayed_deadline_does_not_expire_a_recreated_key")),
    rule("new-value-clears-ttl-of-absent-member", "it says so too while a member is away", Deadlines),
    rule("delete-keeps-deadline", "a delete leaves the deadline of a key", Deadlines),
    rule("delete-removes-persist-record", "a delete takes the word along that a key has no end", Test("dd-gossip", "expiry_record_is_deleted_with_its_key")),
    rule("clearing-waits-for-all-members", "an ended key is cleared once every member has said what it has", Deadlines),
    rule("clearance-must-follow-expiry", "members have said so after the key ended", Test("dd-gossip", "key_that_expires_after_the_delete_barrier_waits_for_the_next")),
    rule("absent-member-keeps-deadlines", "while a member is away, ended values leave their deadline", Deadlines),
    rule("absent-member-keeps-its-expired-values", "while a member is away, ended values stay that it has", Machines),
    rule("persist-writes-expiry-record", "a deadline that is taken back leaves a word", Deadlines),
    rule("members-share-cluster-clock", "all members reckon with one clock", Deadlines),
    rule("expiry-needs-compared-clock", "nothing ends by a clock that was not compared with those of most members", Machines),
    rule("isolated-node-trusts-own-clock", "who has heard nobody for a while since its start goes by its own clock", Test("dd-gossip", "isolated_node_falls_back_to_its_local_clock_after_startup")),
    rule("clock-tie-prefers-previous-time", "of two clocks the one counts that agrees with the time before", Test("dd-gossip", "session_survives_when_the_only_peer_has_a_wrong_clock")),
    rule("clock-step-rewrites-deadlines", "deadlines that were written by such a clock are said anew", Machines),
    rule("write-repeats-unconfirmed-deadline", "until then a write to a key says its deadline again", Test("dd-gossip", "increments_by_a_new_process_expire_with_the_key")),
    rule("delayed-clock-reading-is-ignored", "a statement of a clock that waited somewhere does not make the clock slow", Test("dd-gossip", "delayed_clock_reading_does_not_slow_the_cluster_clock")),
    rule("delete-clearance-expires", "answers about what may be deleted count for some seconds", Machines),
    rule("delete-clearance-needs-stable-membership", "such answers count only if nobody came or went since", Test("dd-gossip", "idle_key_is_kept_for_a_briefly_connected_node")),
    rule("absent-node-keeps-its-idle-keys", "while a node is away, idle keys stay that it has", Test("dd-gossip", "idle_key_is_kept_while_an_absent_node_may_write_it")),
    rule("claim-is-written-before-summing", "a claim is written before anything is added up", Budgets),
    rule("claim-sums-majority-state", "what a majority has is added up", Test("dd-gossip", "only_one_of_two_indirectly_connected_nodes_gets_the_last_ticket")),
    rule("lease-takes-only-what-fits", "a node uses of a claim only what fits", Budgets),
    rule("claim-returns-remainder", "the rest of a claim is given back", Budgets),
    rule("lease-is-returned-on-shortage", "a node gives back what it has when others are short", Test("dd-gossip", "units_that_others_need_are_given_back")),
    rule("lease-ends-with-period", "a hand counts only in its period", Test("dd-gossip", "a_count_voids_the_leases_of_other_nodes")),
    rule("reset-drops-leases", "a replica that is made anew has nothing in hand", Test("dd-gossip", "reset_replica_loses_its_lease")),
    rule("memory-gap-closes-period", "nothing is claimed of a period that began before a gap in the memory of the cluster", Test("dd-gossip", "stock_needs_a_recount_after_a_majority_loses_its_state")),
    rule("recount-waits-for-all-members", "every member knows of a new period before the books are read", Test("dd-gossip", "count_waits_for_partitioned_and_removed_members")),
    rule("removed-node-may-spend-lease", "a node that was removed may still spend what it had", Test("dd-gossip", "count_waits_for_partitioned_and_removed_members")),
    rule("late-events-need-sender-confirmation", "what came while ranges were compared lives only if the sender brings it", Test("dd-gossip", "removed_event_arriving_during_a_reconciliation_does_not_survive")),
    rule("small-range-difference-is-removed", "of a range that differs in an event or two which are live here alone, those are dead", Simulator),
    rule("both-extra-events-are-removed", "of two which are live here alone, both are dead", Test("dd-gossip", "one_fingerprint_identifies_two_removed_events")),
    rule("vote-needs-catch-up", "a process that may have lost what its node acknowledged has no vote until it has caught up", Simulator),
    rule("quorum-read-waits-for-reported-events", "a read waits until what others stated after it was asked is here", Simulator),
    rule("seal-needs-two-rounds", "all are asked twice before anything is sealed", Test("dd-gossip", "event_between_the_two_seal_rounds_prevents_sealing")),
    rule("connected-process-is-not-sealed", "whoever is connected to a process says nothing of it, so that it is not sealed", Test("dd-gossip", "node_connected_to_a_process_withholds_its_digest")),
    rule("seal-needs-all-views", "nothing is sealed on one's own view of what was seen", Simulator),
    rule("absent-member-blocks-seal", "a member that is away keeps everything from being sealed", Test("dd-gossip", "running_process_or_absent_member_prevents_sealing")),
    rule("silence-never-removes-member", "nobody is removed for being silent", Test("dd-gossip", "silence_alone_never_removes_a_member")),
    rule("replacement-needs-uptime", "a node takes the place of another when it has run for a minute", Machines),
    rule("read-replica-needs-distinct-name", "no reader has the name of a member", Machines),
    rule("removed-node-blocks-seal", "nothing is sealed while a node that was removed may return", Machines),
    rule("removed-node-blocks-seal-response", "who knows that a removed node may return says nothing of what was seen", Test("dd-gossip", "writes_of_a_removed_node_are_merged_while_it_may_return")),
    rule("seal-covers-requested-events", "what is sealed is what was seen when the question was asked", Test("dd-gossip", "event_received_after_the_seal_request_prevents_sealing")),
    rule("adopting-seal-needs-its-events", "a seal is taken over only by who has seen what was sealed", Test("crdt-core", "a_seal_is_adopted_only_if_the_same_events_were_seen")),
    rule("missing-sealed-events-reconcile", "who has seen nothing of what was sealed gets a reconciliation", Test("dd-gossip", "node_missing_all_sealed_events_gets_a_reconciliation")),
    rule("contradicting-seal-resets-replica", "who has seen something else than what was sealed is made anew", Test("dd-gossip", "node_with_events_beyond_a_seal_is_reset")),
    rule("tombstone-waits-for-all-members", "a removal is remembered until all members have it", Test("dd-gossip", "tombstones_stay_while_an_acknowledgement_is_missing")),
    rule("write-quorum-is-reconfirmed", "processes that acknowledged a write are asked once more", Test("dd-gossip", "acknowledgements_from_non_overlapping_processes_do_not_add_up")),
    rule("dependent-pushes-apply-together", "pushes that build on each other take effect together", Test("dd-gossip", "interdependent_pushes_apply_together")),
    rule("pushes-defer-anti-entropy", "a peer is seldom compared with while it pushes", Test("dd-gossip", "continuously_pushing_nodes_rarely_compare")),
    rule("confirmation-matches-its-request", "an answer about a write counts for the question that it names, and for none that is later", Test("dd-gossip", "stale_response_confirms_nothing")),
    rule("response-covers-only-earlier-requests", "an answer counts for who asked before it, and for nobody later", Test("dd-gossip", "response_does_not_count_for_reads_started_after_the_query")),
    rule("vote-needs-majority-state", "a process votes when it has what a majority of the others had", Test("dd-gossip", "s26_majority_read_sees_a_majority_write_after_a_restart")),
    rule("new-nodes-do-not-form-majority", "nodes that never had a vote do not make a minority a majority", Test("dd-extension", "new_nodes_do_not_make_a_minority_a_majority")),
    rule("majority-counts-all-members", "a majority is one of all members, not of those that are connected", Test("dd-extension", "a_node_that_is_down_counts_in_majorities_until_it_is_removed")),
    rule("owner-accepts-explicit-delete", "the owner lets go of a key that another node deleted on purpose", Test("dd-gossip", "owner_releases_a_key_that_another_node_deletes_explicitly")),
    rule("owner-restores-its-keys", "the owner writes its keys again that others deleted", Test("dd-extension", "owned_keys_return_after_a_partition_heals")),
    rule("owner-deletes-previous-process-keys", "what a former process of the owner left goes", Test("dd-extension", "restarted_node_starts_without_its_previous_owned_keys")),
    rule("only-orphaned-keys-are-deleted", "only what dead nodes owned is deleted", Test("dd-extension", "node_failure_deletes_only_its_owned_keys")),
    rule("down-member-stays-in-roster", "who is down stays a member, and is told of", Test("dd-gossip", "failed_node_is_down_but_stays_a_member")),
    rule("removed-node-rejoins-as-new-generation", "whoever was removed and runs begins a new life", Test("dd-gossip", "removed_node_is_notified_despite_total_packet_loss")),
    rule("later-generation-wins", "of two lives the later one wins, whatever became of the earlier", UnitTest("dd-gossip", "roster_join_is_order_independent")),
    rule("mutual-seal-resets-one-side", "of two sides that sealed each other one is made anew", Test("dd-gossip", "one_side_survives_when_two_sides_sealed_each_other")),
    rule("lost-delete-resets-read-replica", "a reader begins anew if a removal that it has seen is lost elsewhere", Test("dd-gossip", "read_replica_with_a_removal_outside_a_seal_resets_immediately")),
    rule("tombstones-skip-remote-region-contexts", "tombstones do not wait until each member of another region has stated its context", Test("dd-gossip", "tombstones_do_not_wait_for_each_member_of_another_region")),
    rule("counter-tombstones-query-remote-regions", "members of other regions are asked for their contexts while tombstones of counters wait", Test("dd-gossip", "contributor_to_a_removed_counter_is_queried_promptly")),
    rule("only-gateway-queries-remote-region", "members of another region are asked by the gateway alone", Test("dd-gossip", "backlog_crosses_once_per_region")),
    rule("one-gateway-fetches-backlog", "one gateway fetches what a region missed, and not each from its source", Test("dd-gossip", "backlog_from_several_regions_crosses_once")),
    rule("late-events-bypass-gateway", "events that no gateway brings are asked for after a while", Test("dd-gossip", "events_arrive_when_only_the_gateway_is_partitioned")),
    rule("silent-region-is-not-replaced", "no member is replaced while nobody of its region answers", Test("dd-gossip", "members_of_an_unreachable_region_are_not_replaced")),
    rule("join-needs-full-roster", "a newcomer has joined when it knows all members that another knows", Test("dd-gossip", "newcomer_joins_only_with_the_full_roster")),
    rule("newcomers-do-not-join-each-other", "nodes that look for a cluster and meet each other have joined none", Test("dd-gossip", "newcomers_do_not_join_through_each_other")),
    rule("reset-syncs-from-reporting-peer", "a replica that begins anew learns from the node that knew why", Test("dd-gossip", "reset_replica_resyncs_from_the_node_that_revealed_the_conflict")),
    rule("hello-survives-reset", "a hello from before a replica was made anew counts", Test("dd-gossip", "late_hello_from_before_a_reset_is_tolerated")),
    rule("orphaned-keys-are-deleted", "what dead nodes owned is deleted", Simulator),
    rule("majority-follows-membership", "majorities are counted over the members as they are by now", Simulator),
    rule("joiner-learns-down-members", "who joins is told of those who are down, too", Simulator),
    rule("isolated-node-announces-itself", "who takes all others for down calls those that it is connected with", Test("dd-gossip", "mutually_down_nodes_recover_over_existing_connections")),
    rule("reset-keeps-owned-keys", "a replica that is made anew begins with what its process owns", Test("dd-gossip", "owned_key_keeps_its_content_when_written_before_catch_up_after_a_reset")),
    rule("unknown-frames-are-ignored", "frames of unknown kinds are passed over", Simulator),
    rule("seal-needs-stable-membership", "answers about seals count only if nobody came or went since", Test("dd-gossip", "rejects_seal_responses_that_match_no_request")),
    rule("empty-replica-waits-for-live-members", "a replica that has nothing is not ready before it has met all members that run", Test("dd-gossip", "two_empty_nodes_do_not_mistake_each_other_for_the_cluster")),
    rule("rollback-is-reported", "a replica whose memory was set back says so, to be made anew", Test("dd-gossip", "process_with_rolled_back_memory_reports_the_loss_and_continues")),
    rule("removal-cuts-inherited-runs", "a removal cuts the run of an heir as it cut those that the heir took over", Test("dd-gossip", "removal_concurrent_with_inheritance_stays_effective")),
    rule("reported-context-counts-once-received", "what others have stated counts once all of it is here", Test("dd-gossip", "inheritance_waits_for_missing_events")),
    rule("heir-tombstone-is-retained", "the tombstone of an heir stays for an hour, for whoever returns from an older disk", Test("dd-gossip", "removal_after_restoring_an_old_disk_subtracts_the_observed_amount")),
    rule("heir-tombstone-waits-for-absent-members", "the tombstone of an heir, or of counts of a process that is gone, waits for members that are away, however long that lasts", Machines),
    rule("read-replica-refuses-stale-source", "a reader takes nothing from a node that lacks what it has", Test("dd-gossip", "read_replica_ignores_a_source_that_is_behind_it")),
    rule("read-replica-needs-caught-up-source", "a reader learns nothing from a node that has not caught up", Test("dd-gossip", "read_replica_keeps_its_state_while_its_source_catches_up")),
    rule("read-replica-resets-only-for-current-source", "a reader begins anew only for what its present source lacks", Test("dd-gossip", "read_replica_without_a_source_keeps_its_state")),
    rule("read-replica-identifies-itself", "a reader says to each node that it is one", Test("dd-gossip", "member_does_not_wait_for_a_read_replica_that_it_does_not_serve")),
    rule("read-replica-never-confirms", "a reader confirms nothing", Test("dd-gossip", "read_replica_with_a_member_name_confirms_nothing")),
    rule("read-replica-follows-cluster-clock", "a reader goes by the members' clock", Test("dd-gossip", "read_replica_hides_expired_keys_by_the_cluster_clock")),
    rule("tombstones-skip-read-replicas", "tombstones are forgotten without readers", Test("dd-gossip", "tombstone_collection_does_not_wait_for_read_replicas")),
    rule("unsealed-events-are-set-aside", "a file is kept that has events which a seal does not cover", Test("dd-gossip", "a_file_with_events_that_a_seal_does_not_cover_is_kept")),
    rule("resumed-incarnation-is-later", "a process that resumes is later than those before it, whatever its clock says", Test("dd-gossip", "resumed_process_gets_a_later_incarnation_regardless_of_its_clock")),
    rule("members-are-persisted", "the members are on disk too", Test("dd-extension", "full_cluster_restart_keeps_all_data")),
    rule("seal-reports-only-persisted-events", "a node says of a gone incarnation only what its disk has of it", Test("dd-gossip", "unpersisted_events_prevent_sealing")),
    rule("tombstones-wait-for-disk", "tombstones are kept for the disk", Disks),
    rule("reconciliation-forces-snapshot", "after a reconciliation a new base is written", Disks),
    rule("file-is-removed-only-if-superseded", "a file goes only if another has its events", Test("dd-gossip", "a_file_with_events_that_a_seal_does_not_cover_is_kept")),
    rule("commit-needs-fsync", "a commit counts once it is synced", Disks),
    rule("loaded-file-needs-fsync", "a file that was read counts once it is synced", Test("dd-gossip", "restored_state_survives_power_loss")),
    rule("startup-bypasses-page-cache", "a start reads what the disk has, and not what the system still shows of a sync that failed", Test("dd-gossip", "commit_is_truncated_after_a_failed_fsync")),
    rule("failed-fsync-is-truncated", "what a sync failed to write is cut off", Test("dd-gossip", "commit_is_truncated_after_a_failed_fsync")),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Concatenates all Rust source files under `folder` in `package`.
    fn read(package: &str, folder: &str) -> String {
        let mut folders = vec![xtask::cargo::root().join(package).join(folder)];
        let mut all = String::new();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(&folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension() == Some("rs".as_ref()) {
                    all += &std::fs::read_to_string(&path).unwrap();
                }
            }
        }
        all
    }

    #[test]
    fn listed_rules_match_those_in_the_code() {
        let code =
            ["crdt-core", "dd-gossip", "dd-extension/store"].map(|package| read(package, "src"));
        let asked = code.iter().flat_map(|code| code.split("holds!(").skip(1));
        let asked =
            asked.filter_map(|rest| Some(rest.trim_start().strip_prefix('"')?.split_once('"')?.0));
        let listed: BTreeSet<&str> = MUTANTS.iter().map(|mutant| mutant.name).collect();
        assert_eq!(listed.len(), MUTANTS.len(), "a name stands there twice");
        assert_eq!(asked.collect::<BTreeSet<&str>>(), listed);
    }

    #[test]
    fn referenced_tests_exist() {
        for mutant in MUTANTS {
            let (package, folder, name) = match mutant.found_by {
                Test(package, name) => (package, "tests/it", name),
                UnitTest(package, name) => (package, "src", name),
                Simulator | Disks | Deadlines | Machines | Budgets => continue,
            };
            let is_there = read(package, folder).contains(&format!("fn {name}()"));
            assert!(is_there, "{name} is not in {package}/{folder}");
        }
    }
}
