//! Tests read replicas over high-latency links in virtual time.

use std::time::Duration;

use dd_sim::readers;

#[test]
fn write_latency_is_bounded_by_network_delay() {
    let delays = (Duration::from_millis(20), Duration::from_millis(150));
    let spread = readers::spread(4, 20, 4, delays).unwrap();
    // Allow three hops: one to another member, one from there to its read replica, and one spent
    // waiting for an earlier push that this one depends on.
    let slowest = spread.times.last().unwrap();
    assert!(*slowest <= 3 * delays.1, "{slowest:?}");
    assert_eq!(spread.copies, 1.0);
    assert!(spread.ready < Duration::from_secs(5), "{:?}", spread.ready);
}

#[test]
fn read_replicas_feed_others_when_members_are_full() {
    let delays = (Duration::from_millis(1), Duration::from_millis(10));
    let spread = readers::spread(1, 50, 1, delays).unwrap();
    assert_eq!((spread.depth, spread.copies), (1, 1.0));
}
