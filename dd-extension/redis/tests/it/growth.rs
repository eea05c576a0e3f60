//! Checks that the cost of a command depends on the size of its arguments and reply, not on the
//! size of the stored value, or on how much was deleted or has expired before.

use std::alloc::System;
use std::process::Command;

use dd_extension::MaxMemory;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, Stats, StatsAlloc};

use crate::client::Client;
use crate::indexes::wait_until;
use crate::pair::Pair;
use crate::served::Served;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Runs the test `name` again in a process of its own, because allocations are counted for the
/// whole process. Returns `true` in that process.
fn is_isolated(name: &str) -> bool {
    const MARKER: &str = "DD_ISOLATED_TEST";
    if std::env::var_os(MARKER).is_some() {
        return true;
    }
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &format!("growth::{name}")]);
    let output = command.env(MARKER, "1").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}");
    false
}

/// Runs `command` twenty times and returns the lowest `cost`. Taking the minimum excludes the
/// node's background work.
fn least(client: &mut Client, command: &str, cost: impl Fn(Stats) -> usize) -> usize {
    let runs = (0..20).map(|_| {
        let region = Region::new(ALLOCATOR);
        let reply = client.ask(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        cost(region.change())
    });
    runs.min().unwrap()
}

fn allocations(client: &mut Client, command: &str) -> usize {
    least(client, command, |stats| stats.allocations)
}

/// Adds `count` entries to the stream `s`, and delivers them to the consumer `slow` of group `g`.
pub(crate) fn add_backlog(client: &mut Client, count: usize) {
    client.ask("XGROUP CREATE s g 0 MKSTREAM");
    client.send("XADD s * f v\r\n".repeat(count).as_bytes());
    (0..count).for_each(|_| drop(client.reply()));
    client.ask("XREADGROUP GROUP g slow STREAMS s >");
}

/// Runs `command` once, with `count` pairs of a number and a name as further arguments.
pub(crate) fn add_pairs(client: &mut Client, command: &str, count: usize) {
    let pairs = (0..count).flat_map(|n| [(n * 7919 % count).to_string(), format!("m{n}")]);
    let words: Vec<String> = command.split(' ').map(str::to_owned).chain(pairs).collect();
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    assert_eq!(client.ask_bytes(&words), format!(":{count}"));
}

pub(crate) fn index_bytes(client: &mut Client) -> u64 {
    let info = client.ask("INFO memory");
    let (_, rest) = info.split_once("used_memory_indexes:").unwrap();
    rest.split('\\').next().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn group_commands_do_not_decode_the_whole_backlog() {
    const BACKLOG: usize = 1500;
    if !is_isolated("group_commands_do_not_decode_the_whole_backlog") {
        return;
    }
    let served = Served::alone().await;
    let mut client = served.connect();
    add_backlog(&mut client, BACKLOG);
    assert!(index_bytes(&mut client) > 0, "deliveries build the index");
    for command in [
        "XPENDING s g",
        "XPENDING s g - + 10 idle",
        "XREADGROUP GROUP g idle COUNT 10 STREAMS s 0",
        "XINFO CONSUMERS s g",
        "XINFO STREAM s FULL COUNT 1",
        "XGROUP DELCONSUMER s g idle",
    ] {
        let count = allocations(&mut client, command);
        assert!(count < BACKLOG / 2, "{command}: {count}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn xadd_needs_few_allocations() {
    if !is_isolated("xadd_needs_few_allocations") {
        return;
    }
    let served = Served::alone().await;
    let mut client = served.connect();
    let count = allocations(&mut client, "XADD s * f v");
    assert!(count <= 30, "{count}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lpos_reads_no_more_than_maxlen_elements() {
    const LEN: usize = 2000;
    if !is_isolated("lpos_reads_no_more_than_maxlen_elements") {
        return;
    }
    let served = Served::alone().await;
    let mut client = served.connect();
    client.ask(&format!("RPUSH l end{} end", " v".repeat(LEN)));
    for (command, reply) in [
        ("LPOS l none COUNT 1 MAXLEN 10", "*[]"),
        ("LPOS l end COUNT 0 MAXLEN 10", "*[:0]"),
        ("LPOS l end COUNT 0 RANK -1 MAXLEN 10", "*[:2001]"),
    ] {
        assert_eq!(client.ask(command), reply, "{command}");
        let count = allocations(&mut client, command);
        assert!(count < LEN / 10, "{command}: {count}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bitmap_reads_do_not_build_the_whole_string() {
    if !is_isolated("bitmap_reads_do_not_build_the_whole_string") {
        return;
    }
    let served = Served::alone().await;
    let mut client = served.connect();
    client.ask("SETBIT b 9 1");
    client.ask("SETBIT b 8000000 1");
    for (command, reply) in [
        ("STRLEN b", ":1000001"),
        ("GETRANGE b 1 1", "\"@\""),
        ("GETRANGE b -2 -1", r#""\x00\x80""#),
        ("BITPOS b 1", ":9"),
        ("BITPOS b 1 999990", ":8000000"),
        ("BITCOUNT b", ":2"),
        ("BITCOUNT b 0 9", ":1"),
        ("OBJECT ENCODING b", "\"raw\""),
    ] {
        assert_eq!(client.ask(command), reply, "{command}");
        let bytes = least(&mut client, command, |stats| stats.bytes_allocated);
        assert!(bytes < 100_000, "{command}: {bytes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_of_a_layered_bitmap_match_those_of_a_plain_copy() {
    let served = Served::alone().await;
    let mut client = served.connect();
    client.ask(&format!("SET layered {}", "w".repeat(40)));
    client.ask("BITFIELD layered INCRBY u13 123 77 SET u9 250 0 INCRBY i64 380 -1 SET u1 900 1");
    client.ask("BITOP OR plain layered layered");
    for (start, end) in [(0, -1), (3, 130), (17, 17), (39, 48), (127, 901), (-70, -2)] {
        for command in [
            "GETRANGE {key} {range}",
            "BITCOUNT {key} {range}",
            "BITCOUNT {key} {range} BIT",
            "BITPOS {key} 0 {range} BIT",
            "BITPOS {key} 1 {range}",
        ] {
            let command = command.replace("{range}", &format!("{start} {end}"));
            let commands = ["layered", "plain"].map(|key| command.replace("{key}", key));
            let [layered, plain] = commands.map(|command| client.ask(&command));
            assert_eq!(layered, plain, "{command}");
        }
    }
    assert_eq!(client.ask("BITCOUNT plain 381 600 BIT"), ":63");
    assert_eq!(client.ask("BITPOS plain 1 444 -1 BIT"), ":900");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pending_index_follows_remote_writes_and_rollbacks() {
    let mut pair = Pair::start().await;
    add_backlog(&mut pair.a, 100);
    let counts = |client: &mut Client| {
        let summary = client.ask("XPENDING s g");
        summary[summary.find("*[*[").unwrap()..].to_owned()
    };
    assert_eq!(counts(&mut pair.a), r#"*[*["slow", "100"]]]"#);
    pair.partition();
    pair.b.ask("XAUTOCLAIM s g fast 0 0 COUNT 3");
    pair.heal();
    assert_eq!(
        counts(&mut pair.a),
        r#"*[*["fast", "3"], *["slow", "97"]]]"#
    );
    let own = pair.a.ask("XREADGROUP GROUP g fast STREAMS s 0");
    assert_eq!(own.matches(r#"["f", "v"]"#).count(), 3);
    // `COPY` of a large value makes the server roll the transaction back and run it again. The
    // pending counts must still be right afterwards.
    add_pairs(&mut pair.a, "HSET hash", 2000);
    let commands =
        "MULTI\r\nXGROUP DELCONSUMER s g slow\r\nXPENDING s g\r\nCOPY hash to\r\nEXEC\r\n";
    pair.a.send(commands.as_bytes());
    let replies: Vec<String> = (0..5).map(|_| pair.a.reply()).collect();
    assert!(replies[4].starts_with("*[:97, *[:3, "), "{}", replies[4]);
    assert_eq!(counts(&mut pair.a), r#"*[*["fast", "3"]]]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_use_only_the_memory_that_the_data_leaves_free() {
    const LIMIT: u64 = 200_000;
    let served = Served::alone_within(MaxMemory::new(LIMIT).with_ceiling(1 << 40)).await;
    let mut client = served.connect();
    for set in 0..30 {
        add_pairs(&mut client, &format!("ZADD z{set}"), 100);
    }
    for set in 0..30 {
        assert_eq!(client.ask(&format!("ZRANK z{set} m1")), ":19");
    }
    let free = LIMIT - served.store.by_bytes().memory_in_use().unwrap();
    let bytes = index_bytes(&mut client);
    assert!(bytes > LIMIT / 5, "{bytes}");
    assert!(bytes <= free.max(LIMIT / 4) + 1000, "{bytes} of {free}");
}

/// Checks that commands on large values run on a blocking thread. The runtime has only one worker
/// thread, so a second client would get no reply while such a command ran there. The test occupies
/// the only blocking thread, to keep the command waiting for as long as needed.
#[test]
fn commands_on_large_values_leave_the_runtime_thread_to_readers() {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).max_blocking_threads(1);
    let runtime = runtime.enable_all().build().unwrap();
    let served = runtime.block_on(Served::alone());
    let (mut client, mut reader) = (served.connect(), served.connect());
    add_pairs(&mut client, "HSET hash", 2000);
    add_pairs(&mut client, "ZADD zset", 20_000);
    for (command, reply, read, before) in [
        ("COPY hash copy", ":1", "EXISTS copy", ":0"),
        ("RENAME copy moved", "+OK", "HLEN copy", ":2000"),
        ("ZRANK zset m1", ":7919", "ZCARD zset", ":20000"),
        ("UNLINK zset", ":1", "ZCARD zset", ":20000"),
    ] {
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());
        client.send(format!("{command}\r\n").as_bytes());
        // Wait until the command has been handed to the blocking thread. By then, `ZRANK` has added
        // an empty index to the cache, and the other commands hold the exclusive write permit.
        wait_until(command, || match command.starts_with("ZRANK") {
            true => index_bytes(&mut reader) > 0,
            false => served.store.by_bytes().try_write_permit().is_err(),
        });
        assert_eq!(reader.ask(read), before, "{command}");
        drop(release);
        assert_eq!(client.reply(), reply, "{command}");
    }
    client.send(b"MULTI\r\nINCR n\r\nRENAME moved hash\r\nHLEN hash\r\nEXEC\r\n");
    let replies: Vec<String> = (0..5).map(|_| client.reply()).collect();
    assert_eq!(replies[4], "*[:1, +OK, :2000]");
}

/// Only debug builds count the keys that commands examine.
#[cfg(debug_assertions)]
mod slow {
    use std::sync::atomic::Ordering::Relaxed;

    use dd_redis_commands::keyspace::names::KEYS_EXAMINED;

    use super::*;

    /// Deletes the keys that match `ARGV[1]`, and returns their number.
    const CLEAR: &[u8] = b"local at, count = '0', 0
        repeat
            local page = redis.call('SCAN', at, 'MATCH', ARGV[1])
            at = page[1]
            for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end
        until at == '0'
        return count";

    /// Sends `command` `count` times, with a number in place of `{}`.
    fn repeat(client: &mut Client, count: usize, command: &str) {
        let lines = (0..count).map(|n| command.replace("{}", &n.to_string()) + "\r\n");
        client.send(lines.collect::<String>().as_bytes());
        for _ in 0..count {
            let reply = client.reply();
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }

    fn keys_examined(run: impl FnOnce()) -> usize {
        let before = KEYS_EXAMINED.load(Relaxed);
        run();
        KEYS_EXAMINED.load(Relaxed) - before
    }

    fn clear(client: &mut Client, pattern: &str) -> String {
        client.ask_bytes(&[b"EVAL", CLEAR, b"0", pattern.as_bytes()])
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_script_that_scans_and_deletes_is_linear() {
        const KEYS: usize = 2000;
        if !is_isolated("slow::a_script_that_scans_and_deletes_is_linear") {
            return;
        }
        let served = Served::alone().await;
        let mut client = served.connect();
        repeat(&mut client, KEYS, "SET page:{} v EX 9000");
        let examined = keys_examined(|| assert_eq!(clear(&mut client, "*"), format!(":{KEYS}")));
        // Each page looks one key ahead, and a slow script starts over on its own thread.
        assert!((KEYS..3 * KEYS).contains(&examined), "{examined}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn commands_do_not_walk_deleted_or_expired_keys() {
        const GONE: usize = 3000;
        if !is_isolated("slow::commands_do_not_walk_deleted_or_expired_keys") {
            return;
        }
        for removal in ["DEL gone:{}", "PEXPIRE gone:{} 1"] {
            // The keys stay in the tree while a member is away.
            let mut pair = Pair::start().await;
            pair.partition();
            let client = &mut pair.a;
            repeat(client, GONE, "SET gone:{} v EX 9000");
            repeat(client, GONE / 3, "SET live:{} v EX 9000");
            repeat(client, GONE, removal);
            let last = format!("EXISTS gone:{}", GONE - 1);
            wait_until(removal, || client.ask(&last) == ":0");
            for command in [
                "SCAN 0",
                "SCAN 0 MATCH nothing*",
                "KEYS live:12*",
                "RANDOMKEY",
                "DBSIZE",
                "INFO keyspace",
                "EXPIRE live:0 8000",
                "SET new v EX 9000",
            ] {
                let count = allocations(client, command);
                let examined = keys_examined(|| drop(client.ask(command)));
                assert!(
                    count.max(examined) < GONE / 2,
                    "{command}: {count}, {examined}"
                );
            }
            // A whole scan passes each of them once, and misses no key behind them.
            let live = format!(":{}", GONE / 3);
            let examined = keys_examined(|| assert_eq!(clear(client, "live:*"), live));
            assert!((GONE..3 * GONE).contains(&examined), "{examined}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn commands_do_not_decode_deleted_elements() {
        const GONE: usize = 600;
        if !is_isolated("slow::commands_do_not_decode_deleted_elements") {
            return;
        }
        // The tombstones stay while a member is away.
        let mut pair = Pair::start().await;
        pair.partition();
        let client = &mut pair.a;
        for (add, remove, commands) in [
            (
                "HSET h {} v",
                "HDEL h {}",
                ["HSCAN h 0 MATCH 60?", "HRANDFIELD h 5"],
            ),
            ("SADD e {}", "SREM e {}", ["SSCAN e 0", "SPOP e"]),
            ("ZADD z {} {}", "ZREM z {}", ["ZRANGE z 0 5", "ZPOPMIN z"]),
            ("RPUSH l {}", "LPOP l", ["LRANGE l 0 5", "LPOP l"]),
            (
                "XADD s 1-{} f v",
                "XDEL s 1-{}",
                ["XRANGE s - + COUNT 5", "XINFO STREAM s"],
            ),
        ] {
            repeat(client, GONE + 50, add);
            repeat(client, GONE, remove);
            for command in commands {
                let count = allocations(client, command);
                assert!(count < GONE / 2, "{command}: {count}");
            }
        }
    }
}
