//! The guarantees of the primary port, under faults that are aimed at its writes.

use std::time::Duration;

use dd_fault_test::{AimedFault, Scenario};

#[test]
fn no_reply_is_taken_back_by_a_fault_that_strikes_at_once() {
    let scenario = Scenario::new(3).acknowledge_from_disk(Duration::from_millis(30));
    scenario.run(async |cluster| {
        cluster.start_workload("primary history");
        for fault in AimedFault::ALL
            .into_iter()
            .chain([AimedFault::PowerLoss; 12])
        {
            cluster.aim(fault).await;
        }
    });
}
