//! Clients that send malformed commands, too much data, or nothing.

use std::time::Duration;

use dd_extension::redis::{MAX_ARGUMENTS, MAX_CLIENTS, MAX_QUEUED, MAX_STRING, RedisConfig};

use crate::client::request;
use crate::indexes::wait_until;
use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn protocol_error_closes_the_connection() {
    let served = Served::alone().await;
    for bytes in [
        format!("*{}\r\n", MAX_ARGUMENTS + 1),
        "*1\r\n$-5\r\n".to_owned(),
        format!("*1\r\n${}\r\n", MAX_STRING + 1),
        "*2\r\n*1\r\n$1\r\na\r\n".to_owned(),
        "GET \"a\r\n".to_owned(),
        "a".repeat(100_000),
    ] {
        let mut client = served.connect();
        client.send(bytes.as_bytes());
        let reply_text = client.rest();
        assert!(
            reply_text.is_empty() || reply_text.starts_with("-ERR Protocol error"),
            "{reply_text}"
        );
    }
    assert_eq!(served.connect().ask("PING"), "+PONG");
}

/// Checks that a client that sends an HTTP request is disconnected before the body runs as
/// commands. A web page can make the user's browser send such requests.
#[tokio::test(flavor = "multi_thread")]
async fn http_request_is_disconnected_before_its_body_runs() {
    let served = Served::alone().await;
    let body = "SET webpage 1\r\n";
    for request in [
        format!("POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n{body}"),
        format!("post / HTTP/1.1\r\n\r\n{body}"),
        format!("OPTIONS / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n{body}"),
        format!("MULTI\r\nPOST /\r\n{body}EXEC\r\n"),
        format!("*1\r\n$4\r\nPOST\r\n{body}"),
    ] {
        for piece in [1, 7, request.len()] {
            let mut client = served.connect();
            for piece in request.as_bytes().chunks(piece) {
                // The server may already have closed the connection.
                if !client.try_send(piece) {
                    break;
                }
            }
            let reply_text = client.rest();
            let is_page = !request.starts_with("MULTI") && !request.starts_with("OPTIONS");
            assert!(reply_text.is_empty() || !is_page, "{request}: {reply_text}");
            assert_eq!(served.connect().ask("EXISTS webpage"), ":0", "{request}");
        }
    }
    // The same words are harmless as arguments.
    assert_eq!(served.connect().ask("SET POST Host:"), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn fragmented_and_pipelined_commands_are_parsed() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for byte in request(&[b"SET", b"a", b"1"]) {
        client.send(&[byte]);
    }
    assert_eq!(client.reply(), "+OK");
    client.send(&request(&[b"INCR", b"a"]).repeat(1000));
    for n in 2..1002 {
        assert_eq!(client.reply(), format!(":{n}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_command_does_not_affect_the_rest_of_a_pipeline() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let long = vec![b'x'; 70_000];
    let commands: [&[&[u8]]; 8] = [
        &[b"SET", b"a", b"1"],
        &[b"SET", &long, b"1"],
        &[b"SADD", b"set", b"one", &long, b"two"],
        &[b"SADD", b"set", b"three"],
        &[b"INCR", b"a"],
        &[b"LPUSH", b"a", b"1"],
        &[b"INCR"],
        &[b"INCR", b"a"],
    ];
    client.send(&commands.map(request).concat());
    let replies = commands.map(|_| client.reply());
    let reply_text = [
        "+OK",
        "-ERR invalid key length",
        "-ERR",
        ":1",
        ":2",
        "-WRONGTYPE",
        "-ERR wrong",
        ":3",
    ];
    for (reply, reply_text) in replies.iter().zip(reply_text) {
        assert!(reply.starts_with(reply_text), "{replies:?}");
    }
    assert_eq!(client.ask("SMEMBERS set"), "*[\"three\"]");
    assert_eq!(served.store.status().unwrap().conflicts.len(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_rejected_client_gets_an_error() {
    let served = Served::alone_with(RedisConfig::default().clients(0)).await;
    let refused: Vec<_> = (0..100).map(|_| served.connect()).collect();
    for mut client in refused {
        assert_eq!(client.rest(), "-ERR max number of clients reached\r\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_limit_is_enforced() {
    let config = RedisConfig::default();
    let served = Served::alone_with(config.clients(2)).await;
    let (mut one, mut two) = (served.connect(), served.connect());
    assert_eq!(one.ask("PING"), "+PONG");
    assert_eq!(two.ask("PING"), "+PONG");
    let refused = served.connect().rest();
    assert_eq!(refused, "-ERR max number of clients reached\r\n");
    drop(one);
    wait_until("a client is accepted again", || {
        let mut client = dd_testkit::redis::Client::connect(served.address()).unwrap();
        client.ask("PING").is_ok_and(|reply| reply == "+PONG")
    });
    const { assert!(MAX_CLIENTS >= 10_000) };
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_client_is_disconnected() {
    let idle = Duration::from_millis(200);
    let served = Served::alone_with(RedisConfig::default().idle(idle)).await;
    let begun = std::time::Instant::now();
    let mut client = dd_testkit::redis::Client::connect(served.address()).unwrap();
    let error = client.reply().unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    assert!(begun.elapsed() >= idle);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn subscribers_and_blocked_clients_have_no_idle_timeout() {
        let served = Served::alone_with(RedisConfig::default().idle(Duration::from_secs(1))).await;
        let commands = [
            ["HELLO 2", "SUBSCRIBE news"],
            ["HELLO 3", "SUBSCRIBE news"],
            ["HELLO 2", "PSUBSCRIBE n*"],
            ["HELLO 2", "SSUBSCRIBE news"],
        ];
        let mut subscribers = commands.map(|commands| {
            let mut client = served.connect();
            client.send((commands.join("\r\n") + "\r\n").as_bytes());
            client.reply();
            assert!(client.reply().contains("subscribe"));
            client
        });
        let mut blocked = served.connect();
        blocked.send(b"BLPOP jobs 0\r\n");
        // This client became idle last, so the timeout has passed for all when it is disconnected.
        assert_eq!(served.connect().rest(), "");
        let mut publisher = served.connect();
        publisher.send(b"PUBLISH news text\r\nSPUBLISH news text\r\nRPUSH jobs text\r\n");
        for client in subscribers.iter_mut().chain([&mut blocked]) {
            assert!(client.reply().ends_with("\"text\"]"));
        }
        subscribers[0].ask("UNSUBSCRIBE");
        let error = subscribers[0].try_reply().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn scans_by_other_clients_do_not_evict_a_cursor() {
        let served = Served::alone().await;
        let (mut slow, mut busy) = (served.connect(), served.connect());
        for n in 0..20 {
            slow.ask(&format!("SET key{n} 1"));
        }
        let reply = slow.ask("SCAN 0");
        let cursor = reply.split('"').nth(1).unwrap().to_owned();
        for _ in 0..20 {
            busy.send(&b"SCAN 0 COUNT 1\r\n".repeat(1000));
            (0..1000).for_each(|_| drop(busy.reply()));
        }
        let rest = slow.ask(&format!("SCAN {cursor}"));
        assert!(rest.starts_with(r#"*["0", *["key"#), "{rest}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_largest_string_is_stored_and_read() {
        let served = Served::alone().await;
        let mut client = served.connect();
        let largest = vec![0xff; MAX_STRING];
        assert_eq!(client.ask_bytes(&[b"SET", b"a", &largest]), "+OK");
        assert_eq!(client.ask("STRLEN a"), format!(":{MAX_STRING}"));
        let refusal = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";
        assert_eq!(client.ask("APPEND a x"), refusal);
        assert_eq!(client.ask(&format!("SETRANGE a {MAX_STRING} x")), refusal);
        assert_eq!(client.ask("GETRANGE a -1 -1"), r#""\xff""#);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn queued_commands_are_limited() {
        let served = Served::alone().await;
        let mut client = served.connect();
        client.ask("MULTI");
        client.send(&b"INCR a\r\n".repeat(MAX_QUEUED));
        for _ in 0..MAX_QUEUED {
            assert_eq!(client.reply(), "+QUEUED");
        }
        assert!(
            client
                .ask("INCR a")
                .starts_with("-ERR transaction is too large")
        );
        assert!(client.ask("EXEC").starts_with("-EXECABORT"));
        assert_eq!(client.ask("EXISTS a"), ":0");
    }
}
