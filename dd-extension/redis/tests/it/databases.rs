//! Databases 0 to 15. `replies/databases.txt` compares the basic commands with Redis.

use std::collections::BTreeSet;
use std::time::Duration;

use dd_extension::redis::{RedisConfig, RedisString};
use dd_extension::{Cluster, Key, MaxMemory, StoreConfig};

use crate::client::Client;
use crate::pair::Pair;
use crate::served::{Served, dev};

/// Connects to `served` and selects `database`.
pub(crate) fn select(served: &Served, database: u8) -> Client {
    let mut client = served.connect();
    assert_eq!(client.ask(&format!("SELECT {database}")), "+OK");
    client
}

/// Repeats `command` until its reply contains `text`.
pub(crate) async fn until(client: &mut Client, command: &str, text: &str) {
    let poll = async {
        while !client.ask(command).contains(text) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let timeout = Duration::from_secs(60);
    tokio::time::timeout(timeout, poll).await.unwrap();
}

/// Returns the names that a scan finds, two per call.
pub(crate) fn scan(client: &mut Client, pattern: &str) -> Vec<String> {
    let (mut cursor, mut names) = ("0".to_owned(), Vec::new());
    loop {
        let reply = client.ask(&format!("SCAN {cursor} COUNT 2 MATCH {pattern}"));
        let mut strings = reply.split('"').skip(1).step_by(2).map(str::to_owned);
        cursor = strings.next().unwrap();
        names.extend(strings);
        if cursor == "0" {
            names.sort();
            return names;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_look_like_hidden_keys_stay_in_database_0() {
    let served = Served::alone().await;
    let [mut zero, mut one] = [0, 1].map(|database| select(&served, database));
    let names: [&[u8]; 8] = [
        b"",
        b"\0",
        b"\x01",
        b"\x01\x02k",
        b"\x01db00#k",
        b"\x01db01:k",
        b"\x02",
        b"db01:k",
    ];
    for name in names {
        assert_eq!(zero.ask_bytes(&[b"SET", name, b"zero"]), "+OK");
    }
    assert_eq!(one.ask("SET k one"), "+OK");
    assert_eq!(one.ask("KEYS *"), r#"*["k"]"#);
    assert_eq!(zero.ask("DBSIZE"), ":8");
    let mut listed = names.map(|name| name.escape_ascii().to_string());
    listed.sort();
    assert_eq!(scan(&mut zero, "*"), listed);
    assert_eq!(
        zero.ask_bytes(&[b"KEYS", b"\x01db01*"]),
        r#"*["\x01db01:k"]"#
    );
    assert_eq!(one.ask("FLUSHDB"), "+OK");
    for name in names {
        assert_eq!(zero.ask_bytes(&[b"GET", name]), r#""zero""#);
    }
    // Rust code sees the keys of database 0 under their own names.
    let key = Key::<RedisString>::new("db01:k");
    let value = served.store.read(&key, |value| value.get().unwrap());
    assert_eq!(value.unwrap().unwrap(), b"zero");
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_and_counting_cover_one_database() {
    let mut pair = Pair::start().await;
    // Partition the nodes, so that expired keys stay in the store while the peer is unreachable.
    pair.partition();
    let databases = [0, 1, 10, 15];
    let mut clients = databases.map(|database| select(&pair.nodes[0], database));
    for (client, database) in clients.iter_mut().zip(databases) {
        client.ask(&format!(
            "MSET a{database} 1 b{database} 1 c{database} 1 deleted 1"
        ));
        client.ask(&format!("EXPIRE a{database} 9000"));
        client.ask("EXPIRE deleted 9000");
        client.ask("DEL deleted");
        client.ask("SET expired 1 PX 1");
    }
    for (client, database) in clients.iter_mut().zip(databases) {
        let line = format!("db{database}:keys=3,expires=1\\r");
        until(client, "INFO keyspace", &line).await;
        until(client, "DBSIZE", ":3").await;
        let names = ["a", "b", "c"].map(|name| format!("{name}{database}"));
        assert_eq!(scan(client, "*"), names);
        let picked: BTreeSet<String> = (0..100).map(|_| client.ask("RANDOMKEY")).collect();
        assert_eq!(picked, names.map(|name| format!("\"{name}\"")).into());
        assert!(
            client
                .ask("CLIENT INFO")
                .contains(&format!(" db={database} "))
        );
    }
    let [_, one, ten, _] = &mut clients;
    let script = "redis.call('del', 'a1') return redis.call('dbsize')";
    assert_eq!(one.ask(&format!("EVAL \"{script}\" 0")), ":2");
    // A `SCAN` cursor that is reused in another database must not reveal keys of the first
    // database.
    let reply = one.ask("SCAN 0 COUNT 1");
    let cursor = reply.split('"').nth(1).unwrap();
    assert!(!ten.ask(&format!("SCAN {cursor}")).contains("\"c1\""));
    assert_eq!(select(&pair.nodes[0], 2).ask("RANDOMKEY"), "$nothing");
    assert_eq!(one.ask("INFO keyspace").matches("keys=").count(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_clients_are_served_from_their_own_database() {
    let mut pair = Pair::start().await;
    let [mut one, mut two, mut stream] = [1, 2, 3].map(|db| select(&pair.nodes[0], db));
    one.send(b"BLPOP q 0\r\n");
    two.send(b"BLMOVE q done LEFT LEFT 0\r\n");
    stream.send(b"XREAD BLOCK 0 STREAMS s $\r\n");
    until(&mut pair.a, "INFO clients", "blocked_clients:3").await;
    assert_eq!(pair.a.ask("RPUSH q zero"), ":1");
    assert_eq!(pair.a.ask("XADD s 1 db zero"), r#""1-0""#);

    assert_eq!(select(&pair.nodes[1], 1).ask("RPUSH q remote"), ":1");
    assert_eq!(one.reply(), r#"*["q", "remote"]"#);
    assert_eq!(pair.a.ask("MOVE q 2"), ":1");
    assert_eq!(two.reply(), r#""zero""#);
    assert_eq!(two.ask("KEYS *"), r#"*["done"]"#);
    select(&pair.nodes[1], 3).ask("XADD s 2 db three");
    assert_eq!(
        stream.reply(),
        r#"*[*["s", *[*["2-0", *["db", "three"]]]]]"#
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_positions_are_kept_per_database() {
    let served = Served::alone().await;
    let mut client = select(&served, 1);
    for command in ["XADD s 1 a 1", "XADD s 2 a 2", "SELECT 2", "XADD s 2 b 2"] {
        client.ask(command);
    }
    client.ask("XREAD STREAMS s 0");
    client.ask("SELECT 1");
    assert_eq!(client.ask("XREAD STREAMS s 2"), "*nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_name_the_database() {
    let mut pair = Pair::start().await;
    pair.a.ask("CONFIG SET notify-keyspace-events KEA");
    let [mut events, mut space] = [0, 0].map(|database| select(&pair.nodes[0], database));
    events.ask("PSUBSCRIBE __keyevent@*");
    space.ask("SUBSCRIBE __keyspace@3__:k");
    let mut expect = |event: &str| {
        let message = format!(r#"*["pmessage", "__keyevent@*", "__keyevent@{event}", "k"]"#);
        assert_eq!(events.reply(), message);
    };
    let mut one = select(&pair.nodes[0], 1);
    one.ask("SET k v");
    expect("1__:set");
    one.ask("COPY k k DB 2");
    expect("2__:copy_to");
    one.ask("MOVE k 3");
    expect("1__:move_from");
    expect("3__:move_to");
    select(&pair.nodes[1], 4).ask("SADD k remote");
    expect("4__:sadd");
    assert_eq!(
        space.reply(),
        r#"*["message", "__keyspace@3__:k", "move_to"]"#
    );

    // As in Redis, channels belong to no database.
    space.ask("SUBSCRIBE news");
    assert_eq!(one.ask("PUBLISH news hello"), ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limits_are_kept_per_database() {
    let served = Served::alone().await;
    // Use a rate limit whose window is too long to end during the test.
    let spend = |client: &mut Client, name: &str| {
        let reply = client.ask(&format!("CL.THROTTLE {name} 0 1 9000000000"));
        assert!(reply.starts_with("*["), "{reply}");
        reply.starts_with("*[:0")
    };
    for name in ["ann".to_owned(), "x".repeat(1018), "x".repeat(2000)] {
        for database in [0, 1] {
            let mut client = select(&served, database);
            assert!(spend(&mut client, &name) && !spend(&mut client, &name));
            assert_eq!(client.ask("KEYS *"), "*[]");
        }
        let mut client = select(&served, 1);
        assert_eq!(client.ask(&format!("DEL {name}")), ":1");
        assert!(!spend(&mut select(&served, 0), &name));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn eviction_prefixes_apply_to_every_database_and_to_long_keys() {
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(150_000).with_ceiling(u64::MAX));
    config.evict = &["c:"];
    let cluster = Cluster::bootstrap(dev("a")).await.unwrap();
    let served = Served::of(cluster, RedisConfig::default(), config).await;
    let value = "x".repeat(20_000);
    assert_eq!(select(&served, 1).ask("SET session v EX 900"), "+OK");
    for (database, padding) in [(1, 0), (0, 2000), (2, 2000)] {
        let (mut client, padding) = (select(&served, database), "k".repeat(padding));
        for key in 0..12 {
            let set = format!("SET c:{padding}{key} {value} EX 9000");
            assert_eq!(client.ask(&set), "+OK");
        }
    }
    assert_eq!(select(&served, 1).ask("KEYS *"), r#"*["session"]"#);
}
