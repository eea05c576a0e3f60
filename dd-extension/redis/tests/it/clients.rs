//! Client and server introspection commands, and keyspace notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use dd_extension::StoreConfig;
use dd_extension::redis::{NoNotifications, RedisConfig};
use dd_testkit::MemoryNetwork;

use crate::client::{Client, request};
use crate::interrupted_sync::{Connection, start};
use crate::served::Served;

/// Returns the text of `reply`, with escaped line breaks restored.
fn text(reply: &str) -> String {
    let text = reply.trim_matches('"').replace("\\r", "");
    text.replace("\\n", "\n")
}

/// Sends `INFO` and returns its fields.
fn info(client: &mut Client) -> BTreeMap<String, String> {
    let text = text(&client.ask("INFO"));
    let fields = text.lines().filter_map(|line| line.split_once(':'));
    fields
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_can_be_listed_and_killed() {
    let served = Served::alone().await;
    let [mut a, mut b, mut c] = [(); 3].map(|()| served.connect());
    a.ask("CLIENT SETNAME first");
    b.ask("SUBSCRIBE news");
    c.ask("CLIENT SETINFO LIB-NAME mine");
    let list = text(&a.ask("CLIENT LIST"));
    let lines: Vec<&str> = list.lines().collect();
    assert_eq!(lines.len(), 3);
    let local = format!(" laddr={} ", served.address());
    assert!(lines.iter().all(|line| line.contains(&local)), "{list}");
    assert!(lines[0].contains(" name=first ") && lines[0].contains(" cmd=client|list "));
    assert!(lines[1].contains(" flags=P ") && lines[1].contains(" sub=1 psub=0 "));
    assert!(lines[2].contains(" lib-name=mine "));
    assert_eq!(text(&a.ask("CLIENT LIST TYPE pubsub")).lines().count(), 1);
    assert_eq!(a.ask("CLIENT KILL TYPE pubsub"), ":1");
    assert_eq!(b.rest(), "");
    let id = c.ask("CLIENT ID").replace(':', "");
    let about = text(&a.ask(&format!("CLIENT LIST ID {id}")));
    let (_, address) = about.split_once(" addr=").unwrap();
    let (address, _) = address.split_once(' ').unwrap();
    assert_eq!(a.ask(&format!("CLIENT KILL {address}")), "+OK");
    assert_eq!(c.rest(), "");
    assert_eq!(
        a.ask(&format!("CLIENT KILL {address}")),
        "-ERR No such client"
    );
    let mut blocked = served.connect();
    blocked.send(b"BRPOP jobs 0\r\n");
    while !a.ask("INFO clients").contains("blocked_clients:1") {
        std::thread::yield_now();
    }
    assert_eq!(a.ask("CLIENT KILL TYPE normal"), ":1");
    assert_eq!(blocked.rest(), "");
    // A client that kills itself is disconnected after the reply.
    assert_eq!(a.ask("CLIENT KILL TYPE normal SKIPME no"), ":1");
    assert_eq!(a.rest(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn other_clients_see_the_state_behind_every_reply() {
    // Each of these commands waits, so the reply before it is sent from the middle of a pipeline.
    for (before, waiting) in [
        ("PING", "BLPOP q 0"),
        ("CLIENT PAUSE 600000 WRITE", "SET k 1"),
    ] {
        let served = Served::alone().await;
        let [mut a, mut b] = [(); 2].map(|()| served.connect());
        a.send(format!("{before}\r\nSELECT 3\r\n{waiting}\r\n").as_bytes());
        a.reply();
        assert_eq!(a.reply(), "+OK");
        let commands: u64 = info(&mut b)["total_commands_processed"].parse().unwrap();
        assert!(commands >= 2, "{waiting}: {commands}");
        let list = b.ask("CLIENT LIST");
        assert!(list.contains(" db=3 "), "{waiting}: {list}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_pause_write_blocks_only_writes() {
    let served = Served::alone().await;
    let [mut a, mut b] = [(); 2].map(|()| served.connect());
    assert_eq!(a.ask("CLIENT PAUSE 60000 WRITE"), "+OK");
    b.send(b"GET k\r\nSET k 1\r\n");
    assert_eq!(b.reply(), "$nothing");
    assert_eq!(a.ask("GET k"), "$nothing");
    assert_eq!(a.ask("CLIENT UNPAUSE"), "+OK");
    assert_eq!(b.reply(), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reply_suppresses_replies() {
    let served = Served::alone().await;
    let mut client = served.connect();
    client.send(b"CLIENT REPLY SKIP\r\nINCR k\r\nINCR k\r\n");
    assert_eq!(client.reply(), ":2");
    client.send(b"CLIENT REPLY OFF\r\nINCR k\r\nNONSENSE\r\nWAIT 0 1\r\nFLUSHALL\r\nINCR k\r\nCLIENT REPLY ON\r\n");
    assert_eq!(client.reply(), "+OK");
    assert_eq!(client.ask("GET k"), "\"1\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn info_reports_the_fields_that_monitoring_needs() {
    let served = Served::alone().await;
    let mut client = served.connect();
    client.send(&request(&[b"INCR", b"k"]).repeat(100));
    (0..100).for_each(|_| drop(client.reply()));
    client.ask("SET e 1 EX 100");
    let _other = served.connect().ask("PING");
    let fields = info(&mut client);
    assert_eq!(fields["db0"], "keys=2,expires=1");
    assert_eq!(fields["maxmemory_policy"], "noeviction");
    assert_eq!(fields["syncing"], "0");
    assert_eq!(fields["syncs_started"], "0");
    assert_eq!(
        fields["connected_clients"].parse::<u32>().unwrap().max(2),
        2
    );
    assert_eq!(fields["total_connections_received"], "2");
    let commands: u64 = fields["total_commands_processed"].parse().unwrap();
    assert!((101..=103).contains(&commands), "{commands}");
    let data: u64 = fields["used_memory"].parse().unwrap();
    assert!((1..100_000).contains(&data), "{data}");
    if cfg!(target_os = "linux") {
        // The test process uses at least a few megabytes.
        let bytes: u64 = fields["used_memory_rss"].parse().unwrap();
        assert!(bytes > 1 << 20 && bytes < 1 << 40, "{bytes}");
    }
    assert!(fields.contains_key("instantaneous_ops_per_sec"));
}

/// Reads the next `count` key events, each formatted as `event key`.
fn events(client: &mut Client, count: usize) -> Vec<String> {
    let event = |_| {
        let message = client.reply();
        let message = message.replace("__keyevent@0__:", "");
        let words: Vec<&str> = message.split('"').skip(1).step_by(2).collect();
        format!("{} {}", words[2], words[3])
    };
    (0..count).map(event).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keyspace_event_names_match_redis() {
    let served = Served::alone().await;
    let [mut a, mut b] = [(); 2].map(|()| served.connect());
    a.ask("CONFIG SET notify-keyspace-events KEA");
    assert_eq!(
        a.ask("CONFIG GET notify-keyspace-events"),
        r#"*["notify-keyspace-events", "AKE"]"#
    );
    b.ask("PSUBSCRIBE __keyevent@0__:*");
    for (commands, expected) in [
        ("SET a 1;SET a 1 EX 100;SETNX a 2", "set a;set a;expire a"),
        (
            "INCR a;INCRBYFLOAT a 1;APPEND a 1",
            "incrby a;incrbyfloat a;append a",
        ),
        (
            "EXPIRE a 50;PERSIST a;EXPIRE a -1",
            "expire a;persist a;del a",
        ),
        ("MSET a 1 b 2;DEL a none b", "set a;set b;del a;del b"),
        ("SADD s x;SADD s x;SREM s x", "sadd s;srem s;del s"),
        (
            "HSET h f 1;HINCRBY h f 1;HDEL h f",
            "hset h;hincrby h;hdel h;del h",
        ),
        (
            "ZADD z 1 m;ZINCRBY z 1 m;ZPOPMIN z",
            "zadd z;zincr z;zpopmin z;del z",
        ),
        (
            "SADD s x;SMOVE s t x;SUNIONSTORE u t",
            "sadd s;srem s;del s;sadd t;sunionstore u",
        ),
        ("RENAME t c;COPY c d", "rename_from t;rename_to c;copy_to d"),
        ("MULTI;SET a 1;INCR a;EXEC", "set a;incrby a"),
        ("SET e 1 PX 50", "set e;expire e;expired e"),
    ] {
        commands.split(';').for_each(|command| drop(a.ask(command)));
        let expected: Vec<&str> = expected.split(';').collect();
        assert_eq!(events(&mut b, expected.len()), expected, "{commands}");
    }
    // No other events were published.
    a.ask("SET last 1");
    assert_eq!(events(&mut b, 1), ["set last"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_event_classes_are_not_published() {
    let config = RedisConfig::default();
    assert_eq!(
        config.clone().notifications("Eq").unwrap_err(),
        NoNotifications('q')
    );
    let served = Served::alone_with(config.notifications("Ex").unwrap()).await;
    let [mut a, mut b] = [(); 2].map(|()| served.connect());
    b.ask("PSUBSCRIBE __key*");
    a.ask("SET a 1");
    a.ask("SET a 1 PX 20");
    assert_eq!(events(&mut b, 1), ["expired a"]);
}

#[tokio::test(start_paused = true)]
async fn each_node_counts_the_keys_that_expired() {
    let network = MemoryNetwork::new();
    let a = start(&network, "a", StoreConfig::default()).await;
    let b = start(&network, "b", StoreConfig::default()).await;
    a.store.ready().await.unwrap();
    b.store.ready().await.unwrap();
    let mut clients = [&a, &b].map(Connection::to);
    for command in [
        "SET ends 1 PX 1500",
        "SET ends-too 1 PX 1500",
        "SET stays 1 EX 1000",
        "SET deleted 1 PX 1400",
    ] {
        assert_eq!(clients[0].ask(command).await, "+OK");
    }
    assert_eq!(clients[0].ask("DEL deleted").await, ":1");
    tokio::time::sleep(Duration::from_secs(30)).await;
    for client in &mut clients {
        assert_eq!(client.ask("DBSIZE").await, ":1");
        assert_eq!(client.run(info).await["expired_keys"], "2");
    }
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn slow_command_appears_in_the_slow_log() {
        let served = Served::alone().await;
        let mut client = served.connect();
        assert_eq!(client.ask("SLOWLOG LEN"), ":0");
        // A command with 100,000 keys exceeds the slow log threshold of 10 ms.
        let keys: Vec<String> = (0..100_000).map(|n| format!("key{n}")).collect();
        let mut words: Vec<&[u8]> = vec![b"MSET"];
        words.extend(keys.iter().flat_map(|key| [key.as_bytes(), b"1"]));
        assert_eq!(client.ask_bytes(&words), "+OK");
        let log = client.ask("SLOWLOG GET 1");
        assert!(log.contains(r#"*["MSET", "key0", "1", "#), "{log}");
        assert!(log.contains("more arguments"), "{log}");
        assert_eq!(client.ask("SLOWLOG RESET"), "+OK");
        // On a busy machine, the reset itself can be slow enough to be logged.
        assert!(!client.ask("SLOWLOG GET").contains("MSET"));
    }

    #[tokio::test]
    async fn long_pipeline_yields_to_other_clients() {
        const APPENDS: usize = 10;
        let served = Served::alone().await;
        let mut clients = [(); 2].map(|()| Connection::to(&served));
        for client in &mut clients {
            let set =
                |client: &mut Client| client.ask_bytes(&[b"SET", b"k", &vec![b'x'; 10_000_000]]);
            assert_eq!(client.run(set).await, "+OK");
        }
        // The server shares this thread, so both pipelines arrive before it starts on either.
        for client in &mut clients {
            client.send(&["APPEND k y"; APPENDS].join("\r\n"));
        }
        let mut lengths = Vec::new();
        for client in &mut clients {
            let replies = client
                .run(|client| [(); APPENDS].map(|()| client.reply()))
                .await;
            lengths.push(replies.map(|reply| reply[1..].parse::<usize>().unwrap()));
        }
        assert!(lengths.iter().all(|lengths| lengths.is_sorted()));
        let was_interrupted =
            |lengths: &[usize; APPENDS]| lengths[APPENDS - 1] - lengths[0] >= APPENDS;
        assert!(lengths.iter().any(was_interrupted), "{lengths:?}");
    }
}
