//! When pods bootstrap a cluster, and what they do once they have lost its members.

use dd_fault_test::{Fleet, Load};

use super::{assert_none_serves, run, run_unstarted, start_loading, start_waiting};

/// Checks that no pod finds a cluster in 40 s.
async fn assert_all_wait(fleet: &Fleet) {
    fleet.wait(40).await;
    assert!(!fleet.running().iter().any(|pod| fleet.has_joined(*pod)));
}

#[test]
fn a_silent_address_delays_the_bootstrap_until_it_is_gone() {
    // The oldest record comes last, behind the 16 addresses that an ordinary dial tries.
    for pods in [3, 30] {
        run_unstarted(1, async |fleet| {
            fleet.set_dead_address(true);
            fleet.start(pods, Load::Fast);
            assert_all_wait(fleet).await;
            fleet.set_dead_address(false);
            assert!(fleet.all_serve_within(30).await);
            fleet.scale_to(3, Load::Fast);
        });
    }
}

#[test]
fn a_seed_that_is_not_resolved_delays_the_bootstrap() {
    run_unstarted(1, async |fleet| {
        fleet.start(3, Load::Fast);
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        fleet.break_dns();
        assert_all_wait(fleet).await;
    });
}

#[test]
fn pods_that_only_reach_each_other_form_no_second_cluster() {
    // An old answer lists the first new pods, and is no reason to bootstrap for the later ones.
    for lag in [0, 20] {
        run(1, async |fleet| {
            fleet.wait(lag).await;
            fleet.set_dns_lag(lag);
            fleet.cut_off(&[], 100);
            let new = fleet.start(5, Load::Fast);
            fleet.wait(60).await;
            assert!(!new.iter().any(|pod| fleet.has_joined(*pod)));
            // Having searched together does not make them members while they load.
            fleet.heal();
            fleet.kill(&new[1..], 0);
            assert!(fleet.all_serve_within(30).await);
            assert_eq!(fleet.member_count(0), 4);
        });
    }
}

#[test]
fn a_new_cluster_never_has_fewer_members_than_the_minimum() {
    run_unstarted(1, async |fleet| {
        fleet.start(2, Load::Fast);
        assert_all_wait(fleet).await;
        let all = [vec![0, 1], fleet.start(3, Load::Fast)].concat();
        while !fleet.all_serve_within(0).await {
            let mut joined = all.iter().filter(|pod| fleet.has_joined(**pod));
            assert!(joined.all(|pod| fleet.member_count(*pod) >= 3));
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn loading_pods_start_a_new_cluster_if_all_members_die() {
    run(1, async |fleet| {
        let mut pods = start_loading(fleet, 3).await;
        fleet.kill(&[0, 1, 2], 0);
        // A pod that restarts must not get the dead members from the others.
        for pod in &mut pods {
            fleet.wait(12).await;
            *pod = fleet.restart(*pod, Load::Fast);
        }
        assert!(fleet.all_serve_within(20).await);
        assert!(fleet.has_majority(pods[0]).await);
    });
}

#[test]
fn pods_that_announce_themselves_to_dead_members_start_a_new_cluster() {
    run(1, async |fleet| {
        let new = start_waiting(fleet, 2).await;
        fleet.kill(&[0, 1, 2], 0);
        fleet.start(1, Load::Fast);
        assert!(fleet.all_serve_within(60).await);
        assert!(fleet.has_majority(new[0]).await);
    });
}

#[test]
fn a_new_cluster_deletes_the_owned_keys_of_the_one_that_died() {
    run(1, async |fleet| {
        let loaded = start_waiting(fleet, 1).await;
        fleet.kill(&[0, 1, 2], 0);
        fleet.start(3, Load::Fast);
        assert!(fleet.all_serve_within(60).await);
        // No other pod has met the owners.
        fleet.stop(&loaded);
    });
}

/// The pod that brings the keys along stops before it is admitted.
#[test]
fn a_new_cluster_deletes_the_owned_keys_that_a_loading_pod_has_left() {
    run(1, async |fleet| {
        let loaded = start_waiting(fleet, 1).await;
        fleet.kill(&[0, 1, 2], 0);
        fleet.cut_off(&loaded, 0);
        fleet.start(3, Load::Fast);
        fleet.wait(30).await;
        fleet.heal();
        fleet.wait(2).await;
        fleet.stop(&loaded);
    });
}

#[test]
fn one_loading_pod_does_not_keep_new_pods_from_starting_again() {
    run(1, async |fleet| {
        let loading = start_loading(fleet, 1).await;
        fleet.kill(&[0, 1, 2], 0);
        fleet.start(2, Load::Fast);
        assert!(fleet.all_serve_within(60).await);
        assert!(fleet.has_majority(loading[0]).await);
    });
}

#[test]
fn loading_pods_whose_members_have_left_form_at_most_one_cluster() {
    run(1, async |fleet| {
        let new = start_loading(fleet, 6).await;
        fleet.starve(&new);
        fleet.stop(&[0, 1, 2]);
        fleet.stopped().await;
        fleet.cut_off(&new[..3], 0);
        fleet.wait(90).await;
        assert_none_serves(fleet, &new);
    });
}

#[test]
fn a_restarted_pod_that_searches_again_does_not_stop_as_if_nobody_listed_it() {
    run(1, async |fleet| {
        let restarted = fleet.restart(2, Load::Slow);
        assert!(
            fleet
                .within(10, async || fleet.member_count(restarted) == 3)
                .await
        );
        fleet.cut_off(&[restarted], 0);
        assert!(
            fleet
                .within(40, async || fleet.member_count(restarted) == 1)
                .await
        );
        fleet.stop(&[restarted]);
        fleet.wait(1).await;
        fleet.heal();
        fleet.stopped().await;
        fleet.wait(2).await;
        assert_eq!(fleet.member_count(0), 2, "it has not left");
    });
}
