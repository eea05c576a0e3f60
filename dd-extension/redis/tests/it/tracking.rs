//! Client-side caching. The expected replies are those of Valkey 9.1, which may put several keys in
//! one invalidation.

use std::sync::Arc;

use crdt_core::Name;
use dd_extension::Key;
use dd_extension::types::OrSet;
use dd_gossip::{Changed, Database};
use dd_redis_commands::keyspace::tracking::outbox::Outbox;
use dd_redis_commands::keyspace::tracking::{Listener, Mode, Tracker, Tracking};
use dd_redis_protocol::{Protocol, Reply};

use crate::client::Client;
use crate::served::Served;

const EVERYTHING: &str = r#">["invalidate", _]"#;

fn invalidation(name: &str) -> String {
    format!(r#">["invalidate", *["{name}"]]"#)
}

/// Returns a RESP3 client that tracks with `options`.
fn tracking(node: &Served, options: &str) -> Client {
    let mut client = node.connect();
    client.ask("HELLO 3");
    assert_eq!(client.ask(&format!("CLIENT TRACKING ON {options}")), "+OK");
    client
}

/// Returns the pushes that local writes have caused for `client` so far.
fn pushes(client: &mut Client) -> Vec<String> {
    client.send(b"PING\r\n");
    let mut pushes = Vec::new();
    // The pushes of a batch follow its replies.
    for last in [false, true] {
        let replies = std::iter::repeat_with(|| client.reply());
        pushes.extend(replies.take_while(|reply| reply != "+PONG"));
        if !last {
            client.send(b"PING\r\n");
        }
    }
    pushes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_on_any_node_invalidates_the_caches_on_all() {
    let nodes = Served::three().await;
    let mut readers = nodes.each_ref().map(|node| tracking(node, ""));
    let long_name = "n".repeat(2000);
    for (node, name) in nodes.iter().zip(["a", "b", &long_name]) {
        let mut writer = node.connect();
        for write in [format!("HSET {name} f v"), format!("DEL {name}")] {
            for reader in &mut readers {
                reader.ask(&format!("HGETALL {name}"));
            }
            writer.ask(&write);
            for reader in &mut readers {
                assert_eq!(reader.reply(), invalidation(name), "{write}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_of_reading_tracks_a_key_until_its_next_change() {
    let node = Served::alone().await;
    let (mut reader, mut writer) = (tracking(&node, ""), node.connect());
    for read in [
        &["GET k"][..],
        &["MGET other k"],
        &["EXISTS k"],
        &["PTTL k"],
        &["MULTI", "GET k", "EXEC"],
        &["EVAL \"return redis.call('get', 'k')\" 0"],
        &["SELECT 0", "STRLEN k"],
    ] {
        read.iter().for_each(|command| drop(reader.ask(command)));
        writer.ask("SET unread v");
        assert_eq!(pushes(&mut reader), [""; 0], "{read:?}");
        writer.ask("APPEND k x");
        writer.ask("APPEND k x");
        assert_eq!(pushes(&mut reader), [invalidation("k")], "{read:?}");
    }
    reader.ask("GET k");
    assert_eq!(reader.ask("CLIENT TRACKING OFF"), "+OK");
    writer.ask("DEL k");
    assert_eq!(pushes(&mut reader), [""; 0]);
    let info = writer.ask("INFO");
    assert!(info.contains("tracking_clients:0") && info.contains("tracking_total_keys:0"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_and_a_flush_invalidate_also_for_a_blocked_client() {
    let node = Served::alone().await;
    let (mut reader, mut writer) = (tracking(&node, ""), node.connect());
    writer.ask("SET k v PX 1000");
    // On a busy machine, the key may have expired already.
    if reader.ask("GET k") != "_" {
        assert_eq!(reader.reply(), invalidation("k"));
    }
    reader.send(b"BLPOP jobs 0\r\n");
    crate::blocking::wait_until_blocked(node.address(), 1);
    writer.ask("FLUSHALL");
    assert_eq!(reader.reply(), EVERYTHING);
}

#[tokio::test(flavor = "multi_thread")]
async fn modes_choose_which_keys_are_tracked() {
    let node = Served::alone().await;
    let mut writer = node.connect();
    for (options, exception, tracked) in [("OPTIN", "YES", "a"), ("OPTOUT", "NO", "b")] {
        let mut reader = tracking(&node, options);
        assert_eq!(reader.ask(&format!("CLIENT CACHING {exception}")), "+OK");
        reader.ask("GET a");
        reader.ask("GET b");
        writer.ask(&format!("MSET a {options} b {options}"));
        assert_eq!(pushes(&mut reader), [invalidation(tracked)]);
    }
    let mut reader = tracking(&node, "BCAST PREFIX cart: PREFIX user: NOLOOP");
    reader.ask("SET user:own v");
    writer.ask("SET page:1 v");
    writer.ask("SET cart:1 v");
    assert_eq!(pushes(&mut reader), [invalidation("cart:1")]);
    assert_eq!(
        reader.ask("CLIENT TRACKINGINFO"),
        r#"%["flags", ~["on", "bcast", "noloop"], "redirect", :0, "prefixes", *["cart:", "user:"]]"#
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn invalidations_can_be_redirected_to_a_subscriber() {
    let node = Served::alone().await;
    let [mut subscriber, mut writer] = [(); 2].map(|()| node.connect());
    let id = subscriber.ask("CLIENT ID");
    subscriber.ask("SUBSCRIBE __redis__:invalidate");
    let mut reader = tracking(&node, &format!("REDIRECT {}", &id[1..]));
    assert_eq!(reader.ask("CLIENT GETREDIR"), id);
    reader.ask("MGET a b");
    writer.ask("SET a v");
    let message = r#"*["message", "__redis__:invalidate", *["a"]]"#;
    assert_eq!(subscriber.reply(), message);

    assert!(
        !reader
            .ask("CLIENT TRACKINGINFO")
            .contains("broken_redirect")
    );
    subscriber.ask("QUIT");
    // A client leaves `CLIENT LIST` slightly before its connection is gone.
    crate::indexes::wait_until("the subscriber is gone", || {
        reader
            .ask("CLIENT TRACKINGINFO")
            .contains("broken_redirect")
    });
    writer.ask("SET b v");
    let broken = format!(r#">["tracking-redir-broken", {id}]"#);
    assert_eq!(pushes(&mut reader), [broken]);
}

#[tokio::test(flavor = "multi_thread")]
async fn contradictory_options_are_refused() {
    let node = Served::alone().await;
    let mut client = node.connect();
    for (command, cause) in [
        ("CACHING YES", "only when the client is in tracking mode"),
        ("TRACKING ON REDIRECT 9999", "does not exist"),
        ("TRACKING ON PREFIX a", "requires BCAST"),
        ("TRACKING ON OPTIN OPTOUT", "both OPTIN mode and OPTOUT"),
        ("TRACKING ON BCAST OPTIN", "not compatible with BCAST"),
        ("TRACKING ON BCAST PREFIX a PREFIX ab", "overlaps"),
        ("TRACKING ON FOO", "syntax error"),
    ] {
        let reply = client.ask(&format!("CLIENT {command}"));
        assert!(
            reply.starts_with("-ERR") && reply.contains(cause),
            "{reply}"
        );
    }
    assert_eq!(client.ask("CLIENT GETREDIR"), ":-1");
    for (options, answer) in [("", "YES"), ("OPTOUT", "YES"), ("OPTIN", "NO")] {
        let reply = tracking(&node, options).ask(&format!("CLIENT CACHING {answer}"));
        assert!(reply.contains("is only valid when"), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prefixes_are_limited_and_may_be_nested_between_clients() {
    let node = Served::alone().await;
    let prefixes = |count| {
        (0..count)
            .map(|n| format!(" PREFIX {n:04}:"))
            .collect::<String>()
    };
    let mut many = tracking(&node, &format!("BCAST{}", prefixes(1024)));
    assert!(
        many.ask("CLIENT TRACKING ON BCAST PREFIX x")
            .contains("at most 1024")
    );
    let mut others = ["BCAST", "BCAST PREFIX 07", "BCAST PREFIX L"].map(|it| tracking(&node, it));
    let mut writer = node.connect();
    writer.ask("SET 0700:k v");
    assert_eq!(pushes(&mut many), [invalidation("0700:k")]);
    assert_eq!(others.each_mut().map(|it| pushes(it).len()), [1, 1, 0]);

    let long_name = "L".repeat(2000);
    writer.ask(&format!("SET {long_name} v"));
    assert_eq!(pushes(&mut others[2]), [invalidation(&long_name)]);
    writer.ask(&format!("DEL {long_name}"));
    assert_eq!(pushes(&mut others[2]), [EVERYTHING]);
    assert_eq!(pushes(&mut many), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_client_is_told_at_once_and_a_blocked_read_stays_tracked() {
    let node = Served::alone().await;
    let (mut reader, mut writer) = (tracking(&node, ""), node.connect());
    reader.send(b"XREAD BLOCK 0 STREAMS s 0\r\n");
    crate::blocking::wait_until_blocked(node.address(), 1);
    writer.ask("XGROUP CREATE s g $ MKSTREAM");
    assert_eq!(reader.reply(), invalidation("s"));
    writer.ask("XADD s 1 f v");
    assert!(reader.reply().starts_with("%["));
    writer.ask("XADD s 2 f v");
    assert_eq!(pushes(&mut reader), [invalidation("s")]);

    writer.ask("SET k v PX 1500");
    let is_cached = reader.ask("GET k") != "_";
    writer.ask("CLIENT PAUSE 600000 WRITE");
    reader.send(b"SET other v\r\n");
    if is_cached {
        assert_eq!(reader.reply(), invalidation("k"));
    }
    writer.ask("CLIENT UNPAUSE");
    assert_eq!(reader.reply(), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_noloop_is_told_what_its_writes_evict() {
    let node = Served::small_cache().await;
    let mut client = tracking(&node, "BCAST NOLOOP");
    let (value, mut told) = ("x".repeat(4000), Vec::new());
    for key in 0..500 {
        client.send(format!("SET k{key} {value}\r\n").as_bytes());
        told.extend(pushes(&mut client));
    }
    let mut other = node.connect();
    let is_evicted = |name: &String| other.ask(&format!("EXISTS {name}")) == ":0";
    let evicted: Vec<_> = (0..500)
        .map(|key| format!("k{key}"))
        .filter(is_evicted)
        .collect();
    assert!(evicted.len() > 200);
    for name in evicted {
        while !told.contains(&invalidation(&name)) {
            told.push(client.reply());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_add_options_but_not_switch_its_mode() {
    let node = Served::alone().await;
    for (first, second) in [
        ("OPTIN", "OPTOUT"),
        ("OPTOUT", "OPTIN"),
        ("BCAST", ""),
        ("", "BCAST"),
    ] {
        let reply = tracking(&node, first).ask(&format!("CLIENT TRACKING ON {second}"));
        assert!(reply.starts_with("-ERR You can't switch"), "{reply}");
    }
    let mut reader = tracking(&node, "BCAST PREFIX a");
    let mut other = tracking(&node, "BCAST PREFIX a");
    assert_eq!(reader.ask("CLIENT TRACKING ON BCAST PREFIX b"), "+OK");
    node.connect().ask("MSET a 1 b 1 c 1");
    assert_eq!(pushes(&mut reader), ["a", "b"].map(invalidation));
    assert_eq!(pushes(&mut other), [invalidation("a")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tracking_that_begins_in_a_transaction_empties_the_cache() {
    let node = Served::alone().await;
    for (options, command, expected) in [
        ("", "CLIENT TRACKING ON", &[EVERYTHING][..]),
        ("OPTIN", "CLIENT CACHING YES", &[EVERYTHING]),
        ("OPTOUT", "CLIENT CACHING NO", &[]),
    ] {
        let mut reader = tracking(&node, options);
        for command in ["MULTI", command, "GET k", "EXEC"] {
            reader.ask(command);
        }
        assert_eq!(pushes(&mut reader), expected, "{command}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_prefixes_of_a_client_take_at_most_256_kib() {
    let node = Served::alone().await;
    let mut client = node.connect();
    let mut add = |prefix: &[u8]| {
        client.ask_bytes(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", prefix])
    };
    assert_eq!(add(&vec![b'a'; 256 * 1024]), "+OK");
    assert!(add(b"b").contains("262144 bytes in total"));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_reader_of_a_key_is_told_once() {
    let node = Served::alone().await;
    let mut readers = [(); 5].map(|()| tracking(&node, ""));
    for index in [2, 0, 4, 1, 3].repeat(2) {
        readers[index].ask("GET k");
    }
    node.connect().ask("SET k v");
    for reader in &mut readers {
        assert_eq!(pushes(reader), [invalidation("k")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_noloop_keeps_tracking_a_key_that_it_writes() {
    let node = Served::alone().await;
    let mut client = tracking(&node, "");
    assert_eq!(client.ask("CLIENT TRACKING ON NOLOOP"), "+OK");
    assert!(client.ask("CLIENT TRACKINGINFO").contains("noloop"));
    client.ask("GET k");
    client.ask("SET k own");
    assert_eq!(pushes(&mut client), [""; 0]);
    node.connect().ask("SET k other");
    assert_eq!(pushes(&mut client), [invalidation("k")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resp2_client_gets_no_invalidations_between_its_replies() {
    let node = Served::alone().await;
    let mut client = node.connect();
    assert_eq!(client.ask("CLIENT TRACKING ON"), "+OK");
    client.ask("GET k");
    node.connect().ask("SET k v");
    assert_eq!(pushes(&mut client), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn broadcasts_leave_out_the_keys_of_the_server() {
    let node = Served::alone().await;
    let mut reader = tracking(&node, "BCAST");
    // The subscription reports the internal key first, so no invalidation can arrive late.
    for name in ["\u{1}\u{2}internal", "k"] {
        let key = Key::<OrSet<u64>>::of(name.to_owned());
        node.store.update(&key, |set| set.insert(&1)).unwrap();
    }
    assert_eq!(reader.reply(), invalidation("k"));
}

#[tokio::test(flavor = "multi_thread")]
async fn names_are_tracked_up_to_the_longest_that_can_be_written() {
    let node = Served::alone().await;
    let mut reader = tracking(&node, "");
    for byte in b'a'..=b'z' {
        reader.ask_bytes(&[b"GET", &vec![byte; 64 * 1024]]);
    }
    reader.ask_bytes(&[b"GET", &vec![b'a'; 64 * 1024 + 1]]);
    let info = node.connect().ask("INFO stats");
    assert!(info.contains("tracking_total_keys:26"), "{info}");
}

/// Only another thread can write at that point, so this test takes the steps of the command itself.
#[tokio::test]
async fn a_change_between_a_snapshot_and_its_read_is_not_missed() {
    let node = Served::alone().await;
    for changed in [Changed::Keys([(Name::new(b"k"), 1)].into()), Changed::All] {
        let outbox = Arc::new(Outbox::new(Arc::default()));
        let listener = Listener {
            mode: Mode::Reads,
            prefixes: Vec::new(),
            skips_own_writes: false,
            own: Arc::clone(&outbox),
            redirect: None,
        };
        let tracking = Tracking::new(&node.store);
        let mut tracker = Tracker::new(&tracking, 1, listener);
        tracker.begin_command();
        tracking.invalidate(&changed, None);
        outbox.drain(&mut Reply::new(Protocol::Resp3), false);
        assert!(!outbox.is_filled());
        tracker.record_reads(Database::default(), &[b"k"]);
        assert!(outbox.is_filled(), "{changed:?}");
    }
}
