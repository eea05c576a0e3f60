//! The rules of the primary port, and the late writes that it does not prevent. Node 0 has the
//! lowest name, so it is the first primary.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use dd_fault_test::{Connection, Scenario, Script, Value};
use dd_store::{Durability, ProblemKind, Store};
use tokio::time::{Instant, sleep, timeout};

use crate::numbered;

/// Time in which a new primary serves after the old one has failed.
const FAILOVER_TIME: Duration = Duration::from_secs(10);

/// Runs `script` on a cluster whose primary is node 0.
pub(crate) fn with_primary(scenario: Scenario, script: impl AsyncFnOnce(&mut Script)) {
    scenario.run(async |cluster| {
        cluster.open_primary_ports();
        cluster.wait(1).await;
        assert_eq!(cluster.primary_of(1), Some((0, 1)));
        script(cluster).await;
    });
}

/// Sends `commands` and returns the last reply. Fails if the connection is closed first, and panics
/// if nothing happens for [`FAILOVER_TIME`].
pub(crate) async fn try_ask(connection: &mut Connection, commands: &str) -> io::Result<Value> {
    connection.send(commands).await?;
    let mut reply = Value::Null;
    for _ in commands.lines() {
        reply = next(connection).await?;
    }
    Ok(reply)
}

pub(crate) async fn next(connection: &mut Connection) -> io::Result<Value> {
    let reply = timeout(FAILOVER_TIME, connection.read()).await;
    reply.expect("the node neither replied nor closed the connection")
}

/// Sends `commands` to the primary port of `node` on a new connection, and returns the last reply.
pub(crate) async fn ask(cluster: &Script, node: usize, commands: &str) -> Value {
    let mut connection = cluster.connect_to_primary_port(node);
    let reply = try_ask(&mut connection, commands).await;
    reply.unwrap_or_else(|error| panic!("n{node}, {commands}: {error}"))
}

/// Returns a connection to `node` on which a fence has just passed, so that commands run at once.
pub(crate) async fn admitted(cluster: &Script, node: usize) -> Connection {
    let mut connection = cluster.connect_to_primary_port(node);
    let reply = try_ask(&mut connection, "PING").await;
    assert_eq!(reply.expect("the node replies").text(), "PONG");
    connection
}

/// Waits until the primary port of `node` serves clients, and returns how long that took.
pub(crate) async fn time_until_served(cluster: &Script, node: usize) -> Duration {
    let start = Instant::now();
    loop {
        let mut connection = cluster.connect_to_primary_port(node);
        let reply = timeout(Duration::from_secs(1), try_ask(&mut connection, "PING")).await;
        if let Ok(Ok(_)) = reply {
            return start.elapsed();
        }
        assert!(start.elapsed() < FAILOVER_TIME, "n{node} serves no clients");
        sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) async fn has_problem(cluster: &Script, node: usize, kind: ProblemKind) -> bool {
    let problems = async |store: &Store| store.problems().expect("the store runs");
    let problems = cluster.with_store(node, problems).await;
    problems.iter().any(|problem| problem.kind == kind)
}

#[test]
fn a_successor_has_the_acknowledged_writes_within_ten_seconds() {
    let faults: [fn(&Script); 3] = [|it| it.crash(0), |it| it.pause(0), |it| it.isolate(&[0])];
    for (size, fault) in [3, 5]
        .into_iter()
        .flat_map(|size| faults.map(|it| (size, it)))
    {
        with_primary(Scenario::new(size), async |cluster| {
            cluster.wait(6).await;
            assert_eq!(ask(cluster, 2, "INCR id").await.item(), 1);
            fault(cluster);
            time_until_served(cluster, 2).await;
            assert_eq!(ask(cluster, 2, "INCR id").await.item(), 2);
            cluster.resume(0);
        });
    }
}

#[test]
fn a_cut_off_primary_closes_its_connections_without_a_reply() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut clients = Vec::new();
        let commands = ["GET key", "NO-SUCH-COMMAND", "PUBLISH news hello"];
        for _ in commands {
            clients.push(admitted(cluster, 0).await);
        }
        for command in ["SUBSCRIBE news", "SUBSCRIBE nothing"] {
            let mut subscriber = admitted(cluster, 0).await;
            try_ask(&mut subscriber, command).await.unwrap();
            clients.push(subscriber);
        }
        cluster.isolate(&[0]);
        for (client, command) in clients.iter_mut().zip(commands) {
            client.send(command).await.unwrap();
            sleep(Duration::from_millis(5)).await;
        }
        for client in &mut clients {
            next(client).await.unwrap_err();
        }
        cluster.wait(3).await;
        assert!(has_problem(cluster, 0, ProblemKind::NoPrimary).await);
        let mut client = cluster.connect_to_primary_port(0);
        try_ask(&mut client, "PING").await.unwrap_err();
    });
}

#[test]
fn a_reply_waits_until_a_majority_has_stored_the_write() {
    let scenario = Scenario::new(3).configure(|it| it.durability = Durability::Acknowledged);
    with_primary(scenario, async |cluster| {
        let mut client = admitted(cluster, 0).await;
        cluster.hang_disk(1);
        cluster.hang_disk(2);
        client.send("INCR id").await.unwrap();
        let early = timeout(Duration::from_secs(2), client.read()).await;
        assert!(early.is_err(), "{early:?}");
        cluster.repair_disk(1).await;
        assert_eq!(next(&mut client).await.unwrap().item(), 1);
        cluster.repair_disk(2).await;
    });
}

#[test]
fn a_primary_that_wakes_from_a_pause_runs_no_buffered_command() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 0).await;
        cluster.pause(0);
        client.send("INCR late").await.unwrap();
        cluster.wait(15).await;
        cluster.resume(0);
        next(&mut client).await.unwrap_err();
        cluster.settle().await;
        assert_eq!(ask(cluster, 0, "GET late").await, Value::Null);
    });
}

#[test]
fn a_write_that_arrived_before_a_partition_does_not_run_long_after_it() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 0).await;
        // The pop times out before the next periodic fence stalls, which would hold it.
        try_ask(&mut client, "SET key value").await.unwrap();
        client.send("BRPOP nothing 0.5\nINCR late").await.unwrap();
        cluster.isolate(&[0]);
        assert_eq!(next(&mut client).await.unwrap(), Value::Null);
        next(&mut client).await.unwrap_err();
        assert_eq!(cluster.call(0, "GET late").await, Value::Null);
    });
}

#[test]
fn a_write_that_arrives_in_a_partition_does_not_run() {
    for (blocking, commands) in [
        (None, "INCR late"),
        (None, "GET late\nINCR late\nINCR late"),
        (None, "MULTI\nINCR late\nEXEC"),
        (None, "EVAL redis.call('incr','late') 0"),
        (Some("BRPOP nothing 0.05"), "INCR late"),
    ] {
        with_primary(Scenario::new(3), async |cluster| {
            let mut client = admitted(cluster, 0).await;
            if let Some(blocking) = blocking {
                client.send(blocking).await.unwrap();
            }
            cluster.isolate(&[0]);
            sleep(Duration::from_millis(5)).await;
            client.send(commands).await.unwrap();
            cluster.wait(1).await;
            assert_eq!(cluster.call(0, "GET late").await, Value::Null, "{commands}");
        });
    }
}

#[test]
fn a_pop_does_not_run_for_a_client_that_gave_up_waiting() {
    with_primary(Scenario::new(3), async |cluster| {
        ask(cluster, 0, "RPUSH jobs job").await;
        cluster.isolate(&[0]);
        cluster.wait(1).await;
        let mut worker = cluster.connect_to_primary_port(0);
        worker.send("BRPOP jobs 0").await.unwrap();
        cluster.wait(1).await;
        drop(worker);
        cluster.heal();
        cluster.wait(1).await;
        assert_eq!(ask(cluster, 0, "LLEN jobs").await.item(), 1);
    });
}

#[test]
fn a_pipeline_leaves_only_one_batch_of_late_writes() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 0).await;
        cluster.isolate(&[0]);
        let push = format!("RPUSH jobs {{}}{}", "x".repeat(100));
        client.send(&numbered(2000, &push)).await.unwrap();
        next(&mut client).await.unwrap_err();
        // The server reads 16 kB at a time.
        let late = cluster.call(0, "LLEN jobs").await.item();
        assert!((1..=164).contains(&late), "{late}");
    });
}

#[test]
fn a_blocking_pop_is_delivered_twice_rather_than_lost() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = admitted(cluster, 0).await;
        try_ask(&mut worker, "RPUSH jobs job").await.unwrap();
        cluster.isolate(&[0]);
        // The reply to the second command is held, and must not take that of the pop with it.
        worker.send("BRPOP jobs 1\nPING").await.unwrap();
        let reply = next(&mut worker).await.unwrap();
        assert_eq!(reply.array()[1].text(), "job");
        cluster.wait(15).await;
        assert_eq!(ask(cluster, 1, "RPOP jobs").await.text(), "job");
    });
}

#[test]
fn a_blocking_pop_does_not_run_behind_a_held_reply() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = admitted(cluster, 0).await;
        try_ask(&mut worker, "RPUSH jobs job").await.unwrap();
        cluster.isolate(&[0]);
        worker.send("PING\nBRPOP jobs 1").await.unwrap();
        next(&mut worker).await.unwrap_err();
        assert_eq!(cluster.call(0, "LLEN jobs").await.item(), 1);
    });
}

#[test]
fn a_short_outage_only_delays_replies() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 0).await;
        cluster.isolate(&[0]);
        client.send("INCR id").await.unwrap();
        // This is longer than one attempt at a fence.
        sleep(Duration::from_millis(3200)).await;
        cluster.heal();
        assert_eq!(next(&mut client).await.unwrap().item(), 1);
        assert_eq!(cluster.primary_of(0), Some((0, 1)));
    });
}

#[test]
fn commands_run_although_no_fence_is_fresh_on_a_slow_network() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.delay(0, 1, Duration::from_millis(100));
        cluster.delay(0, 2, Duration::from_millis(100));
        let start = Instant::now();
        let last = ask(cluster, 0, &numbered(20, "INCR id")).await;
        assert_eq!(last.item(), 20);
        assert!(start.elapsed() < Duration::from_secs(1));
    });
}

#[test]
fn a_fence_does_not_wait_for_the_push_interval_of_other_nodes() {
    let interval = Duration::from_millis(100);
    let scenario = Scenario::new(3).configure(|it| it.timing.flush = interval);
    with_primary(scenario, async |cluster| {
        let mut client = admitted(cluster, 0).await;
        for _ in 0..20 {
            for node in [1, 2, 1, 2] {
                cluster.call(node, "INCR visits").await;
                sleep(Duration::from_millis(1)).await;
            }
            let start = Instant::now();
            try_ask(&mut client, "INCR id").await.unwrap();
            assert!(start.elapsed() < interval / 4, "{:?}", start.elapsed());
        }
    });
}

#[test]
fn a_planned_stop_hands_over_at_once_and_leaves_no_late_write() {
    for (leaves, delay) in [(false, 0), (false, 3), (true, 0), (true, 3)] {
        with_primary(Scenario::new(3), async |cluster| {
            let (cluster, acknowledged) = (&*cluster, Cell::new(0));
            let count = async |node| {
                let mut client = cluster.connect_to_primary_port(node);
                while try_ask(&mut client, "INCR id").await.is_ok() {
                    acknowledged.update(|count| count + 1);
                }
            };
            let stop = async {
                sleep(Duration::from_millis(50 + delay)).await;
                match leaves {
                    true => cluster.leave(0).await,
                    false => cluster.stop(0).await,
                }
            };
            let handover = async {
                count(0).await;
                let took = time_until_served(cluster, 2).await;
                assert!(took < Duration::from_secs(1), "{took:?}");
            };
            tokio::join!(biased; count(1), count(2), handover, stop);
            assert!(acknowledged.get() > 10);
            assert_eq!(ask(cluster, 2, "GET id").await.item(), acknowledged.get());
        });
    }
}

#[test]
fn a_stopping_forwarder_passes_on_a_job_that_is_in_flight() {
    with_primary(Scenario::new(3), async |cluster| {
        ask(cluster, 0, "RPUSH jobs job").await;
        let mut worker = admitted(cluster, 1).await;
        cluster.delay(0, 1, Duration::from_millis(200));
        // The forwarder copies commands for a second, and the reply takes 0.4 s.
        let pop = async {
            sleep(Duration::from_millis(700)).await;
            try_ask(&mut worker, "RPOP jobs").await
        };
        let (reply, ()) = tokio::join!(biased; pop, cluster.stop(1));
        assert_eq!(reply.unwrap().text(), "job");
    });
}

#[test]
fn a_forwarder_does_not_deliver_an_abandoned_command_after_a_partition() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 1).await;
        cluster.cut(0, 1);
        client.send("INCR abandoned").await.unwrap();
        cluster.wait(1).await;
        drop(client);
        cluster.wait(8).await;
        assert!(has_problem(cluster, 1, ProblemKind::PrimaryUnreachable).await);
        cluster.heal();
        cluster.wait(8).await;
        assert!(!has_problem(cluster, 1, ProblemKind::PrimaryUnreachable).await);
        assert_eq!(ask(cluster, 1, "GET abandoned").await, Value::Null);
    });
}

#[test]
fn a_forwarder_that_wakes_from_a_pause_discards_abandoned_commands() {
    with_primary(Scenario::new(3), async |cluster| {
        let known = admitted(cluster, 1).await;
        cluster.pause(1);
        let value = "x".repeat(4000);
        for mut client in [known, cluster.connect_to_primary_port(1)] {
            client.send(&format!("SET key {value}")).await.unwrap();
        }
        cluster.wait(1).await;
        let mut client = admitted(cluster, 0).await;
        try_ask(&mut client, "SET key new").await.unwrap();
        cluster.resume(1);
        cluster.wait(1).await;
        assert_eq!(ask(cluster, 0, "GET key").await.text(), "new");
    });
}

#[test]
fn the_primary_closes_the_connections_of_a_forwarder_that_is_down() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = admitted(cluster, 1).await;
        worker.send("BRPOP jobs 0").await.unwrap();
        cluster.wait(1).await;
        cluster.pause(1);
        cluster.wait(10).await;
        let info = ask(cluster, 2, "INFO clients").await;
        assert!(info.text().contains("blocked_clients:0"), "{info:?}");
        cluster.resume(1);
    });
}

#[test]
fn a_blocked_client_is_only_served_after_a_fresh_fence() {
    with_primary(Scenario::new(3), async |cluster| {
        let mut worker = admitted(cluster, 0).await;
        worker.send("BZPOPMIN jobs 0").await.unwrap();
        cluster.wait(1).await;
        // The next periodic fence is a second away, so none is stalled when the job arrives.
        ask(cluster, 0, "SET key value").await;
        cluster.isolate(&[0]);
        sleep(Duration::from_millis(200)).await;
        // To the primary, this is the same as merging the write of a successor.
        cluster.call(0, "ZADD jobs 1 job").await;
        cluster.wait(1).await;
        assert_eq!(cluster.call(0, "ZCARD jobs").await.item(), 1);
        cluster.heal();
        assert_eq!(next(&mut worker).await.unwrap().array()[1].text(), "job");

        // An idle primary does not wait for its next periodic fence.
        for _ in 0..5 {
            worker.send("BZPOPMIN jobs 0").await.unwrap();
            sleep(Duration::from_millis(300)).await;
            let start = Instant::now();
            cluster.call(1, "ZADD jobs 1 job").await;
            next(&mut worker).await.unwrap();
            assert!(start.elapsed() < Duration::from_millis(200));
        }
    });
}

#[test]
fn a_forwarded_connection_only_reaches_the_process_that_it_names() {
    with_primary(Scenario::new(3), async |cluster| {
        let replica_id = async |store: &Store| store.replica_id().to_bytes();
        for (node, named, is_served) in [(0, 0, true), (0, 1, false), (1, 0, false), (1, 1, false)]
        {
            let mut client = cluster.connect_to_primary_port(node);
            let process = cluster.with_store(named, replica_id).await;
            let header = [&[0xff], &process[..], b"\x02n2"].concat();
            client.send_bytes(&header).await.unwrap();
            let reply = try_ask(&mut client, "PING").await;
            assert_eq!(reply.is_ok(), is_served, "n{node} for n{named}");
        }
    });
}

#[test]
fn a_lone_member_of_three_is_no_majority() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.leave(2).await;
        assert_eq!(ask(cluster, 0, "INCR id").await.item(), 1);
        cluster.leave(1).await;
        cluster.wait(10).await;
        let mut client = cluster.connect_to_primary_port(0);
        try_ask(&mut client, "INCR id").await.unwrap_err();
        let problems = async |store: &Store| format!("{:?}", store.problems());
        let problems = cluster.with_store(0, problems).await;
        assert!(problems.contains("with a lower --nodes"), "{problems}");
    });
}

#[test]
fn a_heal_does_not_depose_the_primary_of_the_majority() {
    for (size, minority) in [(3, &[0][..]), (3, &[2]), (5, &[0, 1]), (5, &[3, 4])] {
        with_primary(Scenario::new(size), async |cluster| {
            cluster.isolate(minority);
            cluster.wait(20).await;
            let witness = size / 2;
            let (primary, term) = cluster.primary_of(witness).expect("a majority elects");
            // The minority first hears of the term from another member, and only later from the
            // primary itself.
            cluster.heal();
            minority.iter().for_each(|node| cluster.cut(*node, primary));
            // That is longer than a returning candidate waits before it claims a term.
            cluster.wait(6).await;
            cluster.heal();
            cluster.wait(20).await;
            for node in 0..size {
                assert_eq!(
                    cluster.primary_of(node),
                    Some((primary, term)),
                    "{minority:?}"
                );
            }
        });
    }
}

#[test]
fn a_join_a_burst_a_full_store_and_a_flush_cause_no_failover() {
    let scenario = Scenario::new(3).memory_limit(1_000_000);
    with_primary(
        scenario.configure(|it| it.cache = &[(0, "page:")]),
        async |cluster| {
            cluster.start(3);
            cluster.settle().await;
            let value = "x".repeat(4000);
            cluster
                .call(1, &numbered(100, &format!("SET page:{{}} {value}")))
                .await;
            let mut reply = Value::Null;
            for key in 0.. {
                reply = ask(cluster, 3, &format!("SET key:{key} {value}")).await;
                if reply != Value::Text("OK".to_owned()) {
                    break;
                }
            }
            assert!(
                matches!(&reply, Value::Error(it) if it.starts_with("OOM")),
                "{reply:?}"
            );
            cluster.wait(10).await;
            assert_eq!(cluster.primary_of(3), Some((0, 1)));

            // A full store can still elect.
            cluster.stop(0).await;
            time_until_served(cluster, 3).await;
            assert_eq!(ask(cluster, 3, "FLUSHALL").await.text(), "OK");
            cluster.wait(10).await;
            assert_eq!(cluster.primary_of(3), Some((1, 2)));
        },
    );
}

/// The workload checks that every command is answered, 15 s after a fault at the latest.
#[test]
fn the_primary_port_serves_while_a_member_is_down_paused_or_cut_off() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.start_workload("primary");
        cluster.crash(0);
        cluster.wait(25).await;
        cluster.start(0);
        cluster.settle().await;
        cluster.pause(1);
        cluster.wait(25).await;
        cluster.resume(1);
        cluster.settle().await;
        cluster.isolate(&[0]);
        cluster.wait(35).await;
    });
}

/// Runs `late` on a primary that is cut off, and `acknowledged` on its successor. Returns the reply
/// to `read` after the partition has healed.
fn after_late_write(setup: &str, late: &str, acknowledged: &str, read: &str) -> Value {
    let mut outcome = Value::Null;
    with_primary(Scenario::new(3), async |cluster| {
        let mut client = admitted(cluster, 0).await;
        try_ask(&mut client, setup)
            .await
            .expect("the primary replies");
        cluster.isolate(&[0]);
        let reply = try_ask(&mut client, late).await;
        reply.expect_err("a late write gets no reply");
        time_until_served(cluster, 1).await;
        ask(cluster, 1, acknowledged).await;
        cluster.heal();
        cluster.settle().await;
        outcome = ask(cluster, 1, read).await;
    });
    outcome
}

fn texts(reply: &Value) -> Vec<&str> {
    reply.array().iter().map(Value::text).collect()
}

#[test]
fn a_late_write_gives_a_reentrant_lock_two_holders() {
    let take =
        "EVAL if(redis.call('exists','lock')==0)then(redis.call)('hset','lock',ARGV[1],1)end";
    let (late, acknowledged) = (format!("{take} 0 ann"), format!("{take} 0 bob"));
    let holders = after_late_write("PING", &late, &acknowledged, "HKEYS lock");
    assert_eq!(texts(&holders), ["ann", "bob"]);
}

#[test]
fn a_late_transfer_spends_a_balance_twice() {
    let transfer = "EVAL if(redis.call('get','x')=='100')then(redis.call)('set','x',0);\
                    redis.call('incrby',KEYS[1],100)end 1";
    let (late, acknowledged) = (format!("{transfer} y"), format!("{transfer} z"));
    let balances = after_late_write("SET x 100", &late, &acknowledged, "MGET x y z");
    assert_eq!(texts(&balances), ["0", "100", "100"]);
}

#[test]
fn a_late_set_brings_a_deleted_key_back() {
    let login = after_late_write("SET login u", "SET login v XX", "DEL login", "GET login");
    assert_eq!(login.text(), "v");
}

#[test]
fn a_late_lock_from_a_clock_that_is_ahead_does_not_end_the_successors() {
    with_primary(Scenario::new(3), async |cluster| {
        cluster.set_clock(0, 30);
        cluster.wait(3).await;
        let mut client = admitted(cluster, 0).await;
        cluster.isolate(&[0]);
        let late = try_ask(&mut client, "SET lock first NX PX 60000").await;
        late.expect_err("a late write gets no reply");
        assert_eq!(cluster.call(0, "GET lock").await.text(), "first");
        time_until_served(cluster, 1).await;
        ask(cluster, 1, "SET lock second NX PX 600000").await;
        cluster.heal();
        cluster.settle().await;
        assert_eq!(ask(cluster, 1, "GET lock").await.text(), "second");
        assert!(ask(cluster, 1, "TTL lock").await.item() > 500);
        cluster.set_clock(0, 0);
    });
}

#[test]
fn a_late_expire_removes_an_acknowledged_job() {
    let jobs = after_late_write("RPUSH k old", "EXPIRE k 2", "RPUSH k job", "LLEN k");
    assert_eq!(jobs.item(), 0);
}

#[test]
fn a_late_delete_leaves_only_the_newer_fields() {
    let user = after_late_write(
        "HSET user name ann",
        "DEL user",
        "HSET user seen 1",
        "HKEYS user",
    );
    assert_eq!(texts(&user), ["seen"]);
}
