//! Round-trips serialized values between a real Redis and a node.

use dd_testkit::redis::Redis;

use crate::replies::sorted_reply;
use crate::served::Served;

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
