//! Which ports and nodes round a float increment to billionths.

use dd_fault_test::Scenario;

use crate::primary::{ask, with_primary};

const THIRD: &str = "0.3333333333333333";

#[test]
fn the_primary_port_does_not_round_increments() {
    with_primary(Scenario::new(3), async |cluster| {
        for (add, read) in [
            ("INCRBYFLOAT s {}", "GET s"),
            ("HINCRBYFLOAT h f {}", "HGET h f"),
            ("ZINCRBY z {} m", "ZSCORE z m"),
            ("MULTI\nZADD y INCR {} m\nEXEC", "ZSCORE y m"),
            ("EVAL redis.call('incrbyfloat','e',ARGV[1]) 0 {}", "GET e"),
        ] {
            ask(cluster, 1, &add.replace("{}", THIRD)).await;
            assert_eq!(ask(cluster, 1, read).await.text(), THIRD, "{add}");
        }
        let respelled = ask(cluster, 1, "SET s 1e-12\nINCRBYFLOAT s 0\nGET s").await;
        assert_eq!(respelled.text(), "0.000000000001");
    });
}

#[test]
fn increments_through_both_ports_are_summed() {
    with_primary(Scenario::new(3), async |cluster| {
        let add = format!("INCRBYFLOAT sum {THIRD}");
        cluster.call(2, &add).await;
        cluster.wait(1).await;
        cluster.isolate(&[2]);
        ask(cluster, 0, &add).await;
        cluster.call(0, &add).await;
        ask(cluster, 1, &add).await;
        cluster.call(2, &add).await;
        cluster.heal();
        cluster.settle().await;
        // Three increments are rounded, and two are not.
        let sum = cluster.call(1, "GET sum").await;
        assert_eq!(sum.text(), "1.6666666656666666");
    });
}

#[test]
fn adding_zero_on_the_primary_port_does_not_undo_a_delete() {
    with_primary(Scenario::new(3), async |cluster| {
        ask(cluster, 0, &format!("INCRBYFLOAT sum {THIRD}")).await;
        cluster.wait(1).await;
        cluster.isolate(&[2]);
        cluster.call(2, "DEL sum").await;
        assert_eq!(ask(cluster, 0, "INCRBYFLOAT sum 0").await.text(), THIRD);
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.call(1, "GET sum").await.text(), "0");
    });
}

#[test]
fn a_node_that_restarts_while_it_is_cut_off_counts_its_increments() {
    Scenario::new(3).run(async |cluster| {
        // A node without data would wait for the others.
        cluster.call(2, "SET sum 0").await;
        cluster.settle().await;
        cluster.isolate(&[2]);
        cluster.stop(2).await;
        cluster.start(2);
        cluster.wait(15).await;
        for _ in 0..2 {
            for node in 0..3 {
                cluster
                    .call(node, &format!("INCRBYFLOAT sum {THIRD}"))
                    .await;
            }
            cluster.wait(60).await;
        }
        cluster.heal();
        cluster.settle().await;
        assert_eq!(cluster.call(0, "GET sum").await.text(), "1.999999998");
    });
}

#[test]
fn counters_survive_a_partition() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("counters");
        cluster.isolate(&[2]);
        cluster.wait(20).await;
    });
}
