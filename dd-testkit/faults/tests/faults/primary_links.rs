//! The primary port while a forwarder fails or stops, or a single link is broken. Node 0 is the
//! first primary.

use std::cell::Cell;
use std::time::Duration;

use dd_fault_test::{Connection, Scenario, Script, Value};
use dd_store::{ProblemKind, Store};
use tokio::time::{sleep, timeout};

use crate::primary::{admitted, ask, has_problem, next, try_ask, with_primary};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Returns a client of `node` that is blocked in `command`.
async fn blocked(cluster: &Script, node: usize, command: &str) -> Connection {
    let mut worker = admitted(cluster, node).await;
    worker.send(command).await.expect("the connection is open");
    sleep(100 * MILLISECOND).await;
    worker
}

/// Connects to the primary with the header of the forwarder `name`. For a link, the header has a
/// marker in place of the primary's process, which follows the name.
async fn as_forwarder(cluster: &Script, name: &str, is_link: bool) -> Connection {
    let replica_id = async |store: &Store| store.replica_id().to_bytes();
    let process = cluster.with_store(0, replica_id).await;
    let name = [&[name.len() as u8], name.as_bytes()].concat();
    let header = match is_link {
        true => [&[0xff], &process.map(|_| 0xff)[..], &name, &process].concat(),
        false => [&[0xff], &process[..], &name].concat(),
    };
    let mut connection = cluster.connect_to_primary_port(0);
    connection
        .send_bytes(&header)
        .await
        .expect("the connection is open");
    connection
}

async fn is_open(connection: &mut Connection) -> bool {
    timeout(100 * MILLISECOND, connection.read()).await.is_err()
}

#[test]
fn the_workers_of_a_silent_forwarder_take_no_jobs() {
    let faults: [fn(&Script); 3] = [|it| it.pause(1), |it| it.isolate(&[1]), |it| it.cut(0, 1)];
    for fault in faults {
        with_primary(Scenario::new(3), async |cluster| {
            let _first = blocked(cluster, 1, "BRPOP jobs 0").await;
            let mut second = blocked(cluster, 2, "BRPOP jobs 0").await;
            fault(cluster);
            sleep(200 * MILLISECOND).await;
            ask(cluster, 0, "LPUSH jobs one two").await;
            let reply = timeout(100 * MILLISECOND, next(&mut second)).await;
            let reply = reply.expect("the held worker does not stall the queue");
            assert_eq!(reply.unwrap().array()[1].text(), "one");
            assert_eq!(ask(cluster, 0, "LLEN jobs").await.item(), 1);
            cluster.resume(1);
        });
    }
}

#[test]
fn a_held_consumer_can_read_its_pending_entries() {
    with_primary(Scenario::new(3), async |cluster| {
        ask(cluster, 0, "XGROUP CREATE jobs g 0 MKSTREAM").await;
        ask(cluster, 0, "XADD jobs 1-0 job one").await;
        ask(cluster, 0, "XREADGROUP GROUP g me STREAMS jobs >").await;
        cluster.pause(1);
        sleep(200 * MILLISECOND).await;
        let mut consumer = as_forwarder(cluster, "n1", false).await;
        let read = "XREADGROUP GROUP g me BLOCK 100 STREAMS jobs 0";
        consumer.send(read).await.unwrap();
        let reply = next(&mut consumer).await.unwrap();
        assert_eq!(reply.array()[0].array()[1].array().len(), 1);
        cluster.resume(1);
    });
}

#[test]
fn a_held_worker_is_served_when_the_beats_resume() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = blocked(cluster, 1, "BRPOP jobs 0").await;
        cluster.cut(0, 1);
        cluster.wait(1).await;
        ask(cluster, 0, "LPUSH jobs job").await;
        cluster.wait(2).await;
        assert_eq!(ask(cluster, 0, "LLEN jobs").await.item(), 1);
        cluster.heal();
        assert_eq!(next(&mut worker).await.unwrap().array()[1].text(), "job");
    });
}

#[test]
fn only_requests_that_would_take_an_element_are_held() {
    with_primary(Scenario::new(3), async |cluster| {
        let setup = "RPUSH jobs job\nZADD set 1 job\nXADD log 1 a b\nXGROUP CREATE log group 0";
        ask(cluster, 0, setup).await;
        cluster.cut(0, 1);
        cluster.wait(1).await;
        for held in [
            "BRPOP jobs 0.2",
            "BLMOVE jobs started LEFT RIGHT 0.2",
            "BZPOPMIN set 0.2",
            "XREADGROUP GROUP group me BLOCK 200 STREAMS log >",
        ] {
            // A timeout would say that there is no job.
            let mut worker = as_forwarder(cluster, "n1", false).await;
            worker.send(held).await.unwrap();
            sleep(400 * MILLISECOND).await;
            assert!(is_open(&mut worker).await, "{held}");
        }
        let mut client = as_forwarder(cluster, "n1", false).await;
        let reply = try_ask(&mut client, "BRPOP none set 1").await.unwrap();
        assert!(matches!(reply, Value::Error(it) if it.starts_with("WRONGTYPE")));
        let reply = try_ask(&mut client, "XREAD BLOCK 200 STREAMS log 0").await;
        assert_eq!(reply.unwrap().array().len(), 1);
        let reply = try_ask(&mut client, "MULTI\nBRPOP jobs 1\nEXEC").await;
        assert_eq!(reply.unwrap().array()[0].array()[1].text(), "job");
    });
}

/// Like Celery, the worker pops a job and then reserves it with a second request.
#[test]
fn a_planned_stop_leaves_time_to_reserve_the_last_job() {
    for (stopped, worker_at) in [(0, 0), (0, 1), (1, 1)] {
        with_primary(Scenario::new(3), async |cluster| {
            let (cluster, reserved) = (&*cluster, Cell::new(0));
            ask(cluster, 0, &format!("RPUSH jobs{}", " job".repeat(50))).await;
            let mut worker = admitted(cluster, worker_at).await;
            let work = async {
                while try_ask(&mut worker, "BRPOP jobs 0").await.is_ok() {
                    sleep(300 * MILLISECOND).await;
                    let reply = try_ask(&mut worker, "INCR reserved").await;
                    reserved.set(reply.expect("the job can be reserved").item());
                }
            };
            let stop = async {
                sleep(500 * MILLISECOND).await;
                cluster.stop(stopped).await;
            };
            tokio::join!(biased; work, stop);
            cluster.wait(1).await;
            assert_eq!(reserved.get(), 2);
            assert_eq!(ask(cluster, 2, "LLEN jobs").await.item(), 48);
        });
    }
}

#[test]
fn both_ends_of_a_broken_link_close_its_connections() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut subscriber = admitted(cluster, 1).await;
        try_ask(&mut subscriber, "SUBSCRIBE news").await.unwrap();
        let _worker = blocked(cluster, 1, "BRPOP jobs 0").await;
        cluster.cut(0, 1);
        cluster.wait(5).await;
        assert!(is_open(&mut subscriber).await);
        cluster.wait(2).await;
        assert!(!is_open(&mut subscriber).await);
        assert!(has_problem(cluster, 1, ProblemKind::PrimaryUnreachable).await);
        let mut newcomer = cluster.connect_to_primary_port(1);
        newcomer.send("PING").await.unwrap();
        assert!(!is_open(&mut newcomer).await);
        // The primary has not heard that the forwarder has closed the worker's connection.
        let info = ask(cluster, 0, "INFO clients").await;
        assert!(info.text().contains("blocked_clients:0"), "{info:?}");

        cluster.heal();
        cluster.wait(3).await;
        assert_eq!(ask(cluster, 1, "RPUSH jobs job").await.item(), 1);
        assert!(!has_problem(cluster, 1, ProblemKind::PrimaryUnreachable).await);
        assert_eq!(cluster.primary_of(1), Some((0, 1)));
    });
}

#[test]
fn one_election_moves_the_primary_away_from_a_broken_link() {
    for (size, far, successor) in [(3, 1, 2), (3, 2, 1), (5, 1, 2)] {
        with_primary(Scenario::new(size), async |cluster| {
            assert_eq!(ask(cluster, far, "INCR id").await.item(), 1);
            cluster.cut(0, far);
            cluster.wait(16).await;
            for node in 0..size {
                assert_eq!(cluster.primary_of(node), Some((successor, 2)));
                assert_eq!(ask(cluster, node, "INCR id").await.item(), node as u64 + 2);
            }
        });
    }
}

#[test]
fn the_next_process_of_a_forwarder_is_not_expected_to_beat() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.crash(1);
        cluster.start_without_primary_port(1);
        cluster.wait(20).await;
        assert_eq!(cluster.primary_of(2), Some((0, 1)));
        // This is how a version without links forwards.
        let mut worker = as_forwarder(cluster, "n1", false).await;
        let reply = try_ask(&mut worker, "RPUSH jobs job\nBRPOP jobs 1").await;
        assert_eq!(reply.unwrap().array()[1].text(), "job");
        cluster.stop(1).await;
    });
}

#[test]
fn the_primary_keeps_one_link_per_member_and_none_for_other_names() {
    with_primary(Scenario::new(3).without_certificates(), async |cluster| {
        assert!(!is_open(&mut as_forwarder(cluster, "stranger", true).await).await);
        let mut first = as_forwarder(cluster, "n0", true).await;
        assert!(is_open(&mut first).await);
        let mut second = as_forwarder(cluster, "n0", true).await;
        assert!(is_open(&mut second).await);
        assert!(!is_open(&mut first).await);
    });
}

#[test]
fn a_plain_link_can_not_pose_as_a_member_that_has_a_certificate() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = blocked(cluster, 1, "BRPOP jobs 0").await;
        let mut impostor = as_forwarder(cluster, "n1", true).await;
        assert!(!is_open(&mut impostor).await);
        ask(cluster, 0, "LPUSH jobs job").await;
        assert_eq!(next(&mut worker).await.unwrap().array()[1].text(), "job");
    });
}

#[test]
fn a_held_worker_times_out_once_it_has_been_tried_again() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut served = blocked(cluster, 1, "BRPOP jobs 0.5").await;
        let mut idle = blocked(cluster, 1, "BRPOP nothing 0.5").await;
        cluster.cut(0, 1);
        sleep(200 * MILLISECOND).await;
        ask(cluster, 0, "LPUSH jobs job").await;
        cluster.wait(1).await;
        cluster.heal();
        assert_eq!(next(&mut served).await.unwrap().array()[1].text(), "job");
        assert_eq!(next(&mut idle).await.unwrap(), Value::Null);
    });
}

mod slow {
    use super::*;

    #[test]
    fn a_process_hands_over_once_in_ten_minutes() {
        with_primary(Scenario::new(3), async |cluster| {
            cluster.cut(0, 1);
            cluster.wait(16).await;
            cluster.heal();
            cluster.settle().await;
            cluster.stop(2).await;
            cluster.start(2);
            cluster.settle().await;
            assert_eq!(cluster.primary_of(1), Some((0, 3)));
            cluster.cut(0, 1);
            cluster.wait(540).await;
            assert_eq!(cluster.primary_of(2), Some((0, 3)));
            cluster.wait(65).await;
            assert_eq!(cluster.primary_of(1), Some((2, 4)));
        });
    }

    /// The workload checks the guarantees, and that a follower's fault causes no failover.
    #[test]
    fn the_primary_port_serves_while_followers_and_single_links_fail() {
        with_primary(Scenario::new(3), async |cluster| {
            cluster.start_workload("primary");
            cluster.crash(1);
            cluster.wait(20).await;
            cluster.start(1);
            cluster.settle().await;
            cluster.pause(2);
            cluster.wait(20).await;
            cluster.resume(2);
            cluster.settle().await;
            cluster.stop(1).await;
            cluster.start(1);
            cluster.settle().await;
            cluster.isolate(&[2]);
            cluster.wait(20).await;
            cluster.heal();
            cluster.settle().await;
            cluster.cut(1, 2);
            cluster.wait(20).await;
            cluster.heal();
            assert_eq!(cluster.primary_of(2), Some((0, 1)));
            // Node 1 may be declared down here, before it has reconnected to node 2.
            cluster.cut(0, 1);
            cluster.wait(45).await;
            assert_eq!(cluster.primary_of(1), Some((2, 2)));
        });
    }
}
