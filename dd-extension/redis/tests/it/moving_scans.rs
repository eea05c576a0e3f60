//! Scans of collections that change between the calls.

use std::ops::Range;

use crate::client::Client;
use crate::indexes::wait_until;
use crate::pair::Pair;
use crate::served::Served;

const SIZE: usize = 1000;
/// The default `COUNT`.
const PAGE: usize = 10;

/// The commands that scan, add and remove, and how an added name is written.
type Kind = [&'static str; 4];

const KINDS: [Kind; 4] = [
    ["SCAN", "MSET", "DEL", "{} v"],
    ["SSCAN k", "SADD k", "SREM k", "{}"],
    ["HSCAN k", "HSET k", "HDEL k", "{} v"],
    ["ZSCAN k", "ZADD k", "ZREM k", "1 {}"],
];

fn send(client: &mut Client, command: &str, form: &str, numbers: Range<usize>) {
    let words = numbers.map(|number| form.replace("{}", &format!("job:{number:09}")));
    let reply = client.ask(&format!("{command} {}", Vec::from_iter(words).join(" ")));
    assert!(!reply.starts_with('-'), "{reply}");
}

/// Scans a collection of `SIZE` jobs, and returns the size of each page. Between two calls, a writer
/// adds `added` jobs, and removes the oldest `removed`.
fn pages(client: &mut Client, kind: Kind, added: usize, removed: usize) -> Vec<usize> {
    let [scan, add, remove, form] = kind;
    client.ask("FLUSHALL");
    send(client, add, form, 0..SIZE);
    // With a name after the moving ones, it is not enough to stop at the last name of the start.
    client.ask(&format!("{add} {}", form.replace("{}", "user:1")));
    let (mut cursor, mut pages) = ("0".to_owned(), Vec::new());
    for call in 0..500 {
        let reply = client.ask(&format!("{scan} {cursor}"));
        cursor = reply.split('"').nth(1).unwrap().to_owned();
        pages.push(reply.matches("job:").count());
        if cursor == "0" {
            assert!(reply.contains("user:1"), "{reply}");
            return pages;
        }
        if added > 0 {
            send(
                client,
                add,
                form,
                SIZE + call * added..SIZE + (call + 1) * added,
            );
        }
        if removed > 0 {
            send(client, remove, "{}", call * removed..(call + 1) * removed);
        }
    }
    panic!("{scan} does not end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_overtakes_a_writer_after_twice_the_size() {
    let served = Served::alone().await;
    for kind in KINDS {
        let pages = pages(&mut served.connect(), kind, 12, 12);
        let (steady, growing) = pages.split_at(2 * SIZE / PAGE + 1);
        assert!(steady.iter().all(|page| *page == PAGE), "{pages:?}");
        assert_eq!(growing[..3], [2 * PAGE, 4 * PAGE, 8 * PAGE]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_keeps_its_pages_while_the_collection_is_deleted_or_grows() {
    let served = Served::alone().await;
    for kind in KINDS {
        for (added, removed) in [(0, PAGE), (7, 0)] {
            let pages = pages(&mut served.connect(), kind, added, removed);
            assert!(pages.iter().all(|page| *page <= PAGE), "{pages:?}");
        }
    }
}

/// Returns the next cursor and the reply.
fn scan(client: &mut Client, cursor: &str) -> (String, String) {
    let reply = client.ask(&format!("SCAN {cursor}"));
    (reply.split('"').nth(1).unwrap().to_owned(), reply)
}

/// Adds the jobs `numbers`, and waits until `DBSIZE` no longer counts them. A writer that outruns
/// expiry makes the collection grow, and then a scan need not end.
fn add_expired(client: &mut Client, numbers: Range<usize>) {
    let size = client.ask("DBSIZE");
    let script = format!(
        "for n = {}, {} do redis.call('SET', string.format('job:%09d', n), 'v', 'PX', 1) end",
        numbers.start,
        numbers.end - 1
    );
    let reply = client.ask(&format!("EVAL \"{script}\" 0"));
    assert!(!reply.starts_with('-'), "{reply}");
    wait_until("the keys to expire", || client.ask("DBSIZE") == size);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_overtakes_a_writer_whose_keys_expire() {
    /// More than one call skips.
    const ADDED: usize = 1200;
    // The keys stay in the tree while a member is away.
    let mut pair = Pair::start().await;
    pair.partition();
    let client = &mut pair.a;
    client.ask("SET user:1 v");
    let mut cursor = "0".to_owned();
    for call in 0..20 {
        add_expired(client, call * ADDED..(call + 1) * ADDED);
        let reply;
        (cursor, reply) = scan(client, &cursor);
        if cursor == "0" {
            return assert!(reply.contains("user:1"), "{reply}");
        }
    }
    panic!("the scan does not end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_keeps_its_pages_after_many_expired_keys() {
    // The keys stay in the tree while a member is away.
    let mut pair = Pair::start().await;
    pair.partition();
    let client = &mut pair.a;
    send(client, "MSET", "{} v", 20 * SIZE..20 * SIZE + 100);
    add_expired(client, 0..5 * SIZE);
    let (mut cursor, mut reply) = scan(client, "0");
    let mut pages = vec![reply.matches("job:").count()];
    while cursor != "0" {
        (cursor, reply) = scan(client, &cursor);
        pages.push(reply.matches("job:").count());
    }
    assert_eq!((pages[0], pages.iter().sum::<usize>()), (0, 100));
    assert!(pages.iter().all(|page| *page <= PAGE), "{pages:?}");
}
