//! `MONITOR`, and changing the threshold of the slow log.

use dd_testkit::redis::{Client, Redis, request};

use crate::client_memory::Node;
use crate::served::Served;

/// Runs some commands at `address`, and returns what a monitor saw, without times and addresses.
fn monitored(address: std::net::SocketAddr) -> Vec<String> {
    let [mut monitor, mut client] = [(); 2].map(|()| Client::connect(address).expect("connects"));
    let own = client.local_addr().expect("is connected").to_string();
    assert_eq!(monitor.ask("MONITOR").expect("replies"), "+OK");
    let binary = request(&[b"SET", b"key", b"a \"b\" \\ \r\n\t\x07\x08\x00\xff"]);
    client.send(&binary).expect("is connected");
    client.reply().expect("replies");
    for command in [
        "get key",
        "SELECT 3",
        "AUTH user hunter2",
        "HELLO 2 AUTH user hunter2 SETNAME me",
        "CONFIG GET maxmemory",
        "NO-SUCH-COMMAND",
        "MULTI",
        "INCR id",
        "EXEC",
        r#"EVAL "return(redis.call('incr','id'))" 0"#,
        "BLPOP nothing 0.01",
        "PUBLISH news hello",
        "ECHO end",
    ] {
        client.ask(command).expect(command);
    }
    let mut lines: Vec<String> = Vec::new();
    while !lines.last().is_some_and(|line| line.ends_with("\"end\"")) {
        let line = monitor.reply().expect("gets a line");
        let (time, rest) = line.split_once(' ').expect("has a time");
        let (seconds, micros) = time.split_once('.').expect("has a fraction");
        assert!(
            seconds.parse::<u64>().is_ok() && micros.len() == 6,
            "{line}"
        );
        lines.push(rest.replace(&own, "client"));
    }
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn a_monitor_sees_what_it_would_in_redis() {
    let served = Served::alone().await;
    let lines = monitored(served.address());
    let expected = [
        r#"[0 client] "SET" "key" "a \"b\" \\ \r\n\t\a\b\x00\xff""#,
        r#"[0 client] "get" "key""#,
        r#"[3 client] "SELECT" "3""#,
        r#"[3 client] "AUTH" "(redacted)" "(redacted)""#,
        r#"[3 client] "HELLO" "2" "AUTH" "(redacted)" "(redacted)" "SETNAME" "me""#,
        r#"[3 client] "MULTI""#,
        r#"[3 client] "INCR" "id""#,
        r#"[3 client] "EXEC""#,
        r#"[3 client] "EVAL" "return(redis.call('incr','id'))" "0""#,
        r#"[3 lua] "incr" "id""#,
        r#"[3 client] "BLPOP" "nothing" "0.01""#,
        r#"[3 client] "PUBLISH" "news" "hello""#,
        r#"[3 client] "ECHO" "end""#,
    ];
    assert_eq!(lines, expected);
    if let Some(redis) = Redis::start_if_installed().unwrap() {
        assert_eq!(monitored(redis.address()), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_ends_monitoring() {
    let served = Served::alone().await;
    let (mut monitor, mut client) = (served.connect(), served.connect());
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    assert!(client.ask("CLIENT LIST").contains(" flags=O "));
    assert_eq!(monitor.ask("RESET"), "+RESET");
    assert_eq!(client.ask("SET key value"), "+OK");
    assert_eq!(monitor.ask("PING"), "+PONG");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_monitor_that_does_not_read_is_dropped() {
    let served = Served::alone().await;
    let (mut monitor, mut client) = (served.connect(), served.connect());
    assert_eq!(monitor.ask("MONITOR"), "+OK");
    let value = vec![b'x'; 60_000];
    let mut sent = 0;
    while client.ask("CLIENT LIST").contains(" flags=O ") {
        assert_eq!(client.ask_bytes(&[b"SET", b"key", &value]), "+OK");
        sent += value.len();
        assert!(sent < 100_000_000);
    }
    assert!(sent > 16_000_000, "{sent}");
}

async fn wait_for_monitors(node: &Node, count: usize) {
    let mut client = node.connect();
    for _ in 0..3000 {
        if client.ask("CLIENT LIST").matches(" flags=O ").count() == count {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("expected {count} monitors");
}

#[tokio::test(flavor = "multi_thread")]
async fn monitors_that_do_not_read_share_a_tenth_of_the_memory_limit() {
    let node = Node::alone(30_000_000).await;
    let mut monitors = Vec::new();
    for _ in 0..3 {
        monitors.push(node.stalled(b"MONITOR\r\n").await);
    }
    let mut client = node.connect();
    wait_for_monitors(&node, 3).await;
    for _ in 0..60 {
        assert_eq!(
            client.ask_bytes(&[b"SET", b"key", &vec![b'x'; 60_000]]),
            "+OK"
        );
    }
    wait_for_monitors(&node, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_monitor_is_told_how_many_calls_are_left_out() {
    let served = Served::alone().await;
    let mut monitor = Client::connect(served.address()).unwrap();
    assert_eq!(monitor.ask("MONITOR").unwrap(), "+OK");
    let mut client = served.connect();
    client.ask("MULTI");
    for _ in 0..30 {
        client.ask_bytes(&[b"SET", b"key", &vec![b'x'; 60_000]]);
    }
    client.ask("EXEC");
    client.ask(r#"EVAL "for i = 1, 25 do redis.call('set', 'key', ('x'):rep(60000)) end" 0"#);
    client.ask("ECHO end");
    let calls: Vec<String> = std::iter::repeat_with(|| monitor.reply().unwrap())
        .map(|line| line.split('"').nth(1).unwrap().to_owned())
        .take_while(|call| call != "ECHO")
        .filter(|call| !call.eq_ignore_ascii_case("set"))
        .collect();
    assert_eq!(
        calls,
        [
            "MULTI",
            "... (12 more calls)",
            "EXEC",
            "EVAL",
            "... (7 more calls)"
        ]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slow_log_takes_a_new_threshold_and_keeps_no_password() {
    let served = Served::alone().await;
    let mut client = served.connect();
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than 0"), "+OK");
    client.ask("AUTH hunter2");
    client.ask("HELLO 2 AUTH user hunter2");
    client.ask("GET logged");
    assert_eq!(client.ask("CONFIG SET slowlog-log-slower-than -1"), "+OK");
    client.ask("GET skipped");
    let log = client.ask("SLOWLOG GET 100");
    assert!(
        log.contains("logged") && !log.contains("skipped") && !log.contains("hunter2"),
        "{log}"
    );
    for wrong in ["fast", "-2", "5 maxmemory 1"] {
        let reply = client.ask(&format!("CONFIG SET slowlog-log-slower-than {wrong}"));
        assert!(reply.starts_with("-ERR"), "{reply}");
    }
    assert!(
        client
            .ask("CONFIG GET slowlog-log-slower-than")
            .contains("\"-1\"")
    );
}
