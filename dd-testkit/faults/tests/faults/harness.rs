//! Plants bugs, to show that the checks of the fault test can fail.

use dd_fault_test::Scenario;

/// Restarts all nodes, whose disks have dropped five seconds of commits. Then waits for `seconds`.
fn lose_commits(seconds: u64) {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("set");
        cluster.wait(3).await;
        let disks = [0, 1, 2].map(|node| cluster.disk(node).files());
        cluster.wait(5).await;
        for (node, files) in disks.into_iter().enumerate() {
            cluster.crash(node);
            cluster.disk(node).put_back(files);
        }
        (0..3).for_each(|node| cluster.start(node));
        cluster.wait(seconds).await;
    });
}

#[test]
#[should_panic(expected = "an acknowledged write was lost")]
fn a_lost_write_is_noticed() {
    lose_commits(1);
}

#[test]
#[should_panic(expected = "an acknowledged write was lost")]
fn a_lost_write_is_noticed_after_its_process_was_sealed() {
    lose_commits(150);
}

#[test]
#[should_panic(expected = "a task panicked")]
fn a_panic_in_a_spawned_task_is_noticed() {
    Scenario::new(3).run(async |_| drop(tokio::spawn(async { panic!("planted") })));
}
