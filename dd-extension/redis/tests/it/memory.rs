//! A node at its memory limit gives the same replies as Redis.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dd_extension::MaxMemory;
use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::served::Served;

const REFUSED: &str = "-OOM command not allowed when used memory > 'maxmemory'.";

/// Commands and the expected reply prefixes, for both this server and Redis.
const REPLIES: [(&str, &str); 24] = [
    ("SET a 1", REFUSED),
    ("SET a", "-ERR wrong number"),
    ("INCR n", REFUSED),
    ("LPUSH l b", REFUSED),
    ("BLMOVE l m LEFT LEFT 1", REFUSED),
    ("EVAL \"return redis.call('SET', 'a', 1)\" 0", REFUSED),
    ("EVAL \"return redis.call('GET', 'k')\" 0", "\"1\""),
    // A script that has already written may keep writing.
    (
        "EVAL \"redis.call('DEL', 'k') return redis.call('SET', 's', 1)\" 0",
        "+OK",
    ),
    ("GET s", "\"1\""),
    ("EXPIRE s 100", ":1"),
    ("RENAME s r", "+OK"),
    ("PUBLISH channel text", ":0"),
    ("LPOP l", "\"a\""),
    ("MULTI", "+OK"),
    ("SET a 1", REFUSED),
    (
        "EXEC",
        "-EXECABORT Transaction discarded because of previous errors.",
    ),
    ("MULTI", "+OK"),
    ("EXEC", "*[]"),
    ("DEL r", ":1"),
    ("EXISTS a n k s r", ":0"),
    ("SORT l", REFUSED),
    ("WATCH a", "+OK"),
    ("UNWATCH", "+OK"),
    ("PING", "+PONG"),
];

fn check(client: &mut Client) {
    for (command, reply) in REPLIES {
        let reply_text = client.ask(command);
        assert!(reply_text.starts_with(reply), "{command}: {reply_text}");
    }
    // A script with a shebang line is rejected unless it has the flag `no-writes` or `allow-oom`.
    let run = |client: &mut Client, script: &[u8]| client.ask_bytes(&[b"EVAL", script, b"0"]);
    assert_eq!(run(client, b"#!lua\nreturn 1"), REFUSED);
    assert_eq!(run(client, b"#!lua flags=no-writes\nreturn 1"), ":1");
    let stubborn = b"#!lua flags=allow-oom\nreturn redis.call('SET', 'a', 1)";
    assert_eq!(run(client, stubborn), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_that_grow_the_store_are_rejected_when_out_of_memory() {
    static USED: AtomicU64 = AtomicU64::new(0);
    let max = MaxMemory::new(1000 << 30).counted_by(|| USED.load(Relaxed) << 30);
    let served = Served::alone_within(max).await;
    let [mut client, mut other] = [(); 2].map(|()| served.connect());
    client.ask("SET k 1");
    client.ask("RPUSH l a");
    other.ask("MULTI");
    other.ask("SET late 1");
    USED.store(1001, Relaxed);
    // Memory usage is sampled periodically, so wait for the next sample.
    while client.ask("SET k 1") == "+OK" {}
    let because = format!(
        "-EXECABORT Transaction discarded because of: {}",
        &REFUSED[1..]
    );
    assert_eq!(other.ask("EXEC"), because);
    check(&mut client);
    // Unlike Redis, which rejects all commands in a transaction, we accept deletes there too.
    for (command, reply) in [("MULTI", "+OK"), ("DEL a", "+QUEUED"), ("EXEC", "*[:1]")] {
        assert_eq!(client.ask(command), reply);
    }
    let info = client.ask("INFO memory");
    for (name, bytes) in [("used_memory", 1001_u64 << 30), ("maxmemory", 1000 << 30)] {
        assert!(info.contains(&format!("{name}:{bytes}\\r")), "{info}");
    }
    let limit = format!("*[\"maxmemory\", \"{}\"]", 1000_u64 << 30);
    assert_eq!(client.ask("CONFIG GET maxmemory"), limit);
    USED.store(0, Relaxed);
    assert_eq!(client.ask("SET k 1"), "+OK", "writes should resume");
    let peak = format!("used_memory_peak:{}\\r", 1001_u64 << 30);
    let info = client.ask("INFO memory");
    assert!(info.contains(&peak), "{info}");
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_refuses_the_same_commands() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let served = Served::alone().await;
    let (mut own, mut real) = (served.connect(), Client::connect(redis.address()));
    let names = own.ask("COMMAND LIST");
    let refuses = |client: &mut Client, name: &str| {
        let info = client.ask(&format!("COMMAND INFO {name}"));
        info.contains("+denyoom")
    };
    for name in names.split('"').skip(1).step_by(2) {
        // Redis 7 does not have this command.
        let expected = name == "hsetex" || refuses(&mut real, name);
        assert_eq!(refuses(&mut own, name), expected, "{name}");
    }
    real.ask("SET k 1");
    real.ask("RPUSH l a");
    // Set a limit below the current usage.
    real.ask("CONFIG SET maxmemory 1000");
    check(&mut real);
}
