//! A service that scales. Every script also makes the checks of a scaling seed: no
//! majority call fails while the pods are connected, nothing is lost, and the cluster recovers.

mod joining;
mod leaving;
mod searching;
mod seeds;
mod stateful_sets;

use std::time::Duration;

use dd_fault_test::{Fleet, Load, Manifest, Report};

/// Runs `script` on a fleet without pods.
fn run_unstarted(seed: u64, script: impl AsyncFnOnce(&Fleet)) -> Report {
    Fleet::run(seed, Manifest::DEPLOYMENT, script).unwrap_or_else(|report| panic!("{report}"))
}

/// Runs `script` on the pods 0, 1 and 2, which have some data.
fn run(seed: u64, script: impl AsyncFnOnce(&Fleet)) -> Report {
    run_unstarted(seed, async |fleet| {
        fleet.deploy().await;
        script(fleet).await;
    })
}

/// Like [`run`], and checks that the faults gave no reason to excuse a missing majority.
fn run_undisturbed(seed: u64, script: impl AsyncFnOnce(&Fleet)) {
    let report = run(seed, script);
    assert_eq!(report.counts.get("disturbed runs"), None, "{report}");
}

async fn grow_to(fleet: &Fleet, size: usize) {
    fleet.scale_to(size, Load::Fast);
    assert!(fleet.all_serve_within(30).await);
}

/// Starts `count` pods, and returns them when they have part of the data.
async fn start_loading(fleet: &Fleet, count: usize) -> Vec<usize> {
    let new = fleet.start(count, Load::Slow);
    fleet.wait(5).await;
    assert!(new.iter().all(|pod| fleet.has_joined(*pod)));
    assert_none_serves(fleet, &new);
    new
}

/// Starts `count` pods, and returns them when they have all data, and wait for their turns.
async fn start_waiting(fleet: &Fleet, count: usize) -> Vec<usize> {
    let new = fleet.start(count, Load::Medium);
    fleet.set_latency(&new, Duration::from_millis(300));
    let waits = async || fleet.problems().concat().matches("waits to become").count() == count;
    assert!(fleet.within(30, waits).await);
    new
}

fn assert_none_serves(fleet: &Fleet, pods: &[usize]) {
    let serving = Vec::from_iter(pods.iter().filter(|pod| fleet.serves(**pod)));
    assert!(serving.is_empty(), "{serving:?} serve");
}

#[test]
fn three_pods_become_twelve_and_three_again() {
    for seed in 0..2 {
        run_undisturbed(seed, async |fleet| {
            for size in [12, 3, 7, 4] {
                fleet.scale_to(size, Load::Medium);
                assert!(fleet.all_serve_within(30).await);
                fleet.stopped().await;
                fleet.wait(2).await;
                assert_eq!(fleet.member_count(fleet.running()[0]), size);
            }
        });
    }
}

#[test]
fn rollouts_with_any_surge_go_unnoticed() {
    for (size, surge) in [(3, 1), (3, 3), (12, 3), (12, 12)] {
        run_undisturbed(3, async |fleet| {
            grow_to(fleet, size).await;
            assert!(fleet.roll_out(surge, Load::Fast).await);
        });
    }
}
