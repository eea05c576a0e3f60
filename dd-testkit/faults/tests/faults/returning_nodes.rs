//! A follower that is cut off takes the primary, or the leader of a role, for down before it
//! notices that it has lost its majority. It must not depose them when it returns.

use std::time::Duration;

use dd_fault_test::{Scenario, Script};
use tokio::time::{Instant, sleep};

use crate::leadership::{Campaign, durable};
use crate::primary::with_primary;

/// Cuts node 1 off for 5 to 9 s, again and again, and calls `check` after each return. Its link to
/// node 0 heals `lag` after the others.
async fn cut_repeatedly(cluster: &Script, lag: Duration, check: impl AsyncFn(Duration)) {
    for millis in (5000..=9000).step_by(250) {
        let time = Duration::from_millis(millis);
        cluster.wait(8).await;
        cluster.isolate(&[1]);
        sleep(time).await;
        cluster.heal();
        cluster.cut(0, 1);
        sleep(lag).await;
        cluster.heal();
        cluster.wait(5).await;
        check(time).await;
    }
}

/// The cluster sizes, each with the lag of the last link.
const CASES: [(usize, Duration); 3] = [
    (3, Duration::ZERO),
    (3, Duration::from_secs(1)),
    (5, Duration::from_millis(500)),
];

#[test]
fn a_returning_follower_does_not_depose_the_primary() {
    for (size, lag) in CASES {
        with_primary(Scenario::new(size), async |cluster| {
            let check = async |time| {
                let primary = cluster.primary_of(2);
                assert_eq!(primary, Some((0, 1)), "{size} nodes, {time:?} + {lag:?}");
            };
            cut_repeatedly(cluster, lag, check).await;
        });
    }
}

#[test]
fn a_returning_candidate_does_not_depose_the_leader() {
    for (size, lag) in CASES {
        durable(size).run(async |cluster| {
            let leader = Campaign::begin(cluster, 0).await.wins_within(1).await;
            let _rival = Campaign::begin(cluster, 1).await;
            let check = async |time| {
                let confirmed = leader.confirm().await;
                assert_eq!(confirmed, Ok(()), "{size} nodes, {time:?} + {lag:?}");
            };
            cut_repeatedly(cluster, lag, check).await;
        });
    }
}

/// The workload checks that the primary stays, and that the clients of the other nodes are served.
#[test]
fn short_cuts_of_a_follower_cause_no_failover_under_load() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.start_workload("primary");
        cut_repeatedly(cluster, Duration::from_secs(1), async |_| {}).await;
    });
}

/// Waits up to `limit` until node 1 knows of a primary other than node 0.
async fn await_successor(cluster: &Script, limit: Duration) {
    let start = Instant::now();
    while cluster.primary_of(1).is_none_or(|(node, _)| node == 0) {
        assert!(start.elapsed() < limit, "nobody took over in {limit:?}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn a_returning_follower_replaces_a_primary_that_has_crashed_meanwhile() {
    for seconds in [6, 7, 8] {
        with_primary(Scenario::new(3), async |cluster| {
            cluster.wait(8).await;
            cluster.isolate(&[1]);
            cluster.wait(seconds).await;
            cluster.crash(0);
            cluster.heal();
            await_successor(cluster, Duration::from_secs(9)).await;
        });
    }
}

/// The round trip between the two survivors takes longer than a probe interval.
#[test]
fn slow_reads_delay_a_failover_once_and_a_handover_not_at_all() {
    for (has_crashed, limit) in [(true, 14), (false, 2)] {
        with_primary(Scenario::new(3), async |cluster| {
            // At about one moment in four, a failover over this link takes another 7 s.
            sleep(Duration::from_millis(9110)).await;
            cluster.delay(1, 2, Duration::from_millis(550));
            match has_crashed {
                true => cluster.crash(0),
                false => cluster.stop(0).await,
            }
            await_successor(cluster, Duration::from_secs(limit)).await;
        });
    }
}
