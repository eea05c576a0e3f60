//! Redis clients on different nodes see each other's writes.

use std::time::{Duration, Instant};

use dd_extension::Key;
use dd_extension::redis::{RedisHash, RedisList, RedisSet, RedisSortedSet, RedisString};

use crate::client::Client;
use crate::served::Served;

/// Repeats `command` until it returns `reply`.
pub(crate) fn wait_for_reply(client: &mut Client, command: &str, reply: &str) {
    let begin = Instant::now();
    loop {
        let now = client.ask(command);
        if now == reply {
            return;
        }
        let timed_out = begin.elapsed() > Duration::from_secs(60);
        assert!(!timed_out, "{command}: {now} instead of {reply}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_replicate_to_all_nodes() {
    let nodes = Served::three().await;
    let [mut a, mut b, mut c] = nodes.each_ref().map(Served::connect);
    for (write, read, reply) in [
        (
            r#"SET "\x00\xff" "\x80\r\n""#,
            r#"GET "\x00\xff""#,
            r#""\x80\r\n""#,
        ),
        ("SADD set x", "SMEMBERS set", r#"*["x"]"#),
        ("HSET hash f v", "HGETALL hash", r#"*["f", "v"]"#),
        (
            "ZADD zset 2.5 m",
            "ZRANGE zset 0 -1 WITHSCORES",
            r#"*["m", "2.5"]"#,
        ),
        (
            "RPUSH list a b c",
            "LRANGE list 0 -1",
            r#"*["a", "b", "c"]"#,
        ),
        ("LTRIM list 1 1", "LRANGE list 0 -1", r#"*["b"]"#),
        ("EXPIREAT set 4102444800", "EXPIRETIME set", ":4102444800"),
        ("RENAME hash other", "HLEN other", ":1"),
        ("DEL zset", "EXISTS zset", ":0"),
    ] {
        a.ask(write);
        wait_for_reply(&mut b, read, reply);
        wait_for_reply(&mut c, read, reply);
    }
    assert_eq!(a.ask("SET last 1"), "+OK");
    assert_eq!(a.ask("WAIT 2 60000"), ":2");
    assert_eq!(b.ask("GET last"), "\"1\"");
    assert_eq!(c.ask("GET last"), "\"1\"");
    // `WAIT` does not wait for more replicas than exist.
    assert_eq!(a.ask("WAIT 9 60000"), ":2");
    c.ask("FLUSHALL");
    wait_for_reply(&mut a, "DBSIZE", ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_are_merged_by_type() {
    let nodes = Served::three().await;
    let mut clients = nodes.each_ref().map(Served::connect);
    for round in 0..50 {
        for (at, client) in clients.iter_mut().enumerate() {
            client.ask("INCR hits");
            client.ask("INCRBYFLOAT sum 0.1");
            client.ask(&format!("SADD set {at}/{round}"));
            client.ask(&format!("HINCRBY hash field{} 2", round % 3));
            client.ask("ZINCRBY zset 0.5 m");
            client.ask(&format!("SETBIT bits {} 1", 3 * round + at));
            client.ask("BITFIELD numbers INCRBY u16 #1 2");
            client.ask(&format!("PFADD seen {at}/{round}"));
        }
    }
    for client in &mut clients {
        wait_for_reply(client, "GET hits", "\"150\"");
        wait_for_reply(client, "GET sum", "\"15\"");
        wait_for_reply(client, "SCARD set", ":150");
        wait_for_reply(client, "HVALS hash", r#"*["102", "102", "96"]"#);
        wait_for_reply(client, "ZSCORE zset m", "\"75\"");
        wait_for_reply(client, "BITCOUNT bits", ":150");
        wait_for_reply(client, "GET numbers", r#""\x00\x00\x01,""#);
        wait_for_reply(client, "PFCOUNT seen", ":151");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rust_code_reads_and_writes_the_same_keys() {
    const HITS: Key<RedisString> = Key::new("hits");
    const SET: Key<RedisSet> = Key::new("set");
    const HASH: Key<RedisHash> = Key::new("hash");
    const ZSET: Key<RedisSortedSet> = Key::new("zset");
    const LIST: Key<RedisList> = Key::new("list");
    let served = Served::alone().await;
    let (mut client, store) = (served.connect(), &served.store);
    store.update(&HITS, |hits| hits.set(&b"40"[..])).unwrap();
    assert_eq!(client.ask("INCRBY hits 2"), ":42");
    let (set, added) = store
        .read(&HITS, |hits| (hits.get().unwrap(), hits.added()))
        .unwrap();
    assert_eq!((set, added), (Some(b"40".to_vec()), 2_000_000_000));
    client.ask("SADD set x");
    store.update(&SET, |set| set.insert(&b"y"[..])).unwrap();
    assert_eq!(client.ask("SMEMBERS set"), r#"*["x", "y"]"#);
    let set = |hash: &mut dd_extension::types::OrMapEdit<'_, Vec<u8>, RedisString>| {
        hash.entry(&b"f"[..]).set(&b"v"[..]);
    };
    store.update(&HASH, set).unwrap();
    assert_eq!(client.ask("HGET hash f"), "\"v\"");
    store
        .update(&ZSET, |scores| scores.entry(&b"m"[..]).set(&1.5))
        .unwrap();
    assert_eq!(client.ask("ZINCRBY zset 1 m"), "\"2.5\"");
    client.ask("RPUSH list y");
    store
        .update(&LIST, |list| list.push_front(&b"x"[..]))
        .unwrap();
    assert_eq!(client.ask("LRANGE list 0 -1"), r#"*["x", "y"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_reach_subscribers_on_all_nodes() {
    let nodes = Served::three().await;
    let [mut a, mut b, mut c] = nodes.each_ref().map(Served::connect);
    b.ask("SUBSCRIBE news");
    c.ask("PSUBSCRIBE n*");
    for text in ["one", "two"] {
        a.ask(&format!("PUBLISH news {text}"));
        assert_eq!(b.reply(), format!(r#"*["message", "news", "{text}"]"#));
        assert_eq!(
            c.reply(),
            format!(r#"*["pmessage", "n*", "news", "{text}"]"#)
        );
    }
    // `PUBLISH` only counts the subscribers that their nodes have announced.
    wait_for_reply(&mut a, "PUBSUB NUMSUB news", r#"*["news", :1]"#);
    wait_for_reply(&mut a, "PUBSUB NUMPAT", ":1");
    // Each message published in a transaction counts as one key towards the limit on how many keys
    // replicate atomically.
    a.send(b"MULTI\r\n");
    for at in 0..300 {
        a.send(format!("SET key{at} 1\r\nPUBLISH news {at}\r\n").as_bytes());
    }
    a.send(b"EXEC\r\nFLUSHALL\r\n");
    let replies: Vec<String> = (0..603).map(|_| a.reply()).collect();
    assert!(replies[601].starts_with("*[+OK, :2, "), "{}", replies[601]);
    // Messages are not visible as keys.
    assert_eq!(a.ask("DBSIZE"), ":0");
    assert_eq!(a.ask("KEYS *"), "*[]");
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_writes_trigger_keyspace_notifications() {
    let nodes = Served::three().await;
    let [mut a, mut b, _] = nodes.each_ref().map(Served::connect);
    assert_eq!(b.ask("CONFIG SET notify-keyspace-events KEA"), "+OK");
    b.ask("PSUBSCRIBE __keyspace@0__:k*");
    a.ask("SET other 1");
    a.ask("SET k 1");
    let about = r#"*["pmessage", "__keyspace@0__:k*", "__keyspace@0__:k", "#;
    assert_eq!(b.reply(), format!("{about}\"set\"]"));
    a.ask("DEL k");
    assert_eq!(b.reply(), format!("{about}\"del\"]"));
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_excludes_clients_of_the_same_node() {
    let nodes = Served::three().await;
    let (mut client, mut other) = (nodes[0].connect(), nodes[0].connect());
    let release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
    let release = |name: &str| format!("EVAL \"{release}\" 1 lock {name}");
    for _ in 0..3 {
        assert_eq!(client.ask("SET lock me NX EX 10"), "+OK");
        assert_eq!(other.ask("SET lock other NX EX 10"), "$nothing");
        assert_eq!(other.ask(&release("other")), ":0");
        assert_eq!(client.ask(&release("me")), ":1");
    }
}

/// Checks that another node's write to a watched key aborts the transaction, once the write has
/// been replicated.
#[tokio::test(flavor = "multi_thread")]
async fn remote_write_to_a_watched_key_aborts_exec() {
    let nodes = Served::three().await;
    let (mut client, mut other) = (nodes[0].connect(), nodes[1].connect());
    client.ask("WATCH k");
    other.ask("SET k 1");
    assert_eq!(other.ask("WAIT 2 10000"), ":2");
    client.ask("MULTI");
    client.ask("SET k 2");
    assert_eq!(client.ask("EXEC"), "*nothing");
    assert_eq!(client.ask("GET k"), "\"1\"");
}

/// Checks that a loading or stopped node rejects clients. Load balancers use `PING` to decide where
/// to route clients.
#[tokio::test(flavor = "multi_thread")]
async fn loading_or_stopped_node_rejects_clients() {
    let loading = Served::loading().await;
    let mut client = loading.connect();
    for command in ["PING", "GET a", "SET a 1"] {
        let reply = client.ask(command);
        assert!(reply.starts_with("-LOADING "), "{command}: {reply}");
    }
    assert_eq!(client.ask("ECHO hello"), "\"hello\"");

    let served = Served::alone().await;
    let mut client = served.connect();
    assert_eq!(client.ask("PING"), "+PONG");
    served.dd.stop().await.unwrap();
    assert_eq!(client.rest(), "", "the client should be disconnected");
    let begin = Instant::now();
    while std::net::TcpStream::connect(served.address()).is_ok() {
        assert!(
            begin.elapsed() < Duration::from_secs(60),
            "the server is still listening"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_are_counted_on_all_nodes() {
    let nodes = Served::three().await;
    let [mut a, mut b, mut c] = nodes.each_ref().map(Served::connect);
    b.ask("SUBSCRIBE news");
    c.ask("SUBSCRIBE news");
    nodes[2].connect().ask("PING");
    let mut other = nodes[2].connect();
    other.ask("PSUBSCRIBE n*");
    wait_for_reply(
        &mut a,
        "PUBSUB NUMSUB news none",
        r#"*["news", :2, "none", :0]"#,
    );
    wait_for_reply(&mut a, "PUBSUB NUMPAT", ":1");
    assert_eq!(a.ask("PUBSUB CHANNELS n*"), r#"*["news"]"#);
    assert_eq!(a.ask("PUBLISH news hello"), ":3");
    assert_eq!(a.ask("DBSIZE"), ":0");
    drop((c, other));
    wait_for_reply(&mut a, "PUBSUB NUMSUB news", r#"*["news", :1]"#);
    wait_for_reply(&mut a, "PUBSUB NUMPAT", ":0");
    // Sharded (Redis Cluster) channels are counted separately.
    let mut shard = nodes[1].connect();
    assert_eq!(
        shard.ask("SSUBSCRIBE news"),
        r#"*["ssubscribe", "news", :1]"#
    );
    wait_for_reply(&mut a, "PUBSUB SHARDNUMSUB news", r#"*["news", :1]"#);
    assert_eq!(a.ask("PUBSUB SHARDCHANNELS"), r#"*["news"]"#);
    assert_eq!(a.ask("SPUBLISH news hi"), ":1");
    assert_eq!(shard.reply(), r#"*["smessage", "news", "hi"]"#);
}

/// Checks that a read replica serves read-only commands, also inside a transaction. Client
/// libraries wrap pipelines in transactions, even read-only ones.
#[tokio::test(flavor = "multi_thread")]
async fn read_replica_serves_read_only_commands() {
    let served = Served::alone().await;
    let reader = served.reader().await;
    let [mut client, mut other] = [&served, &reader].map(Served::connect);
    client.ask("SET k 1");
    client.ask("XADD s 1-1 a 1");
    wait_for_reply(&mut other, "XLEN s", ":1");
    assert!(other.ask("ROLE").starts_with(r#"*["slave", "#));
    let script = "return redis.call('get', KEYS[1])";
    assert_eq!(other.ask(&format!("EVAL \"{script}\" 1 k")), "\"1\"");
    assert_eq!(
        other.ask("XREAD BLOCK 0 STREAMS s 0"),
        r#"*[*["s", *[*["1-1", *["a", "1"]]]]]"#
    );
    for command in ["MULTI", "GET k", "XREAD STREAMS s 1-1", "SET k 2", "PING"] {
        other.ask(command);
    }
    let reply = other.ask("EXEC");
    assert!(
        reply.starts_with(r#"*["1", *nothing, -READONLY "#),
        "{reply}"
    );
    for command in ["SET k 2", "XREADGROUP GROUP g c STREAMS s >", "BLPOP l 1"] {
        assert!(other.ask(command).starts_with("-READONLY "), "{command}");
    }
    other.send(b"XREAD BLOCK 0 STREAMS s $\r\n");
    crate::blocking::wait_until_blocked(reader.address(), 1);
    client.ask("XADD s 2-2 b 2");
    assert_eq!(other.reply(), r#"*[*["s", *[*["2-2", *["b", "2"]]]]]"#);
}
