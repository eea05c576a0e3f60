//! Pods that stop leave their data with a majority.

use std::time::Duration;

use dd_fault_test::{Fleet, Load};
use dd_store::types::GSet;
use dd_store::{Consistency, Key, Store};
use tokio::time::{sleep, timeout};

use super::{grow_to, run, run_unstarted};

const ITEMS: Key<GSet<u64>> = Key::new("items");

/// Writes `item` on `pod`, and returns whether a majority confirms it within a second.
async fn confirms(fleet: &Fleet, pod: usize, item: u64) -> bool {
    let write = async |store: &Store| {
        store
            .update(&ITEMS, |it| it.insert(&item))
            .expect("the pod serves");
        let confirmed = store.confirmed(Consistency::majority());
        timeout(Duration::from_secs(1), confirmed).await == Ok(Ok(()))
    };
    fleet.with_store(pod, write).await
}

/// Returns true if a majority read on `pod` succeeds without `item`.
async fn misses(fleet: &Fleet, pod: usize, item: u64) -> bool {
    let read = async |store: &Store| {
        let refreshed = timeout(
            Duration::from_secs(1),
            store.refreshed(Consistency::majority()),
        );
        refreshed.await == Ok(Ok(())) && store.read(&ITEMS, |it| it.contains(&item)) == Ok(false)
    };
    fleet.with_store(pod, read).await
}

/// Some pods leave over slow links. Meanwhile a write reaches only them and the fewest others that
/// make a majority with them.
fn check_write_during_departure(holders: usize, leaving: usize, behind: usize) {
    let (leaving, size) = (holders..holders + leaving, holders + leaving + behind);
    let behind = Vec::from_iter(leaving.end..size);
    // The write comes during the first check of the leaving pods, or during their last.
    for millis in [100, 600] {
        run(1, async |fleet| {
            grow_to(fleet, size).await;
            for a in leaving.clone() {
                for &b in &behind {
                    fleet.delay(a, b, Duration::from_millis(200));
                    fleet.delay(b, a, Duration::from_millis(200));
                }
            }
            fleet.stop(&Vec::from_iter(leaving.clone()));
            sleep(Duration::from_millis(millis)).await;
            fleet.starve(&behind);
            let is_confirmed = confirms(fleet, 0, 1).await;
            assert!(is_confirmed || millis > 100, "they still count at first");
            // The pods that stay and have the write answer last.
            for holder in 0..holders {
                fleet.delay(holder, behind[0], Duration::from_millis(300));
            }
            for _ in 0..3 {
                fleet.wait(1).await;
                assert!(!(is_confirmed && misses(fleet, behind[0], 1).await));
            }
        });
    }
}

#[test]
fn a_write_that_leaving_pods_have_acknowledged_is_not_missed() {
    check_write_during_departure(1, 2, 2);
}

#[test]
fn a_write_is_not_missed_when_five_of_its_seven_holders_leave() {
    check_write_during_departure(2, 5, 5);
}

#[test]
fn most_holders_of_a_write_are_only_removed_once_others_have_it() {
    run(1, async |fleet| {
        grow_to(fleet, 5).await;
        fleet.starve(&[3, 4]);
        assert!(confirms(fleet, 0, 1).await);
        fleet.kill(&[1, 2], 0);
        assert!(!misses(fleet, 3, 1).await);
        fleet.wait(100).await;
        assert_eq!(fleet.member_count(3), 5);
        // The pod that has the write answers last.
        fleet.delay(0, 3, Duration::from_millis(300));
        fleet.wait(2).await;
        assert!(!misses(fleet, 3, 1).await);
        fleet.heal();
        assert!(fleet.within(60, async || fleet.member_count(3) == 3).await);
    });
}

#[test]
fn leaving_pods_that_lose_their_majority_let_a_later_one_go_first() {
    run(1, async |fleet| {
        grow_to(fleet, 5).await;
        fleet.kill(&[4], 0);
        let leaving = [0, 1, 2];
        fleet.stop(&leaving);
        // That is before the others notice the crash.
        fleet.wait(4).await;
        assert!(leaving.iter().all(|pod| fleet.has_stopped_cleanly(*pod)));
    });
}

#[test]
fn the_last_pods_wait_for_their_successors() {
    run(1, async |fleet| {
        assert!(confirms(fleet, 0, 1).await);
        let new = fleet.start(3, Load::Medium);
        fleet.wait(1).await;
        fleet.stop(&[0, 1, 2]);
        fleet.stopped().await;
        assert!(fleet.all_serve_within(30).await);
        let has_item = async |store: &Store| store.read(&ITEMS, |it| it.contains(&1));
        assert_eq!(fleet.with_store(new[0], has_item).await, Ok(true));
        assert!((0..3).all(|pod| fleet.has_stopped_cleanly(pod)));
    });
}

#[test]
fn all_pods_stop_together_without_an_error_or_a_timeout() {
    run(1, async |fleet| {
        fleet.stop(&[0, 1, 2]);
        fleet.wait(3).await;
        assert!((0..3).all(|pod| fleet.has_stopped_cleanly(pod)));
    });
}

#[test]
fn a_pod_on_the_minority_side_leaves_its_data_with_one_member() {
    run(1, async |fleet| {
        grow_to(fleet, 5).await;
        fleet.cut_off(&[0, 1], 0);
        fleet.wait(3).await;
        fleet.stop(&[0]);
        fleet.stopped().await;
        assert!(fleet.has_stopped_cleanly(0));
    });
}

#[test]
fn a_pod_that_is_reset_while_it_stops_reports_the_loss() {
    run_unstarted(1, async |fleet| {
        fleet.set_removal_grace(30);
        fleet.deploy().await;
        grow_to(fleet, 4).await;
        fleet.cut_off(&[0], 0);
        fleet.wait(240).await;
        fleet.stop(&[0]);
        fleet.wait(1).await;
        fleet.heal();
        fleet.stopped().await;
        assert!(!fleet.has_stopped_cleanly(0));
    });
}
