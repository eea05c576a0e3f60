//! Pods with ordinals, most of them with volumes. Their clients also take locks from the primary.

use dd_fault_test::{Fleet, Load, Manifest, Report, Seeds, Value};

use super::{assert_none_serves, grow_to, start_loading};

/// Time in which the others notice a crash and elect a primary, in seconds.
const FAILOVER: u64 = 15;
/// Time in which the voters remove a few members that are down, in seconds.
const REMOVAL: u64 = 90;

const IN_MEMORY: Manifest = Manifest {
    has_volumes: false,
    ..Manifest::STATEFUL_SET
};

/// Runs `script` on the pods 0, 1 and 2, which have some data.
fn run_as(manifest: Manifest, script: impl AsyncFnOnce(&Fleet)) -> Report {
    let outcome = Fleet::run(1, manifest, async |fleet| {
        fleet.deploy().await;
        script(fleet).await;
    });
    outcome.unwrap_or_else(|report| panic!("{report}"))
}

fn run(script: impl AsyncFnOnce(&Fleet)) -> Report {
    run_as(Manifest::STATEFUL_SET, script)
}

/// Like [`run`], and checks that the faults gave no reason to excuse a missing majority.
fn run_undisturbed(script: impl AsyncFnOnce(&Fleet)) {
    let report = run(script);
    assert_eq!(report.counts.get("disturbed runs"), None, "{report}");
}

async fn has_primary_within(fleet: &Fleet, seconds: u64, pod: usize) -> bool {
    let answers = async || fleet.call_primary(pod, "SET probe 1").await.is_some();
    fleet.within(seconds, answers).await
}

/// Returns true if the primary port of `pod` grants the lock within `seconds`.
async fn gets_lock_within(fleet: &Fleet, seconds: u64, pod: usize) -> bool {
    let is_granted = async || {
        let reply = fleet.call_primary(pod, "SET lock mine NX").await;
        reply.is_some_and(|reply| reply != Value::Null)
    };
    fleet.within(seconds, is_granted).await
}

#[test]
fn pods_with_volumes_become_twelve_and_three_again() {
    run_undisturbed(async |fleet| {
        // The later pods return on their old volumes.
        for size in [12, 3, 8, 4, 3] {
            fleet.scale_to(size, Load::Medium);
            assert!(fleet.all_serve_within(30).await);
            fleet.stopped().await;
            fleet.wait(2).await;
            assert_eq!(fleet.member_count(0), size);
        }
    });
}

#[test]
fn a_rolling_restart_of_five_goes_unnoticed() {
    for manifest in [Manifest::STATEFUL_SET, IN_MEMORY] {
        let report = run_as(manifest, async |fleet| {
            grow_to(fleet, 5).await;
            assert!(fleet.roll_out(1, Load::Fast).await);
        });
        assert_eq!(report.counts.get("disturbed runs"), None, "{report}");
    }
}

#[test]
fn a_scale_up_behind_a_partition_starts_no_second_cluster() {
    for manifest in [Manifest::STATEFUL_SET, IN_MEMORY] {
        run_as(manifest, async |fleet| {
            fleet.cut_off(&[], 100);
            let new = fleet.start(3, Load::Fast);
            fleet.wait(25).await;
            assert_none_serves(fleet, &new);
        });
    }
}

#[test]
fn new_pods_that_are_cut_off_while_they_load_remove_no_member() {
    run_undisturbed(async |fleet| {
        let new = start_loading(fleet, 5).await;
        fleet.cut_off(&new, 0);
        fleet.wait(REMOVAL).await;
        assert_none_serves(fleet, &new);
    });
}

#[test]
fn new_pods_that_end_while_they_load_cost_no_majority() {
    run_undisturbed(async |fleet| {
        let new = start_loading(fleet, 5).await;
        fleet.stop(&new[..2]);
        fleet.kill(&new[2..], 0);
        fleet.wait(FAILOVER).await;
        assert_eq!(fleet.member_count(0), 3);
    });
}

#[test]
fn a_pod_whose_partial_load_is_outdated_reports_no_damage() {
    run(async |fleet| {
        let new = start_loading(fleet, 3).await;
        fleet.wait(2).await;
        fleet.cut_off(&new, 100);
        fleet.wait(30).await;
        fleet.kill(&[1, new[2]], 0);
        fleet.start_ordinal(1, Load::Fast);
        fleet.start_ordinal(5, Load::Fast);
        fleet.wait(30).await;
        fleet.heal();
        assert!(fleet.all_serve_within(30).await);
    });
}

#[test]
fn a_pod_that_crashes_while_it_loads_does_not_resume() {
    run(async |fleet| {
        // The first has a new name. The second is a member whose volume was lost.
        let new = start_loading(fleet, 1).await[0];
        fleet.kill(&[2], 0);
        fleet.delete_volume(2);
        let emptied = start_loading(fleet, 1).await[0];
        fleet.cut_off(&[new, emptied], 0);
        let restarted = [new, emptied].map(|pod| fleet.restart(pod, Load::Fast));
        fleet.wait(30).await;
        assert_none_serves(fleet, &restarted);
    });
}

#[test]
fn two_empty_volumes_wait_for_the_third() {
    run(async |fleet| {
        fleet.cut_off(&[0], 0);
        fleet.kill(&[1, 2], 0);
        (1..=2).for_each(|ordinal| fleet.delete_volume(ordinal));
        let emptied = fleet.start(2, Load::Fast);
        fleet.wait(30).await;
        assert_none_serves(fleet, &emptied);
    });
}

/// DNS omits pods that are pending, so every address of the group answers.
#[test]
fn new_pods_with_only_a_group_wait_for_pending_ones() {
    run(async |fleet| {
        fleet.stop(&[0, 1, 2]);
        fleet.stopped().await;
        fleet.set_seeds(Seeds::Group);
        let new = [3, 4, 5].map(|ordinal| fleet.start_ordinal(ordinal, Load::Fast));
        fleet.wait(30).await;
        assert_none_serves(fleet, &new);
        fleet.set_seeds(Seeds::NamedAndGroup);
    });
}

#[test]
fn pods_that_stop_beside_lagging_ones_take_no_lock_with_them() {
    run(async |fleet| {
        grow_to(fleet, 5).await;
        fleet.starve(&[1, 2]);
        assert!(gets_lock_within(fleet, FAILOVER, 0).await);
        fleet.stop(&[3, 4]);
        fleet.stopped().await;
        fleet.stop(&[0]);
        fleet.stopped().await;
        assert!(!gets_lock_within(fleet, 30, 1).await);
        fleet.start(3, Load::Fast);
    });
}

#[test]
fn five_pods_stop_together_and_three_resume() {
    run(async |fleet| {
        grow_to(fleet, 5).await;
        assert!(gets_lock_within(fleet, FAILOVER, 4).await);
        fleet.stop(&[0, 1, 2, 3, 4]);
        // The primary looks for a successor for 3 s.
        fleet.wait(4).await;
        assert!((0..5).all(|pod| fleet.has_stopped_cleanly(pod)));
        let resumed = fleet.start(3, Load::Fast);
        assert!(has_primary_within(fleet, 2 * FAILOVER, resumed[0]).await);
        assert!(!gets_lock_within(fleet, 0, resumed[0]).await);
    });
}

#[test]
fn a_cut_off_pod_of_five_fails_its_stop() {
    run(async |fleet| {
        grow_to(fleet, 5).await;
        fleet.cut_off(&[0], 0);
        fleet.wait(FAILOVER).await;
        fleet.stop(&[0]);
        fleet.stopped().await;
        assert!(!fleet.has_stopped_cleanly(0));
    });
}

#[test]
fn a_pod_that_restarts_while_two_of_five_are_down_keeps_its_vote() {
    run(async |fleet| {
        grow_to(fleet, 5).await;
        fleet.wait(5).await;
        fleet.kill(&[0, 1], 0);
        assert!(has_primary_within(fleet, 2 * FAILOVER, 2).await);
        fleet.stop(&[4]);
        fleet.stopped().await;
        fleet.start_ordinal(4, Load::Fast);
        assert!(has_primary_within(fleet, FAILOVER, 2).await);
    });
}

#[test]
fn empty_seeds_that_restart_find_the_pods_that_they_do_not_list() {
    let manifest = Manifest {
        seeds: Seeds::Named,
        ..IN_MEMORY
    };
    run_as(manifest, async |fleet| {
        grow_to(fleet, 5).await;
        assert!(gets_lock_within(fleet, FAILOVER, 0).await);
        for pod in 0..3 {
            fleet.stop(&[pod]);
            fleet.stopped().await;
        }
        fleet.wait(35).await;
        let restarted = fleet.start(3, Load::Fast);
        assert!(fleet.all_serve_within(30).await);
        assert!(has_primary_within(fleet, 2 * FAILOVER, restarted[0]).await);
        assert!(!gets_lock_within(fleet, 0, restarted[0]).await);
        // The seeds don't list the other two, which is reported as a problem.
        fleet.scale_to(3, Load::Fast);
    });
}

#[test]
fn removed_pods_that_return_and_die_while_they_load_cost_no_majority() {
    run(async |fleet| {
        grow_to(fleet, 6).await;
        fleet.wait(2).await;
        fleet.kill(&[3, 4, 5], 0);
        fleet.wait(FAILOVER).await;
        fleet.remove_lost_pods();
        assert!(has_primary_within(fleet, FAILOVER, 0).await);
        let returning = fleet.start(3, Load::Fast);
        fleet.starve(&returning);
        fleet.wait(10).await;
        fleet.kill(&returning, 0);
        assert_eq!(fleet.member_count(0), 3);
        assert!(has_primary_within(fleet, 1, 0).await);
    });
}

#[test]
fn two_voters_of_five_remove_the_dead_pod_that_keeps_two_others_from_voting() {
    run_as(IN_MEMORY, async |fleet| {
        grow_to(fleet, 5).await;
        fleet.wait(3).await;
        fleet.kill(&[0], 0);
        (3..5).for_each(|pod| _ = fleet.restart(pod, Load::Fast));
        fleet.wait(30).await;
        assert!(!fleet.has_majority(1).await);
        assert!(has_primary_within(fleet, REMOVAL - 30, 1).await);
    });
}

#[test]
fn a_machine_is_replaced_under_a_new_name_without_an_operator() {
    run(async |fleet| {
        fleet.kill(&[2], 0);
        let new = fleet.start_ordinal(3, Load::Fast);
        assert!(fleet.all_serve_within(30).await);
        let is_removed = async || fleet.member_count(0) == 3;
        assert!(fleet.within(REMOVAL, is_removed).await);
        // The replacement has the vote that this needs.
        fleet.stop(&[1]);
        fleet.stopped().await;
        assert!(has_primary_within(fleet, 3, new).await);
    });
}

/// Until the members learn its region, they measure its lag like that of a local peer.
#[test]
fn a_pod_of_another_region_is_not_reported_as_behind_after_a_slow_load() {
    let manifest = Manifest {
        regions: 2,
        ..Manifest::STATEFUL_SET
    };
    run_as(manifest, async |fleet| {
        grow_to(fleet, 6).await;
        let killed = fleet.start(3, Load::Slow);
        fleet.wait(3).await;
        fleet.kill(&killed, 0);
        let new = fleet.start(2, Load::Slow);
        fleet.wait(1).await;
        fleet.cut_off(&new, 100);
        fleet.wait(2).await;
        fleet.heal();
        assert!(fleet.all_serve_within(30).await);
        fleet.wait(5).await;
        assert!(!fleet.problems().concat().contains("behind the writes"));
    });
}
