//! Commands and options that Redis 7 lacks, so that `replies` can't record them. The expected
//! replies are those of Valkey 9.1.

use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn newer_options_reply_as_valkey_does() {
    let node = Served::alone().await;
    let mut client = node.connect();
    let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    for (command, reply) in [
        ("SET k v IFEQ x", "$nothing"),
        ("SET k v", "+OK"),
        ("SET k w IFEQ x", "$nothing"),
        ("SET k w IFEQ v", "+OK"),
        ("SET k z IFEQ no GET", "\"w\""),
        ("SET k z IFEQ w GET EX 100", "\"w\""),
        ("SET k z IFEQ z NX", "-ERR syntax error"),
        ("SET k z IFEQ", "-ERR syntax error"),
        ("DELIFEQ k no", ":0"),
        ("DELIFEQ k z", ":1"),
        ("DELIFEQ k z", ":0"),
        ("HSET h f v", ":1"),
        ("SET h v IFEQ f", wrong_type),
        ("DELIFEQ h f", wrong_type),
        ("HSCAN h 0 NOVALUES", r#"*["0", *["f"]]"#),
        ("ZADD z 1 m", ":1"),
        ("ZSCAN z 0 NOSCORES MATCH m", r#"*["0", *["m"]]"#),
        (
            "ZSCAN z 0 NOVALUES",
            "-ERR NOVALUES option can only be used in HSCAN",
        ),
        ("XREAD STREAMS x +", "*nothing"),
        ("XADD x 1-1 a b", "\"1-1\""),
        ("XADD x 2-1 c d", "\"2-1\""),
        (
            "XREAD COUNT 5 STREAMS x +",
            r#"*[*["x", *[*["2-1", *["c", "d"]]]]]"#,
        ),
        ("EVAL \"return server.call('WAIT', 0, 0)\" 0", ":0"),
    ] {
        assert_eq!(client.ask(command), reply, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_info_calls_xread_a_read_with_movable_keys() {
    let node = Served::alone().await;
    let mut client = node.connect();
    for (command, flag) in [("xread", "+readonly"), ("xreadgroup", "+write")] {
        let info = client.ask(&format!("COMMAND INFO {command}"));
        assert!(
            info.contains(flag) && info.contains("+movablekeys"),
            "{info}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn object_freq_tells_hot_keys_from_cold_ones_in_a_cache() {
    let plain = Served::alone().await;
    let mut client = plain.connect();
    client.ask("SET hot v");
    assert!(client.ask("OBJECT FREQ hot").starts_with("-ERR An LFU"));

    let cache = Served::small_cache().await;
    let (mut client, value) = (cache.connect(), "x".repeat(4000));
    client.ask("SET hot v");
    for key in 0..500 {
        client.ask(&format!("SET cold{key} {value}"));
        client.ask("GET hot");
    }
    let mut freq = |name| client.ask(&format!("OBJECT FREQ {name}"))[1..].parse::<u8>();
    assert!(freq("hot").unwrap() > freq("cold499").unwrap());
}
