//! A node that was paused, behind or cut off does not act on a deadline that another has extended.

use std::time::Duration;

use dd_extension::StoreConfig;
use tokio::time::{Instant, sleep};

use crate::simulated::{Connection, Node, cluster};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const CART: &str = "HSET k user ann\nEXPIRE k 3";

/// Starts `N` nodes with a round trip of 10 ms, so that a client is faster than replication.
async fn lan<const N: usize>() -> [Node; N] {
    let nodes = cluster(StoreConfig::default()).await;
    nodes.iter().for_each(|node| node.set_latency(5 * MS));
    nodes
}

/// Runs `commands`, and lets them replicate.
async fn write(node: &Node, commands: &str) {
    let reply = node.ask(commands).await;
    assert!(!reply.starts_with('-'), "{reply}");
    sleep(100 * MS).await;
}

/// Extends the key `k`, which has a TTL of 3 s, and waits until that TTL has run out.
async fn extend(node: &Node) {
    assert_eq!(node.ask("EXPIRE k 1000").await, ":1");
    sleep(4 * SECOND).await;
}

/// Returns how long `commands` take, and checks their last reply.
async fn timed(node: &Node, commands: &str, reply: &str) -> Duration {
    let start = Instant::now();
    assert_eq!(node.ask(commands).await, reply, "{commands}");
    start.elapsed()
}

async fn subscribe(node: &Node) -> Connection {
    let mut subscriber = node.connect();
    let commands = "CONFIG SET notify-keyspace-events Ex\nSUBSCRIBE __keyevent@0__:expired";
    subscriber.ask(commands).await;
    subscriber
}

#[tokio::test(start_paused = true)]
async fn writes_after_a_pause_keep_an_extended_key() {
    let [a, _b, c] = lan().await;
    let script = |code| format!("EVAL \"{code} return redis.call('LLEN', 'k')\" 0");
    let catches = script("redis.pcall('RPUSH', 'k', 'new')");
    let resets = script("if redis.call('LLEN', 'k') == 0 then redis.call('DEL', 'k') end");
    for (commands, reply, list) in [
        ("RPUSH k new", ":2", "old new"),
        ("INCR n\nINCR n\nRPUSH k new\nINCR n", ":3", "old new"),
        ("MULTI\nINCR n\nRPUSH k new\nEXEC", ":1 :2", "old new"),
        ("WATCH k\nMULTI\nRPUSH k new\nEXEC", "*-1", "old"),
        ("RPUSH n new\nBLMOVE n k LEFT RIGHT 0", "new", "old new"),
        ("WATCH k\nMULTI\nDEL k\nEXEC", "*-1", "old"),
        ("SET k new NX", "$-1", "old"),
        ("SET n new\nRENAMENX n k", ":0", "old"),
        (catches.as_str(), ":2", "old new"),
        (resets.as_str(), ":1", "old"),
    ] {
        write(&a, "DEL k n\nRPUSH k old\nEXPIRE k 3").await;
        c.pause();
        extend(&a).await;
        c.resume();
        assert!(timed(&c, commands, reply).await < 500 * MS, "{commands}");
        sleep(SECOND).await;
        assert_eq!(a.ask("LRANGE k 0 -1").await, list, "{commands}");
        assert_eq!(a.ask("PERSIST k").await, ":1", "{commands}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_edit_after_a_pause_finds_the_extended_value() {
    let [a, _b, c] = lan().await;
    for (setup, commands, reply) in [
        ("SET k 5", "INCR k", ":6"),
        ("SET k 5", "INCRBYFLOAT k 1", "6"),
        ("SET k 5", "APPEND k 5", ":2"),
        ("SETBIT k 7 1", "SETBIT k 7 1", ":1"),
        ("PFADD k a", "PFADD k a", ":0"),
        ("XADD k 1 a 1", "XADD k 2 a 1\nXLEN k", ":2"),
        ("HSET k a 1", "HSETEX k FIELDS 1 b 1\nHLEN k", ":2"),
        ("HSET k a 1", "HDEL k a", ":1"),
        ("SADD k a", "SREM k a", ":1"),
        ("ZADD k 1 a", "ZREM k a", ":1"),
        ("ZADD k 1 a", "ZADD k XX CH 2 a", ":1"),
    ] {
        write(&a, &format!("DEL k\n{setup}\nEXPIRE k 3")).await;
        c.pause();
        extend(&a).await;
        c.resume();
        assert_eq!(c.ask(commands).await, reply, "{commands}");
        sleep(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deferred_script_publishes_once() {
    let [a, _b, _c] = lan().await;
    let mut subscriber = a.connect();
    subscriber.ask("SUBSCRIBE news").await;
    a.set_latency(1400 * MS);
    write(&a, "SET k 5 PX 1100").await;
    sleep(1100 * MS).await;
    let script = "EVAL \"redis.call('PUBLISH', 'news', 'hi') return redis.call('INCR', 'k')\" 0";
    assert!(timed(&a, script, ":1").await >= 10 * MS);
    assert_eq!(subscriber.messages().await, ["hi"]);
}

#[tokio::test(start_paused = true)]
async fn blocked_move_on_a_lagging_node_keeps_an_extended_key() {
    let [a, _b, c] = lan().await;
    write(&a, "RPUSH k old\nPEXPIRE k 1300").await;
    let mut blocked = c.connect();
    blocked.send("BLMOVE jobs k LEFT RIGHT 0").await;
    c.set_latency(1500 * MS);
    write(&a, "PERSIST k").await;
    sleep(1200 * MS).await;
    write(&c, "RPUSH jobs new").await;
    assert_eq!(blocked.last_reply(1).await, "new");
    sleep(3 * SECOND).await;
    assert_eq!(a.ask("LRANGE k 0 -1").await, "old new");
}

#[tokio::test(start_paused = true)]
async fn cut_off_node_makes_writes_wait_once() {
    let [a, b, c] = lan().await;
    for key in 0..4 {
        write(&a, &format!("SET k{key} 5 EX {}", 3 + 10 * key)).await;
    }
    c.cut(&[&a, &b]);
    sleep(4 * SECOND).await;
    let mut waits = Vec::new();
    for key in 0..4 {
        waits.push(timed(&c, &format!("INCR k{key}"), ":1").await.as_millis());
        sleep(10 * SECOND).await;
    }
    assert_eq!(waits, [2000, 0, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn cut_off_node_does_not_clear_an_expired_collection() {
    let [a, b, c] = lan().await;
    write(
        &a,
        &format!("{CART}\nRPUSH list x\nPFADD seen x\nEXPIRE seen 3"),
    )
    .await;
    c.cut(&[&a, &b]);
    extend(&a).await;
    for commands in [
        "HSET k pear 1",
        "HDEL k user",
        "PFADD seen y",
        "MULTI\nLPOP list\nHSET k pear 1\nEXEC",
        "RPOPLPUSH list k",
        r#"EVAL "redis.call('LPOP', 'list') redis.pcall('HSET', 'k', 'pear', 1)" 0"#,
    ] {
        let reply = c.ask(commands).await;
        assert!(
            reply.starts_with('-') && reply.contains("TRYAGAIN"),
            "{commands}: {reply}"
        );
        assert_eq!(c.ask("LLEN list").await, ":1", "{commands}");
    }
    assert_eq!(c.ask("DEL seen\nPFADD seen y").await, ":1");
    c.heal(&[&a, &b]);
    sleep(10 * SECOND).await;
    assert_eq!(c.ask("HSET k pear 1\nHLEN k").await, ":2");
}

#[tokio::test(start_paused = true)]
async fn very_slow_link_makes_writes_wait_once() {
    let [_a, _b, c] = lan().await;
    c.set_latency(4 * SECOND);
    let mut waited = Duration::ZERO;
    for _ in 0..20 {
        write(&c, "SET k 5 PX 1100").await;
        sleep(1100 * MS).await;
        waited += timed(&c, "INCR k", ":1").await;
    }
    assert_eq!(waited, 2 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn overwrites_do_not_wait_for_other_nodes() {
    for (command, reply) in [
        ("SET k nx EX 9", "+OK"),
        ("SETEX k 9 new", "+OK"),
        ("MSET k new", "+OK"),
        ("DEL k", ":0"),
        ("FLUSHALL", "+OK"),
    ] {
        let [a, b, c] = lan().await;
        write(&c, "SET k 5 EX 3").await;
        c.cut(&[&a, &b]);
        sleep(3 * SECOND).await;
        assert!(timed(&c, command, reply).await < 5 * MS, "{command}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_command_of_a_client_that_left_during_a_pause_is_dropped() {
    let [a, b, c] = lan().await;
    write(&a, "SET k 5 EX 2").await;
    c.cut(&[&a, &b]);
    sleep(2 * SECOND).await;
    let (mut client, start) = (c.connect(), Instant::now());
    client.send("PING\nINCR k").await;
    assert_eq!(client.last_reply(1).await, "+PONG");
    assert!(start.elapsed() < 5 * MS, "earlier replies must not wait");
    c.pause();
    drop(client);
    sleep(5 * SECOND).await;
    c.resume();
    sleep(5 * SECOND).await;
    assert_eq!(c.ask("EXISTS k").await, ":0");
}

#[tokio::test(start_paused = true)]
async fn writes_wait_again_when_a_member_reconnects() {
    let [a, b, c] = lan().await;
    write(&a, &format!("{CART}\nSET n 5 EX 3")).await;
    c.cut(&[&a, &b]);
    extend(&a).await;
    assert_eq!(timed(&c, "INCR n", ":1").await, 2 * SECOND);
    c.set_latency(300 * MS);
    c.heal(&[&a, &b]);
    while c.store.by_bytes().connected_members() == 0 {
        sleep(MS).await;
    }
    sleep(110 * MS).await;
    assert_eq!(c.ask("EXISTS k").await, ":0");
    assert_eq!(c.ask("HSET k pear 1\nHLEN k").await, ":2");
}

#[tokio::test(start_paused = true)]
async fn clock_that_is_set_back_does_not_renew_the_horizon() {
    let [a, _b, c] = lan().await;
    write(&c, "SET n 5 PX 10").await;
    write(&c, "INCR n").await;
    sleep(10 * SECOND).await;
    c.set_clock_back(3600 * SECOND);
    sleep(60 * SECOND).await;
    write(&a, CART).await;
    c.pause();
    extend(&a).await;
    c.resume();
    assert_eq!(c.ask("HSET k pear 1\nHLEN k").await, ":2");
}

#[tokio::test(start_paused = true)]
async fn node_of_a_pair_waits_for_its_connection_after_a_pause() {
    let [a, b] = lan().await;
    write(&a, CART).await;
    b.pause();
    b.cut(&[&a]);
    extend(&a).await;
    b.resume();
    let reconnect = async {
        sleep(500 * MS).await;
        b.heal(&[&a]);
    };
    let (length, ()) = tokio::join!(b.ask("HSET k pear 1\nHLEN k"), reconnect);
    assert_eq!(length, ":2");
}

#[tokio::test(start_paused = true)]
async fn survivor_of_a_pair_announces_expired_keys() {
    let [a, b] = lan().await;
    let mut subscriber = subscribe(&a).await;
    write(&a, "SET k 5 EX 2").await;
    a.cut(&[&b]);
    sleep(4 * SECOND).await;
    assert_eq!(subscriber.messages().await, ["k"]);
    assert_eq!(timed(&a, "INCR k", ":1").await, Duration::ZERO);
}

/// Checks that `stale`, while cut off from `others`, holds its events, and then sends the true one.
async fn check_events_across_a_partition(stale: &Node, others: &[&Node]) {
    let mut subscriber = subscribe(stale).await;
    write(others[0], "SET k 1 EX 3\nSET ended 1 EX 3").await;
    stale.cut(others);
    extend(others[0]).await;
    sleep(40 * SECOND).await;
    assert_eq!(subscriber.messages().await, [""; 0]);
    write(stale, "CONFIG SET notify-keyspace-events Ex").await;
    stale.heal(others);
    sleep(SECOND).await;
    assert_eq!(subscriber.messages().await, ["ended"]);
    sleep(30 * SECOND).await;
    assert_eq!(subscriber.messages().await, [""; 0]);
    write(others[0], "PEXPIRE k 50").await;
    assert_eq!(subscriber.messages().await, ["k"]);
}

#[tokio::test(start_paused = true)]
async fn cut_off_node_announces_only_keys_that_have_expired() {
    let [a, b, c] = lan().await;
    check_events_across_a_partition(&c, &[&a, &b]).await;
}

#[tokio::test(start_paused = true)]
async fn cut_off_read_replica_announces_only_keys_that_have_expired() {
    let [member, reader] = Node::with_reader().await;
    check_events_across_a_partition(&reader, &[&member]).await;
}

/// Returns the number of frames that `node` sends in the next minute.
async fn frames_per_minute(node: &Node) -> u64 {
    let sent = || node.store.status().unwrap().transport.frames_sent;
    let before = sent();
    sleep(60 * SECOND).await;
    sent() - before
}

mod slow {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_limiter_across_regions_never_waits() {
        const REQUESTS: usize = 1200;
        let nodes: [Node; 3] = cluster(StoreConfig::wan()).await;
        nodes.iter().for_each(|node| node.set_latency(100 * MS));
        let node = &nodes[0];
        let idle_before = frames_per_minute(node).await;
        let (mut client, mut waits) = (node.connect(), Vec::<Duration>::new());
        for _ in 0..REQUESTS {
            let start = Instant::now();
            client.ask("INCR k\nEXPIRE k 2 NX").await;
            waits.extend(Some(start.elapsed()).filter(|wait| !wait.is_zero()));
            sleep(50 * MS).await;
        }
        sleep(30 * SECOND).await;
        let idle_after = frames_per_minute(node).await;
        println!("{} of {REQUESTS} requests waited: {waits:?}", waits.len());
        println!("frames per idle minute: {idle_before} before, {idle_after} after");
        assert!(waits.is_empty());
        // Anti-entropy picks its peers at random.
        assert!(idle_after <= idle_before + 10);
        let barriers = node.store.status().unwrap().barriers;
        assert_eq!((barriers.reached, barriers.missed), (0, 0));
    }
}
