//! The session store and the rate-limit layer for tower.

use dd_fault_test::Scenario;

#[test]
fn rate_limits_and_sessions_work_after_a_majority_has_crashed() {
    Scenario::new(3).run(async |cluster| {
        cluster.start_workload("rate limit layer");
        cluster.start_workload("sliding sessions");
        cluster.wait(12).await;
        cluster.crash(0);
        cluster.crash(1);
        cluster.wait(2).await;
        cluster.start(0);
        cluster.start(1);
        cluster.wait(30).await;
    });
}
