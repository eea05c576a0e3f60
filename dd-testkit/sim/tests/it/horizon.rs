//! The traffic of the expiry horizon. `HORIZON_PODS=100` prints it for a larger fleet.

use dd_sim::fleet::horizon::{Deadlines, Traffic, traffic};

/// Returns the traffic with the horizon and without it, and the number of peers of each pod.
fn measure(deadlines: Deadlines) -> (Traffic, Traffic, f64) {
    let pods = std::env::var("HORIZON_PODS").map_or(8, |it| it.parse().unwrap());
    let [with, without] = [true, false].map(|renews| traffic(deadlines, pods, renews).unwrap());
    println!(
        "{pods} pods, {deadlines:?}: {:.2} frames and {:.0} bytes per pod and second, and {:.2} and \
         {:.0} without the horizon",
        with.frames, with.bytes, without.frames, without.bytes
    );
    (with, without, (pods - 1) as f64)
}

#[test]
fn an_idle_store_does_not_renew_its_horizon() {
    use Deadlines::{Far, None, Past, PastAndKept};
    for deadlines in [None, Far, Past, PastAndKept] {
        let (with, without, _) = measure(deadlines);
        assert!(with.reads <= without.reads, "{with:?} {without:?}");
    }
}

#[test]
fn expiring_keys_cost_about_two_reads_per_second() {
    let (with, without, peers) = measure(Deadlines::Constant);
    // Each read is a query to every peer, and its answer.
    let reads = (with.reads - without.reads) / (2.0 * peers);
    assert!((1.0..2.5).contains(&reads), "{reads}");
}
