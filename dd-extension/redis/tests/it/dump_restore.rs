//! Round-trips serialized values between a real Redis and a node.

use dd_testkit::redis::Redis;

use crate::pair::Pair;
use crate::replies::sorted_reply;
use crate::served::Served;
use crate::streams::ids;

/// Builds an argument list of `count` elements, to append to a command.
fn many(count: usize, element: impl Fn(usize) -> String) -> String {
    (0..count).map(|n| format!(" {}", element(n))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn values_round_trip_between_redis_and_a_node() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let served = Served::alone().await;
    let (mut there, mut here) = (
        crate::client::Client::connect(redis.address()),
        served.connect(),
    );
    let move_here = format!(
        "MIGRATE 127.0.0.1 {} k 0 5000 COPY",
        served.address().port()
    );
    let (hash, large_hash) = (
        many(20, |n| format!("f{n} {}", n * 1000)),
        many(600, |n| format!("f{n} v{n}")),
    );
    let (scores, more_scores) = (
        many(20, |n| format!("{n}.5 m{n}")),
        many(300, |n| format!("-{n} m{n}")),
    );
    for (written, read) in [
        ("SET k 12".to_owned(), "GET k"),
        ("SET k -70000".to_owned(), "GET k"),
        ("SET k 012".to_owned(), "GET k"),
        (format!("SET k {}", "ab".repeat(40_000)), "GET k"),
        (
            format!("RPUSH k{}", many(500, |n| format!("e{n} {n}"))),
            "LRANGE k 0 -1",
        ),
        (format!("RPUSH k {} b", "x".repeat(20_000)), "LRANGE k 0 -1"),
        ("SADD k 1 -2 70000 5000000000".to_owned(), "SMEMBERS k"),
        ("SADD k a b 1".to_owned(), "SMEMBERS k"),
        (format!("HSET k{hash}"), "HGETALL k"),
        (format!("HSET k{large_hash}"), "HGETALL k"),
        (format!("ZADD k{scores}"), "ZRANGE k 0 -1 WITHSCORES"),
        (
            format!("ZADD k{more_scores} inf x"),
            "ZRANGE k 0 -1 WITHSCORES",
        ),
    ] {
        there.ask("DEL k");
        here.ask("DEL k");
        there.ask(&written);
        let expected = sorted_reply(&there.ask(read));
        let start = &written[..written.len().min(40)];
        assert_eq!(there.ask(&move_here), "+OK", "{start}");
        assert_eq!(sorted_reply(&here.ask(read)), expected, "{start}");
        let dumped = here.ask("DUMP k");
        assert_eq!(
            there.ask(&format!("RESTORE k 0 {dumped} REPLACE")),
            "+OK",
            "{start}"
        );
        assert_eq!(sorted_reply(&there.ask(read)), expected, "{start}");
    }
}

/// Builds a `DUMP` payload from `body`, which holds the type byte and the value.
fn with_footer(body: &[u8], version: u8) -> Vec<u8> {
    let mut payload = [body, &[version, 0]].concat();
    let step = |sum: u64, _| sum >> 1 ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
    let add = |sum: u64, byte: &u8| (0..8).fold(sum ^ u64::from(*byte), step);
    payload.extend(payload.iter().fold(0, add).to_le_bytes());
    payload
}

/// Like [`with_footer`], but returns an argument for an inline command.
fn payload(body: &[u8], version: u8) -> String {
    format!("\"{}\"", with_footer(body, version).escape_ascii())
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_decides_by_the_type_and_says_why_it_refuses() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let mut restore = |body: &[u8], version| {
        client.ask(&format!("RESTORE k 0 {} REPLACE", payload(body, version)))
    };
    for version in [9, 12, 13, 14, 80, 99] {
        assert_eq!(restore(b"\0\x01v", version), "+OK", "{version}");
    }
    // This payload has a module's metadata in front of the string value.
    assert_eq!(restore(b"\xf3\x01abcd\x02\x07\0\0\x01w", 13), "+OK");
    let long_member = [&b"\x02\x01\x80\0\x01\0\x01"[..], &[b'm'; 0x1_0001]].concat();
    for (body, version, reason) in [
        (
            &b"\x18\0\0\0\0\0\0\0\x01\x01\x01\x01f\x01v"[..],
            12,
            "hashes with field TTLs",
        ),
        (
            b"\x16\x01\x01f\x01v\0\0\0\0\0\0\0\x01",
            80,
            "hashes with field TTLs",
        ),
        (b"\x07\0\0", 12, "values of the module type AAAAAAAAA"),
        (b"\x1a\0", 80, "unknown RDB type 26"),
        (b"\x41\0", 14, "unknown RDB type 65"),
    ] {
        let reply = restore(body, version);
        let expected = format!("-ERR cannot restore \"k\": {reason}");
        assert!(reply.starts_with(&expected), "{reply}");
    }
    assert_eq!(restore(b"\x02\x02\x01a", 12), "-ERR Bad data format");

    // A script keeps its writes after an error, so a failed `RESTORE` has to undo its own changes.
    let script = "return redis.pcall('RESTORE', 'k', 0, ARGV[1], 'REPLACE')";
    let reply = client.ask_bytes(&[
        b"EVAL",
        script.as_bytes(),
        b"0",
        &with_footer(&long_member, 12),
    ]);
    assert!(
        reply.contains("\"k\": element or map key is too long"),
        "{reply}"
    );
    assert_eq!(client.ask("GET k"), "\"w\"");

    client.send(b"*4\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n$67108864\r\n");
    assert!(client.rest().contains("must be smaller than 64 MiB"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_appends_only_to_a_collection_of_the_same_type() {
    let served = Served::alone().await;
    let mut client = served.connect();
    client.ask("XADD stream 1-1 a 1");
    let (list, stream) = (payload(b"\x01\x01\x01a", 11), client.ask("DUMP stream"));
    for (command, reply) in [
        (
            format!("k 0 {list} APPEND"),
            "-ERR cannot restore \"k\": no such key",
        ),
        (format!("k 0 {list} APPEND REPLACE"), "-ERR syntax error"),
        (format!("k 0 {list}"), "+OK"),
        (format!("k 0 {list} APPEND"), "+OK"),
        (format!("k 0 {stream} APPEND"), "-WRONGTYPE"),
        (
            format!("stream 0 {stream} APPEND"),
            "-ERR cannot restore \"stream\": the entries",
        ),
    ] {
        let actual = client.ask(&format!("RESTORE {command}"));
        assert!(actual.starts_with(reply), "{command}: {actual}");
    }
    assert_eq!(client.ask("LRANGE k 0 -1"), r#"*["a", "a"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dumped_group_does_not_skip_an_entry_that_arrived_late() {
    let mut pair = Pair::start().await;
    pair.a.ask("XGROUP CREATE s g 0 MKSTREAM");
    pair.partition();
    pair.a.ask("XADD s 2-0 n 2");
    pair.a.ask("XREADGROUP GROUP g ann STREAMS s >");
    pair.b.ask("XADD s 1-0 n 1");
    pair.heal();
    let restore = format!("RESTORE copy 0 {}", pair.a.ask("DUMP s"));
    assert_eq!(pair.a.ask(&restore), "+OK");
    pair.partition();
    let read = pair.b.ask("XREADGROUP GROUP g bob STREAMS copy >");
    assert_eq!(ids(&read), [(1, 0), (2, 0)]);

    pair.a.ask("XADD s 3-0 n a");
    pair.b.ask("XADD s 3-0 n b");
    pair.heal();
    let reply = pair.a.ask("DUMP s");
    assert!(reply.starts_with("-ERR two nodes added"), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_refuses_a_stream_that_some_servers_would_misread() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (size, is_refused) in [(16_377, false), (16_378, true), (16_379, false)] {
        let (name, field) = (size.to_string(), vec![b'x'; size]);
        client.ask_bytes(&[b"XADD", name.as_bytes(), b"1", b"f", &field]);
        let reply = client.ask(&format!("DUMP {name}"));
        assert_eq!(reply.starts_with("-ERR"), is_refused, "{reply:.100}");
    }
}
