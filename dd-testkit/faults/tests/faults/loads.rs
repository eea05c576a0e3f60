//! Reads on nodes that are not ready. The harness makes the reads and the checks.

use dd_fault_test::Scenario;

#[test]
fn an_empty_node_answers_no_read_until_it_has_loaded() {
    Scenario::new(3).run(async |cluster| {
        cluster.write_marker().await;
        cluster.settle().await;
        cluster.wipe(2);
        (0..2).for_each(|from| cluster.throttle(from, 2, 1000));
        [2, 3].into_iter().for_each(|node| cluster.start(node));
        cluster.wait(5).await;
    });
}

#[test]
fn a_node_with_a_complete_directory_answers_before_it_is_ready() {
    Scenario::new(3).run(async |cluster| {
        cluster.write_marker().await;
        cluster.wait(5).await;
        cluster.crash(2);
        cluster.isolate(&[2]);
        let refused = cluster.count("reads refused during a load");
        cluster.start(2);
        cluster.wait(3).await;
        assert!(cluster.has_joined(2) && !cluster.is_ready(2));
        assert_eq!(cluster.count("reads refused during a load"), refused);
    });
}

#[test]
fn a_node_answers_no_read_while_it_reloads_after_a_reset() {
    Scenario::new(3).run(async |cluster| {
        cluster.write_marker().await;
        cluster.call(1, "SET old 1").await;
        cluster.settle().await;
        let copy = cluster.copy_directory(0);
        cluster.call(1, "DEL old\nSET new 1").await;
        cluster.stop(1).await;
        cluster.start(1);
        cluster.wait(crate::operators::SEAL_SECS).await;
        cluster.wipe(0);
        cluster.return_from_old_copy(0, &copy, "PING").await;
        let resets = cluster.with_store(0, async |it| it.status().unwrap().repairs.len());
        assert_eq!(resets.await, 1);
    });
}
