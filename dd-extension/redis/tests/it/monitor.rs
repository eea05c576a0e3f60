//! `MONITOR`, and changing the threshold of the slow log.

use dd_testkit::redis::{Client, Redis, request};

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
