//! Cached indexes and slow commands don't get in the way of other clients.

use std::sync::mpsc::{Sender, channel};
use std::thread::sleep;
use std::time::Duration;

use dd_extension::MaxMemory;
use dd_extension::redis::RedisConfig;
use tokio::runtime::{Builder, Runtime};

use crate::blocking::block_clients;
use crate::client::{Client, request};
use crate::growth::{add_backlog, add_pairs, index_bytes};
use crate::served::Served;

/// Size of a sorted set whose index is too large to build on a runtime thread.
const LARGE: usize = 16_500;

#[track_caller]
pub(crate) fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    for _ in 0..30_000 {
        if is_done() {
            return;
        }
        sleep(Duration::from_millis(2));
    }
    panic!("timed out: {what}");
}

fn runtime_with_one_blocking_thread() -> Runtime {
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).max_blocking_threads(1);
    runtime.enable_all().build().unwrap()
}

/// Occupies the runtime's only blocking thread, so that slow commands wait until the returned
/// sender is dropped.
fn hold_blocking_thread(runtime: &Runtime) -> Sender<()> {
    let (release, released) = channel();
    runtime.spawn_blocking(move || released.recv());
    release
}

/// Starts a node that may store `bytes` of data, with a ceiling on resident memory that it never
/// reaches.
async fn limited_to(bytes: u64) -> Served {
    Served::alone_within(MaxMemory::new(bytes).with_ceiling(1 << 40)).await
}

fn last_of(client: &mut Client, replies: usize) -> String {
    (1..replies).for_each(|_| drop(client.reply()));
    client.reply()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_values_that_indexes_keep_alive_count_towards_the_cache() {
    let served = limited_to(1 << 30).await;
    let mut client = served.connect();
    // The index stores a consumer's name once, but the stream stores it for each pending entry. A
    // long name therefore shows whether the cache counts the stream too.
    let consumer = "c".repeat(200);
    add_backlog(&mut client, 100);
    client.ask(&format!("XAUTOCLAIM s g {consumer} 0 0 COUNT 100"));
    client.ask("XPENDING s g");
    assert_eq!(client.ask("DEL s"), ":1");
    let bytes = index_bytes(&mut client);
    assert!(bytes > 100 * 200, "{bytes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_indexes_make_room_for_new_data() {
    const LIMIT: u64 = 200_000;
    let served = limited_to(LIMIT).await;
    let mut client = served.connect();
    for set in 0..30 {
        add_pairs(&mut client, &format!("ZADD z{set}"), 100);
        client.ask(&format!("ZRANGE z{set} 0 0"));
        client.ask(&format!("DEL z{set}"));
    }
    assert!(index_bytes(&mut client) > LIMIT / 2);
    assert_eq!(client.ask_bytes(&[b"SET", b"k", &[0; 160_000]]), "+OK");
    wait_until("trimmed", || index_bytes(&mut client) <= LIMIT / 4);
}

#[test]
fn a_slow_command_is_not_a_script() {
    let runtime = runtime_with_one_blocking_thread();
    let config = RedisConfig::default().script_time(Duration::from_millis(10));
    let served = runtime.block_on(Served::alone_with(config));
    let [mut client, mut writer, mut other] = [0; 3].map(|_| served.connect());
    add_pairs(&mut client, "HSET a", 2000);
    for (commands, replies, reply) in [
        ("RENAME a b\r\n", 1, "+OK"),
        ("MULTI\r\nCOPY b c\r\nEXEC\r\n", 3, "*[:1]"),
    ] {
        let release = hold_blocking_thread(&runtime);
        client.send(commands.as_bytes());
        wait_until(commands, || {
            served.store.by_bytes().try_write_permit().is_err()
        });
        writer.send(b"SET k v\r\n");
        // Wait long enough to catch a wrong `BUSY` reply. The writer would get one after 5 ms if
        // the slow command were treated as a script.
        sleep(Duration::from_millis(50));
        let killed = other.ask("SCRIPT KILL");
        drop(release);
        assert_eq!(writer.reply(), "+OK");
        assert!(killed.starts_with("-NOTBUSY"), "{killed}");
        assert_eq!(last_of(&mut client, replies), reply);
    }
}

mod slow {
    use super::*;

    #[test]
    fn writers_build_a_large_index_while_other_clients_write() {
        let runtime = runtime_with_one_blocking_thread();
        let served = runtime.block_on(limited_to(1 << 30));
        let (mut client, mut other) = (served.connect(), served.connect());
        add_pairs(&mut other, "ZADD z", LARGE);
        let mut pop = |commands: &[u8], replies: usize, fill: bool| {
            if fill {
                assert_eq!(other.ask("DEL z"), ":1");
            }
            served.store.by_bytes().reclaim_caches();
            let release = hold_blocking_thread(&runtime);
            client.send(commands);
            if fill {
                wait_until("blocked", || {
                    other.ask("INFO clients").contains("blocked_clients:1")
                });
                add_pairs(&mut other, "ZADD z", LARGE);
            }
            // Wait until the command is waiting for its index, which is then in the cache but still
            // empty.
            let what = format!("deferring {}, fill: {fill}", commands.escape_ascii());
            wait_until(&what, || index_bytes(&mut other) > 0);
            assert_eq!(other.ask("ZCARD z"), format!(":{LARGE}"));
            // Add a member while the pop is waiting. The pop must return that member.
            assert_eq!(other.ask("ZADD z -1 first"), ":1");
            drop(release);
            let reply = last_of(&mut client, replies);
            assert!(reply.contains("\"first\""), "{reply}");
            reply
        };
        pop(b"BZPOPMIN z 0\r\n", 1, false);
        pop(b"INCR n\r\nINCR n\r\nZPOPMIN z\r\n", 3, false);
        let reply = pop(b"MULTI\r\nINCR n\r\nZPOPMIN z\r\nEXEC\r\n", 4, false);
        assert!(reply.starts_with("*[:3, "), "{reply}");
        // This comes last, because the task that serves blocked clients can outlast the reply. If we
        // held the blocking thread again, it would wait there with the exclusive permit.
        pop(b"BZPOPMIN z 0\r\n", 1, true);
        // On a busy machine any script can be slow, so only check that this script takes effect exactly
        // once.
        let script = b"return {redis.call('incr', 'n'), redis.pcall('zpopmin', ARGV[1])}";
        served.store.by_bytes().reclaim_caches();
        client.send(&request(&[b"EVAL", script, b"0", b"z"]));
        assert!(client.reply().starts_with("*[:4, *[\"m"));
        assert_eq!(client.ask("ZCARD z"), format!(":{}", LARGE - 1));
    }

    #[test]
    fn a_blocked_client_waits_for_the_index_of_its_first_key() {
        let runtime = runtime_with_one_blocking_thread();
        let served = runtime.block_on(Served::alone());
        let mut client = served.connect();
        let [mut first, mut second] =
            block_clients(&served, ["BZPOPMIN high low 0", "BZPOPMIN low 0"]);
        let release = hold_blocking_thread(&runtime);
        add_pairs(&mut client, "ZADD high", LARGE);
        assert_eq!(client.ask("ZADD low 1 job"), ":1");
        drop(release);
        let reply = first.reply();
        assert!(reply.starts_with(r#"*["high""#), "{reply}");
        assert_eq!(second.reply(), r#"*["low", "job", "1"]"#);
    }

    #[test]
    fn a_transaction_can_pop_from_a_large_set_that_it_fills() {
        let runtime = runtime_with_one_blocking_thread();
        let served = runtime.block_on(Served::alone());
        let mut client = served.connect();
        client.ask("MULTI");
        let members: Vec<String> = (0..2 * LARGE).map(|n| n.to_string()).collect();
        let mut words: Vec<&[u8]> = vec![b"ZADD", b"z"];
        words.extend(members.iter().map(String::as_bytes));
        client.ask_bytes(&words);
        client.ask("ZPOPMIN z");
        client.ask("DEL z");
        assert_eq!(
            client.ask("EXEC"),
            format!(r#"*[:{LARGE}, *["1", "0"], :1]"#)
        );
    }
}
