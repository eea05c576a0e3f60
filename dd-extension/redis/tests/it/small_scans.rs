//! `HSCAN`, `SSCAN` and `ZSCAN` return a value whole if Redis would store it compactly.

use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::served::Served;

/// The command that fills the key `k`, one element with its number as `{}`, the number of elements,
/// and whether one call returns them all. `{64}` and `{65}` stand for numbers of that length.
type Case = (&'static str, &'static str, usize, bool);

const CASES: [Case; 13] = [
    ("HSET", "f{} v", 512, true),
    ("HSET", "f{} v", 513, false),
    ("HSET", "{64} {64}", 100, true),
    ("HSET", "{65} v", 100, false),
    ("HSET", "f{} {65}", 100, false),
    ("SADD", "{}", 512, true),
    ("SADD", "{}", 513, false),
    ("SADD", "m{}", 129, false),
    ("SADD", "{65}", 100, false),
    ("ZADD", "1 m{}", 128, true),
    ("ZADD", "1 m{}", 129, false),
    ("ZADD", "1 {64}", 100, true),
    ("ZADD", "1 {65}", 100, false),
];
/// Redis stores these sets compactly since version 7.2.
const NEWER_CASES: [Case; 2] = [("SADD", "m{}", 128, true), ("SADD", "{64}", 100, true)];

/// Checks the first page of a scan, and that the whole scan returns every element. Returns the
/// value's encoding.
fn check(client: &mut Client, case: Case) -> String {
    let (fill, element, len, is_whole) = case;
    let elements = (0..len).map(|n| {
        element
            .replace("{}", &n.to_string())
            .replace("{64}", &format!("{n:064}"))
            .replace("{65}", &format!("{n:065}"))
    });
    client.ask("DEL k");
    client.ask(&format!("{fill} k {}", Vec::from_iter(elements).join(" ")));
    let (mut cursor, mut pages, mut strings) = ("0".to_owned(), 0, 0);
    while pages == 0 || cursor != "0" {
        let reply = client.ask(&format!("{}SCAN k {cursor} COUNT 5", &fill[..1]));
        let mut quoted = reply.split('"').skip(1).step_by(2);
        cursor = quoted.next().unwrap().to_owned();
        strings += quoted.count();
        pages += 1;
    }
    assert_eq!(pages == 1, is_whole, "{case:?}");
    assert_eq!(strings, len * element.split(' ').count(), "{case:?}");
    client.ask("OBJECT ENCODING k")
}

#[tokio::test(flavor = "multi_thread")]
async fn values_within_the_limits_of_redis_are_returned_whole() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let redis = Redis::start_if_installed().unwrap();
    for case in CASES {
        let encoding = check(&mut client, case);
        if let Some(redis) = &redis {
            let expected = check(&mut Client::connect(redis.address()), case);
            assert_eq!(encoding, expected, "{case:?}");
        }
    }
    for case in NEWER_CASES {
        check(&mut client, case);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_call_finds_all_matches_in_a_small_value() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for n in 0..30 {
        client.ask(&format!("HSET h a{n} v"));
    }
    client.ask("HSET h z v");
    assert_eq!(client.ask("HSCAN h 0 MATCH z*"), r#"*["0", *["z", "v"]]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_continues_after_its_value_has_become_small() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let long = "z".repeat(65);
    client.ask(&format!("SADD s a b c {long}"));
    let first = client.ask("SSCAN s 0 COUNT 1");
    let cursor = first.split('"').nth(1).unwrap();
    client.ask(&format!("SREM s {long}"));
    let rest = client.ask(&format!("SSCAN s {cursor}"));
    assert_eq!(rest, r#"*["0", *["b", "c"]]"#);
}
