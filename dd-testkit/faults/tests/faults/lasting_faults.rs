//! The port, a role and the registry work on the healthy majority during a lasting fault.

use std::time::Duration;

use dd_fault_test::LastingFault::{BrokenLink, Crash, Deaf, HungDisk, RegionLinks, Stop};
use dd_fault_test::{LastingFault, Scenario, Victim};

fn keep_each_fault(victim: Victim, faults: &[LastingFault]) {
    for &fault in faults {
        Scenario::new(3)
            .acknowledge_from_disk(Duration::from_millis(10))
            .run(async |cluster| cluster.keep_fault(fault, victim).await);
    }
}

#[test]
fn the_majority_serves_beside_a_faulty_primary() {
    keep_each_fault(Victim::Primary, &LastingFault::ALL);
}

#[test]
fn the_majority_serves_beside_a_faulty_leader() {
    keep_each_fault(Victim::Leader, &[Stop, Crash, Deaf, HungDisk]);
}

#[test]
fn the_majority_serves_beside_a_faulty_follower() {
    keep_each_fault(Victim::Follower, &[Crash, BrokenLink]);
}

/// The deaf node tells the primary that the other follower is down.
#[test]
fn a_false_failure_report_closes_no_connections() {
    keep_each_fault(Victim::Follower, &[Deaf]);
}

#[test]
fn the_majority_serves_while_a_gateway_lacks_links_to_other_regions() {
    for regions in [2, 3] {
        Scenario::new(5).regions(regions).run(async |cluster| {
            for _ in 0..3 {
                cluster.keep_fault(RegionLinks, Victim::Follower).await;
            }
        });
    }
}
