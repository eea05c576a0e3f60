//! Redis keys whose names exceed the store's limit of 1024 bytes. `differential.rs` runs most
//! commands on such keys.

use dd_extension::redis::MAX_KEY_NAME;

use crate::databases::{scan, select, until};
use crate::pair::Pair;
use crate::served::Served;

#[tokio::test(flavor = "multi_thread")]
async fn keys_of_every_length_are_replicated_and_listed() {
    let mut pair = Pair::start().await;
    let names = [1018, 1019, 1024, 1025, MAX_KEY_NAME].map(|len| "k".repeat(len));
    for database in [0, 1] {
        let [mut here, mut there] = pair.nodes.each_ref().map(|node| select(node, database));
        for name in &names {
            let len = name.len().to_string();
            assert_eq!(
                here.ask_bytes(&[b"SET", name.as_bytes(), len.as_bytes()]),
                "+OK"
            );
        }
        assert_eq!(here.ask("WAIT 1 50000"), ":1");
        for name in &names {
            let value = there.ask_bytes(&[b"GET", name.as_bytes()]);
            assert_eq!(value, format!("\"{}\"", name.len()));
        }
        assert_eq!(there.ask("DBSIZE"), ":5");
        assert!(scan(&mut there, "k*") == names);
        let found = there.ask(&format!("KEYS {}*", names[3]));
        assert_eq!(found.matches('"').count(), 4);
        assert_eq!(there.ask("FLUSHDB"), "+OK");
        assert_eq!(there.ask("DBSIZE"), ":0");
    }
    assert_eq!(
        pair.a
            .ask_bytes(&[b"SET", &vec![b'k'; MAX_KEY_NAME + 1], b"v"]),
        "-ERR invalid key length 65537: must be at most 65536 bytes"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn name_exists_exactly_as_long_as_the_value() {
    let mut pair = Pair::start().await;
    let [kept, emptied] = ["kept", "emptied"].map(|name| name.repeat(300));
    pair.a.ask(&format!("SADD {kept} a"));
    pair.a.ask(&format!("SADD {emptied} a b"));
    pair.partition();
    assert_eq!(pair.a.ask(&format!("DEL {kept}")), ":1");
    assert_eq!(pair.b.ask(&format!("SADD {kept} b")), ":1");
    assert_eq!(pair.a.ask(&format!("SREM {emptied} a")), ":1");
    assert_eq!(pair.b.ask(&format!("SREM {emptied} b")), ":1");
    pair.heal();
    for client in [&mut pair.a, &mut pair.b] {
        assert_eq!(client.ask("KEYS *"), format!("*[\"{kept}\"]"));
        assert_eq!(client.ask("RANDOMKEY"), format!("\"{kept}\""));
        assert_eq!(client.ask("DBSIZE"), ":1");
        assert_eq!(client.ask(&format!("SMEMBERS {kept}")), r#"*["b"]"#);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_can_be_watched_and_waited_for() {
    let mut pair = Pair::start().await;
    let name = "k".repeat(2000);
    let [mut blocked, mut events] = [0, 0].map(|database| select(&pair.nodes[0], database));
    blocked.send(format!("BLPOP {name} 0\r\n").as_bytes());
    until(&mut pair.a, "INFO clients", "blocked_clients:1").await;
    pair.b.ask(&format!("RPUSH {name} job"));
    assert_eq!(blocked.reply(), format!("*[\"{name}\", \"job\"]"));

    let name = "w".repeat(2000);
    pair.a.ask("CONFIG SET notify-keyspace-events KA");
    events.ask(&format!("SUBSCRIBE __keyspace@0__:{name}"));
    pair.a.ask(&format!("WATCH {name}"));
    pair.b.ask(&format!("HSET {name} field value"));
    assert!(events.reply().ends_with(r#""hset"]"#));
    pair.a.ask("MULTI");
    assert_eq!(pair.a.ask("EXEC"), "*nothing");
    pair.b.ask(&format!("DEL {name}"));
    assert!(events.reply().ends_with(r#""del"]"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn bits_on_a_long_key_are_no_type_conflict() {
    let served = Served::alone().await;
    let (mut client, name) = (served.connect(), "k".repeat(2000));
    assert_eq!(client.ask(&format!("SET {name} a")), "+OK");
    assert_eq!(client.ask(&format!("SETBIT {name} 6 1")), ":0");
    assert_eq!(client.ask(&format!("GET {name}")), r#""c""#);
    assert!(served.store.status().unwrap().conflicts.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn name_is_not_sent_again_for_each_element() {
    let mut pair = Pair::start().await;
    let name = vec![b'k'; MAX_KEY_NAME];
    let members: Vec<String> = (0..300).map(|member| member.to_string()).collect();
    for command in ["SADD", "SREM"] {
        let mut words = vec![command.as_bytes(), &name];
        words.extend(members.iter().map(String::as_bytes));
        pair.partition();
        assert_eq!(pair.a.ask_bytes(&words), ":300");
        pair.heal();
    }
    let sent = pair.nodes[0].store.status().unwrap().replica.counts.sent;
    let sent: u64 = sent.kinds().iter().map(|(_, traffic)| traffic.bytes).sum();
    assert!(sent < 20 * MAX_KEY_NAME as u64, "{sent}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_key_with_many_counters_can_be_deleted() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let name = vec![b'k'; MAX_KEY_NAME];
    // Create so many counters that a tombstone would exceed its size limit if it repeated the key's
    // name for each.
    let fill = b"for field = 1, 520 do redis.call('hincrby', KEYS[1], field, 1) end";
    assert_eq!(client.ask_bytes(&[b"EVAL", fill, b"1", &name]), "$nothing");
    for _ in 0..2 {
        assert_eq!(client.ask_bytes(&[b"DEL", &name]), ":1");
        assert_eq!(client.ask("DBSIZE"), ":0");
        assert_eq!(client.ask_bytes(&[b"HSET", &name, b"a", b"b"]), ":1");
    }
}
