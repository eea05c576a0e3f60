//! `CL.THROTTLE`: a rate limit shared by the clients of all nodes.

use std::time::Duration;

use dd_extension::redis::RedisServer;
use dd_extension::{Budgets, StoreConfig};
use dd_testkit::TestCluster;

use crate::client::Client;
use crate::served::{Served, patient};

/// A limit of five units, in a window that lasts for years.
const LIMIT: &str = "4 5 1000000000";

/// Sends `command` and returns the reply without its time fields, which keep changing.
fn ask(client: &mut Client, command: &str) -> String {
    let reply = client.ask(command);
    without_times(&reply)
}

fn without_times(reply: &str) -> String {
    let numbers = reply.trim_matches(['*', '[', ']']).split(", :");
    let numbers = numbers.map(|number| number.trim_start_matches(':').parse::<i64>());
    let Ok([limited, limit, left, retry, reset]) =
        <[i64; 5]>::try_from(numbers.map(Result::unwrap).collect::<Vec<_>>())
    else {
        panic!("{reply}");
    };
    assert!(reset == 0 && left == limit || reset > 1_000_000, "{reply}");
    assert!(retry == -1 || retry == reset, "{reply}");
    format!("{limited} {limit} {left} {}", retry.signum())
}

#[tokio::test(flavor = "multi_thread")]
async fn reply_format_matches_redis_cell() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (units, reply) in [
        ("0", "0 5 5 -1"),
        ("6", "1 5 5 -1"),
        ("", "0 5 4 -1"),
        ("3", "0 5 1 -1"),
        ("2", "1 5 1 1"),
        ("1", "0 5 0 -1"),
        ("1", "1 5 0 1"),
        ("0", "0 5 0 -1"),
    ] {
        let command = format!("CL.THROTTLE ann {LIMIT} {units}");
        assert_eq!(ask(&mut client, &command), reply, "{command}");
    }
    // A different key, or a different limit for the same key, has its own budget.
    for other in [
        "CL.THROTTLE bob 4 5 1000000000",
        "CL.THROTTLE ann 4 5 2000000000",
    ] {
        assert_eq!(ask(&mut client, other), "0 5 4 -1");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_calls_are_rejected() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (command, reply) in [
        (
            "CL.THROTTLE ann 4 5",
            "-ERR wrong number of arguments for 'cl.throttle' command",
        ),
        ("CL.THROTTLE ann 4 5 60 1 1", "-ERR syntax error"),
        (
            "CL.THROTTLE ann x 5 60",
            "-ERR value is not an integer or out of range",
        ),
        (
            "CL.THROTTLE ann 4 0 60",
            "-ERR value is out of range, must be positive",
        ),
        (
            "EVAL \"return redis.call('CL.THROTTLE', 'ann', 4, 5, 60)\" 0",
            "-ERR This Redis command is not allowed from script",
        ),
    ] {
        let reply_text = client.ask(command);
        assert!(reply_text.starts_with(reply), "{command}: {reply_text}");
    }
    client.ask("MULTI");
    let reply_text = client.ask("CL.THROTTLE ann 4 5 60");
    assert_eq!(reply_text, "-ERR Command not allowed inside a transaction");
    assert!(client.ask("EXEC").starts_with("-EXECABORT"));
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_is_shared_by_all_nodes() {
    let nodes = Served::three().await;
    let address = nodes.each_ref().map(Served::address);
    let calls = address.map(|address| {
        std::thread::spawn(move || {
            let mut client = Client::connect(address);
            let mut call = || ask(&mut client, "CL.THROTTLE ann 59 60 1000000000");
            (0..60).filter(|_| call().starts_with('0')).count()
        })
    });
    let granted: usize = calls.map(|calls| calls.join().unwrap()).iter().sum();
    assert!(granted <= 60, "{granted}");
    // Two nodes that run out of quota at the same time may both refuse a call although quota
    // remains, so use up any leftovers.
    let mut last = nodes[0].connect();
    let mut call = || ask(&mut last, "CL.THROTTLE ann 59 60 1000000000");
    let rest = (granted..70).filter(|_| call().starts_with('0')).count();
    assert_eq!(granted + rest, 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipeline_keeps_its_order_while_a_throttle_waits() {
    let nodes = Served::three().await;
    let mut client = nodes[0].connect();
    let mut sent = String::new();
    for at in 0..20 {
        sent += &format!("SET n {at}\r\nCL.THROTTLE user{at} {LIMIT}\r\nGET n\r\n");
    }
    client.send(sent.as_bytes());
    for at in 0..20 {
        assert_eq!(client.reply(), "+OK");
        assert_eq!(without_times(&client.reply()), "0 5 4 -1");
        assert_eq!(client.reply(), format!("\"{at}\""));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_is_shared_with_the_rust_api() {
    const CALLS: Budgets = Budgets::every(Duration::from_secs(1_000_000_000), 5, "calls/");
    let served = Served::alone().await;
    let calls = served.store.budgets(&CALLS).unwrap();
    calls.spend("ann", 3).await.unwrap();
    calls.give_back().unwrap();
    let command = format!("CL.THROTTLE calls/ann {LIMIT}");
    assert_eq!(ask(&mut served.connect(), &command), "0 5 1 -1");
}

#[tokio::test(flavor = "multi_thread")]
async fn del_resets_a_limit_and_listings_hide_its_counter() {
    let nodes = Served::three().await;
    let mut client = nodes[0].connect();
    let call = format!("CL.THROTTLE ann {LIMIT}");
    let granted = |client: &mut Client, calls: usize| {
        (0..calls)
            .filter(|_| ask(client, &call).starts_with('0'))
            .count()
    };
    client.ask("SET ann#7 mine EX 1000");
    assert_eq!(granted(&mut client, 7), 5);
    assert_eq!(client.ask("KEYS *"), r#"*["ann#7"]"#);
    assert_eq!(client.ask("SCAN 0"), r#"*["0", *["ann#7"]]"#);
    assert_eq!(client.ask("RANDOMKEY"), r#""ann#7""#);
    assert_eq!(client.ask("DEL ann"), ":1");
    assert_eq!(client.ask("DEL ann"), ":0");
    assert_eq!(client.ask("GET ann#7"), r#""mine""#);
    assert_eq!(granted(&mut client, 7), 5);
    client.ask("FLUSHALL");
    assert_eq!(granted(&mut client, 7), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn del_voids_the_leased_units() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let call = "CL.THROTTLE ann 99 100 1000000000";
    for _ in 0..20 {
        ask(&mut client, call);
    }
    client.ask("DEL ann");
    let granted = (0..150).filter(|_| ask(&mut client, call).starts_with('0'));
    assert_eq!(granted.count(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_calls_claim_ahead() {
    const CALLS: Budgets = Budgets::every(Duration::from_secs(1_000_000_000), 5, "b").forgiving();
    let nodes = Served::three().await;
    let mut client = nodes[0].connect();
    // The second `CL.THROTTLE` cannot run while `BLPOP` blocks, but the node must already reserve
    // its three units from the shared limit.
    let sent = format!("CL.THROTTLE ann {LIMIT}\r\nBLPOP jobs 0\r\nCL.THROTTLE bob {LIMIT} 3\r\n");
    client.send(sent.as_bytes());
    assert_eq!(without_times(&client.reply()), "0 5 4 -1");
    let calls = nodes[0].store.budgets(&CALLS).unwrap();
    let claimed = async {
        while calls.leased("ob") != Ok(3) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), claimed)
        .await
        .unwrap();
    nodes[0].connect().ask("RPUSH jobs one");
    client.reply();
    assert_eq!(without_times(&client.reply()), "0 5 2 -1");
}

#[tokio::test(flavor = "multi_thread")]
async fn quantity_that_does_not_fit_leaves_the_rest_for_other_calls() {
    let nodes = Served::three().await;
    let mut large = nodes[0].connect();
    assert_eq!(
        ask(&mut large, &format!("CL.THROTTLE ann {LIMIT} 2")),
        "0 5 3 -1"
    );
    large.send(
        format!("CL.THROTTLE ann {LIMIT} 4\r\n")
            .repeat(50)
            .as_bytes(),
    );
    let mut small = nodes[1].connect();
    for _ in 0..3 {
        assert!(ask(&mut small, &format!("CL.THROTTLE ann {LIMIT}")).starts_with('0'));
    }
    for _ in 0..50 {
        assert!(without_times(&large.reply()).starts_with('1'));
    }
}

mod slow {
    use super::*;

    /// Such a node first waits 10 s for its peers, and then does not know the cluster clock.
    #[tokio::test(flavor = "multi_thread")]
    async fn node_that_starts_without_its_peers_reports_the_saved_count() {
        const CALLS: Budgets =
            Budgets::every(Duration::from_secs(1_000_000_000), 5, "calls/").forgiving();
        let directory = tempfile::tempdir().unwrap();
        let cluster = TestCluster::realistic(StoreConfig::default()).data(directory.path());
        let mut cluster = cluster.start().await;
        cluster.converged().await;
        let calls = cluster.store("c").budgets(&CALLS).unwrap();
        calls.spend("ann", 3).await.unwrap();
        cluster.stop("c").await;
        cluster.isolate("c");
        cluster.restart("c").await;
        let store = cluster.store("c");
        store.ready().await.unwrap();
        let server = RedisServer::serve(store, "127.0.0.1:0".parse().unwrap(), patient());
        let server = server.await.unwrap();
        let mut client = Client::connect(server.local_addr());
        for (call, reply) in [
            (format!("calls/ann {LIMIT} 0"), "0 5 2 -1"),
            (format!("calls/ann {LIMIT} 6"), "1 5 2 -1"),
            (format!("calls/bob {LIMIT} 0"), "0 5 5 -1"),
        ] {
            assert_eq!(ask(&mut client, &format!("CL.THROTTLE {call}")), reply);
        }
        let refusal = client.ask(&format!("CL.THROTTLE calls/ann {LIMIT}"));
        assert!(refusal.contains("no majority"), "{refusal}");
    }
}
