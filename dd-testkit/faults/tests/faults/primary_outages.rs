//! What clients, load balancers and operators see of handovers and outages of the primary port.
//! Node 0 is the first primary.

use std::cell::Cell;
use std::time::Duration;

use dd_fault_test::{Scenario, Script, Value};
use dd_store::{Durability, PrimaryStatus, ProblemKind, Store};
use tokio::time::{Instant, sleep};

use crate::numbered;
use crate::primary::{admitted, ask, has_problem, next, try_ask, with_primary};

const MILLISECOND: Duration = Duration::from_millis(1);

pub(crate) fn with_fsync(size: usize) -> Scenario {
    Scenario::new(size).configure(|it| it.durability = Durability::Acknowledged)
}

async fn port_of(cluster: &Script, node: usize) -> PrimaryStatus {
    let status = async |store: &Store| store.primary_status();
    let status = cluster.with_store(node, status).await;
    status.expect("the node has a primary port")
}

#[test]
fn the_first_reconnect_after_a_planned_stop_succeeds() {
    for (size, delay) in [(3, 0), (3, 7), (5, 0), (5, 23)] {
        with_primary(Scenario::new(size), async |cluster| {
            let (cluster, acknowledged) = (&*cluster, Cell::new(0));
            let count = async |node| {
                let mut client = admitted(cluster, node).await;
                while try_ask(&mut client, "INCR id").await.is_ok() {
                    acknowledged.update(|count| count + 1);
                }
                ask(cluster, node, "INCR id").await;
                acknowledged.update(|count| count + 1);
            };
            let stop = async {
                sleep((50 + delay) * MILLISECOND).await;
                cluster.stop(0).await;
            };
            tokio::join!(biased; count(1), count(2), stop);
            assert_eq!(ask(cluster, 2, "GET id").await.item(), acknowledged.get());
        });
    }
}

#[test]
fn a_handover_without_a_successor_holds_new_connections_for_three_seconds() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.stop(1).await;
        cluster.start_without_primary_port(1);
        cluster.settle().await;
        let mut client = admitted(cluster, 0).await;
        cluster.set_certificate_expired(0, true);
        next(&mut client).await.unwrap_err();
        cluster.crash(2);
        // The only candidate goes last, which takes longer.
        let began = Instant::now();
        let mut client = cluster.connect_to_primary_port(0);
        try_ask(&mut client, "PING").await.unwrap_err();
        assert_eq!(began.elapsed().as_secs(), 3);
        cluster.wait(3).await;
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 1);
    });
}

#[test]
fn a_planned_stop_tells_no_worker_that_a_full_queue_is_empty() {
    for (stopped, worker_at) in [(0, 0), (0, 1), (1, 1)] {
        with_primary(Scenario::new(3), async |cluster| {
            let cluster = &*cluster;
            ask(cluster, 0, &format!("RPUSH jobs{}", " job".repeat(500))).await;
            let mut worker = admitted(cluster, worker_at).await;
            let work = async {
                while let Ok(reply) = try_ask(&mut worker, "BLPOP jobs 0.2").await {
                    assert_ne!(reply, Value::Null);
                    sleep(10 * MILLISECOND).await;
                }
            };
            tokio::join!(biased; work, cluster.stop(stopped));
        });
    }
}

#[test]
fn a_primary_whose_certificate_has_expired_hands_over_and_campaigns_last() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.set_certificate_expired(0, true);
        cluster.wait(4).await;
        assert_eq!(cluster.primary_of(2), Some((1, 2)));
        assert_eq!(ask(cluster, 2, "INCR id").await.item(), 1);
        cluster.stop(1).await;
        cluster.wait(2).await;
        assert_eq!(cluster.primary_of(2), Some((2, 3)));
        cluster.set_certificate_expired(0, false);
        cluster.wait(2).await;
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 2);
    });
}

#[test]
fn a_node_without_its_address_resigns_and_does_not_campaign() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.set_address_lost(0, true);
        cluster.wait(4).await;
        assert_eq!(cluster.primary_of(2), Some((1, 2)));
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 1);
        (1..3).for_each(|node| cluster.set_address_lost(node, true));
        cluster.wait(20).await;
        assert_eq!(cluster.primary_of(0), None);
        cluster.set_address_lost(2, false);
        cluster.wait(3).await;
        assert_eq!(cluster.primary_of(0), Some((2, 3)));
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 2);
    });
}

#[test]
fn the_only_member_stays_the_primary_without_its_address() {
    Scenario::new(1).run(async |cluster| {
        cluster.open_primary_ports();
        cluster.set_address_lost(0, true);
        cluster.wait(10).await;
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 1);
    });
}

#[test]
fn a_primary_only_hands_over_once_another_certificate_is_valid() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 2).await;
        (0..3).for_each(|node| cluster.set_certificate_expired(node, true));
        // Node 1 loses its link, and can't open another.
        cluster.cut(0, 1);
        cluster.wait(3).await;
        cluster.heal();
        cluster.wait(30).await;
        assert_eq!(try_ask(&mut client, "INCR id").await.unwrap().item(), 1);
        assert_eq!(cluster.primary_of(2), Some((0, 1)));
        cluster.set_certificate_expired(2, false);
        cluster.wait(5).await;
        assert_eq!(cluster.primary_of(2), Some((2, 2)));
    });
}

#[test]
fn a_forwarder_reports_that_new_connections_fail_and_keeps_the_old_ones() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut old = admitted(cluster, 1).await;
        cluster.set_certificate_expired(1, true);
        let mut new = cluster.connect_to_primary_port(1);
        try_ask(&mut new, "PING").await.unwrap_err();
        let outage = port_of(cluster, 1).await.outage;
        assert!(has_problem(cluster, 1, ProblemKind::PrimaryUnreachable).await);
        cluster.wait(30).await;
        // The readiness probe fails 3 s after the start of the outage, so that must not move.
        assert_eq!(port_of(cluster, 1).await.outage, outage);
        assert_eq!(try_ask(&mut old, "INCR id").await.unwrap().item(), 1);
        assert_eq!(cluster.primary_of(2), Some((0, 1)));

        // A load balancer sends no more clients, so the recovery must not need one.
        cluster.set_certificate_expired(1, false);
        cluster.wait(1).await;
        assert_eq!(port_of(cluster, 1).await.outage, None);
    });
}

#[test]
fn all_nodes_report_an_outage_until_a_fence_passes() {
    with_primary(with_fsync(3), async |cluster| {
        (0..3).for_each(|node| cluster.fill_disk(node));
        let mut client = cluster.connect_to_primary_port(1);
        try_ask(&mut client, "INCR id").await.unwrap_err();
        for _ in 0..200 {
            for node in 0..3 {
                assert!(has_problem(cluster, node, ProblemKind::NoPrimary).await);
                assert_eq!(port_of(cluster, node).await.confirmed_primary(), None);
            }
            sleep(150 * MILLISECOND).await;
        }
        let problems = async |store: &Store| format!("{:?}", store.problems());
        let problems = cluster.with_store(0, problems).await;
        assert!(problems.contains("no majority confirms"), "{problems}");
        for node in 0..3 {
            cluster.repair_disk(node).await;
        }
        cluster.wait(10).await;
        for node in 0..3 {
            assert!(!has_problem(cluster, node, ProblemKind::NoPrimary).await);
            ask(cluster, node, "INCR id").await;
        }
    });
}

#[test]
fn a_primary_keeps_its_term_while_a_large_write_is_on_its_way() {
    with_primary(Scenario::new(3), async |cluster| {
        let push = format!("RPUSH jobs {{}}{}", "x".repeat(4000));
        ask(cluster, 0, &numbered(500, &push)).await;
        cluster.settle().await;
        cluster.throttle(0, 1, 100_000);
        cluster.throttle(0, 2, 100_000);
        let (mut client, began) = (admitted(cluster, 0).await, Instant::now());
        client.send("RENAME jobs old").await.unwrap();
        cluster.wait(14).await;
        for node in 0..3 {
            assert_eq!(port_of(cluster, node).await.unavailability(), None);
        }
        assert_eq!(client.read().await.unwrap().text(), "OK");
        assert!(began.elapsed() > Duration::from_secs(15));
        assert_eq!(cluster.primary_of(1), Some((0, 1)));
    });
}

#[test]
fn a_primary_resigns_when_a_large_write_stalls_or_takes_over_a_minute() {
    for (stalls, expected) in [(true, 15..18), (false, 59..63)] {
        with_primary(Scenario::new(3), async |cluster| {
            let push = format!("RPUSH jobs {{}}{}", "x".repeat(4000));
            ask(cluster, 0, &numbered(2000, &push)).await;
            cluster.settle().await;
            cluster.throttle(0, 1, 100_000);
            cluster.throttle(0, 2, 100_000);
            let (mut client, began) = (admitted(cluster, 0).await, Instant::now());
            client.send("RENAME jobs old").await.unwrap();
            cluster.wait(10).await;
            if stalls {
                cluster.isolate(&[0]);
            }
            client.read().await.unwrap_err();
            let took = began.elapsed();
            assert!(expected.contains(&took.as_secs()), "{took:?}");
        });
    }
}

#[test]
fn a_successor_shows_part_of_an_interrupted_command_unless_it_was_in_multi() {
    let push = format!("RPUSH jobs{}", format!(" {}", "x".repeat(200)).repeat(8000));
    for (commands, expected) in [(format!("MULTI\n{push}\nEXEC"), 0..1), (push, 1..8000)] {
        with_primary(with_fsync(3), async |cluster| {
            cluster.throttle(0, 1, 125_000);
            cluster.throttle(0, 2, 125_000);
            let mut client = admitted(cluster, 0).await;
            client.send(&commands).await.unwrap();
            cluster.wait(4).await;
            cluster.crash(0);
            cluster.wait(15).await;
            let shown = ask(cluster, 1, "LLEN jobs").await.item();
            assert!(expected.contains(&shown), "{shown}");
            cluster.heal();
            cluster.start(0);
            cluster.settle().await;
            assert_eq!(ask(cluster, 1, "LLEN jobs").await.item(), 8000);
        });
    }
}

#[test]
fn a_disk_that_stays_slow_is_reported() {
    with_primary(with_fsync(3), async |cluster| {
        cluster.slow_down_disk(2);
        for second in 0..60 {
            ask(cluster, 0, "INCR id").await;
            cluster.wait(1).await;
            if second == 30 {
                assert!(!has_problem(cluster, 2, ProblemKind::DiskSlow).await);
            }
        }
        assert!(has_problem(cluster, 2, ProblemKind::DiskSlow).await);
        assert!(!has_problem(cluster, 1, ProblemKind::DiskSlow).await);
        cluster.repair_disk(2).await;
        for _ in 0..10 {
            ask(cluster, 0, "INCR id").await;
            sleep(100 * MILLISECOND).await;
        }
        assert!(!has_problem(cluster, 2, ProblemKind::DiskSlow).await);
    });
}
