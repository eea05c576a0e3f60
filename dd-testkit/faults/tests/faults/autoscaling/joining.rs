//! New pods load before they become members.

use std::time::Duration;

use dd_fault_test::Load;
use dd_store::types::PnCounter;
use dd_store::{Key, Keys, OwnedKeys, StoreError};

use super::{assert_none_serves, grow_to, run, run_undisturbed, start_loading, start_waiting};

const HITS: Key<PnCounter> = Key::new("hits");
const LATE: OwnedKeys<PnCounter> = Keys::owned("late/");

#[test]
fn pods_that_end_while_they_load_leave_nothing_behind() {
    run_undisturbed(1, async |fleet| {
        let new = start_loading(fleet, 9).await;
        assert_eq!(fleet.member_count(0), 3);
        let status = fleet.with_store(0, async |it| it.status().unwrap()).await;
        assert_eq!((status.readers().count(), status.problems()), (0, vec![]));
        let (stopped, killed) = new.split_at(4);
        fleet.stop(stopped);
        fleet.kill(killed, 0);
        fleet.wait(20).await;
        assert!(stopped.iter().all(|pod| fleet.has_stopped_cleanly(*pod)));
        assert_eq!(fleet.member_count(0), 3);
        assert_eq!(fleet.problems(), [""; 0]);
    });
}

#[test]
fn a_loading_pod_refuses_writes_and_registers_its_prefixes_later() {
    run_undisturbed(1, async |fleet| {
        let new = start_loading(fleet, 1).await[0];
        let write = async |store: &dd_store::Store| store.update(&HITS, |it| it.add(1));
        let refusal = Err(StoreError::NotReady);
        assert_eq!(fleet.with_store(new, write).await, refusal);
        let register = async |store: &dd_store::Store| store.own(&LATE, "pod");
        let key = fleet.with_store(new, register).await.unwrap();

        assert!(fleet.all_serve_within(30).await);
        assert_eq!(fleet.with_store(new, write).await, Ok(()));
        let write = async |store: &dd_store::Store| store.update(&key, |it| it.add(1));
        fleet.with_store(new, write).await.unwrap();
        // Only a registered prefix makes the key end with its owner.
        let exists = async || {
            fleet
                .with_store(0, async |it| it.get(&key).unwrap().exists())
                .await
        };
        assert!(fleet.within(1, exists).await);
        fleet.kill(&[new], 0);
        assert!(fleet.within(120, async || !exists().await).await);
    });
}

#[test]
fn loading_pods_that_are_cut_off_together_wait() {
    run_undisturbed(2, async |fleet| {
        let new = start_loading(fleet, 5).await;
        fleet.cut_off(&new, 0);
        fleet.wait(100).await;
        assert_none_serves(fleet, &new);
        let problems = fleet.problems().concat();
        assert!(problems.contains("which don't answer"), "{problems}");
    });
}

#[test]
fn a_half_loaded_pod_that_misses_a_seal_loads_again() {
    run_undisturbed(1, async |fleet| {
        let new = start_loading(fleet, 1).await;
        fleet.cut_off(&new, 0);
        for old in 0..3 {
            let replacement = fleet.start(1, Load::Fast)[0];
            assert!(fleet.within(30, async || fleet.serves(replacement)).await);
            fleet.stop(&[old]);
        }
        fleet.wait(150).await;
        let status = async |pod| fleet.with_store(pod, async |it| it.status().unwrap()).await;
        assert_eq!(status(4).await.replica.origins.0, 3, "nothing is sealed");
        fleet.heal();
        assert!(fleet.all_serve_within(30).await);
        assert_eq!(status(new[0]).await.repairs.len(), 0);
    });
}

#[test]
fn pods_join_a_minority_only_after_a_wait() {
    run(1, async |fleet| {
        fleet.cut_off(&[0], 100);
        fleet.wait(15).await;
        let new = fleet.start(4, Load::Fast);
        fleet.wait(15).await;
        assert_eq!(fleet.member_count(0), 3);
        assert_none_serves(fleet, &new);
        assert!(fleet.all_serve_within(40).await);
        assert!(!fleet.has_majority(0).await && fleet.has_majority(1).await);
        // They are a majority by number now, and still remove nobody.
        fleet.wait(90).await;
        assert_eq!(fleet.member_count(0), 7);
    });
}

#[test]
fn pods_that_finish_loading_together_after_a_crash_take_turns() {
    run_undisturbed(1, async |fleet| {
        fleet.kill(&[2], 0);
        let new = fleet.start(9, Load::Fast);
        fleet.set_latency(&new, Duration::from_millis(100));
        assert!(fleet.all_serve_within(20).await);
    });
}

#[test]
fn pods_are_not_ready_until_a_member_lists_them() {
    run(1, async |fleet| {
        let new = start_waiting(fleet, 2).await;
        fleet.cut_off(&new, 0);
        fleet.wait(60).await;
        assert_eq!(fleet.member_count(0), 3);
        assert_none_serves(fleet, &new);
    });
}

#[test]
fn a_rollout_completes_after_half_of_the_pods_have_vanished() {
    run(1, async |fleet| {
        grow_to(fleet, 6).await;
        fleet.kill(&[0, 2, 4, 5], 0);
        fleet.start(1, Load::Fast);
        assert!(fleet.all_serve_within(60).await);
        assert!(!fleet.has_majority(1).await);
        let problems = fleet.problems().concat();
        assert!(problems.contains("`Cluster::remove`"), "{problems}");
        // The last voter leaves in this rollout, so the pods of the next one find none.
        assert!(fleet.roll_out(3, Load::Fast).await);
        fleet.stopped().await;
        assert!(fleet.roll_out(3, Load::Fast).await);
    });
}

#[test]
fn a_pod_that_dies_as_it_joins_is_removed() {
    run(1, async |fleet| {
        // Nobody has left for ten minutes, so this is no rollout.
        let new = fleet.start(1, Load::Fast)[0];
        while fleet.member_count(0) == 3 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        fleet.kill(&[new], 0);
    });
}

#[test]
fn five_of_twelve_killed_pods_are_removed() {
    run_undisturbed(1, async |fleet| {
        grow_to(fleet, 12).await;
        fleet.wait(1).await;
        fleet.kill(&[0, 3, 5, 7, 11], 0);
    });
}

#[test]
fn a_pod_that_alone_lists_a_dead_one_becomes_ready() {
    run(1, async |fleet| {
        let new = start_waiting(fleet, 2).await;
        fleet.cut_off(&new, 0);
        // They get no turn, and announce themselves to each other.
        assert!(
            fleet
                .within(8, async || fleet.member_count(new[1]) == 5)
                .await
        );
        fleet.kill(&new[..1], 0);
        fleet.heal();
        assert!(fleet.all_serve_within(40).await);
        assert_eq!(fleet.member_count(0), 4);
    });
}

#[test]
fn a_pod_does_not_wait_for_a_turn_that_cannot_reach_it() {
    run(1, async |fleet| {
        grow_to(fleet, 5).await;
        fleet.wait(5).await;
        let new = fleet.start(1, Load::Fast)[0];
        // With this seed, pod 0 is first by name, and gives the turns.
        fleet.cut_link(new, 0);
        // The new pod waits 10 s for that member's data, and then pauses for less than a second.
        fleet.wait(11).await;
        assert!(fleet.serves(new));
    });
}

#[test]
fn pods_keep_waiting_for_their_turns_while_others_join() {
    run(1, async |fleet| {
        // Over these links, the turns take 25 s in all.
        for new in fleet.start(17, Load::Fast) {
            for other in 0..new {
                fleet.delay(new, other, Duration::from_millis(250));
                fleet.delay(other, new, Duration::from_millis(250));
            }
        }
        let mut members = 3;
        while !fleet.all_serve_within(1).await {
            let before = std::mem::replace(&mut members, fleet.member_count(0));
            assert!(members <= before + 1, "{before} members became {members}");
        }
        fleet.scale_to(3, Load::Fast);
    });
}
