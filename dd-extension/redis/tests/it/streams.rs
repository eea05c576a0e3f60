//! Streams written by several nodes, and blocking stream reads.

use std::collections::BTreeSet;

use dd_extension::Key;
use dd_extension::redis::{MAX_CONSUMERS, MAX_GROUPS, MAX_PENDING, RedisStream};

use crate::blocking::block_clients;
use crate::cluster::wait_for_reply;
use crate::served::Served;

/// Extracts the entry IDs from `reply`.
pub(crate) fn ids(reply: &str) -> Vec<(u64, u64)> {
    let texts = reply.split('"').skip(1).step_by(2);
    let ids = texts.filter_map(|text| {
        let (millis, seq) = text.split_once('-')?;
        Some((millis.parse().ok()?, seq.parse().ok()?))
    });
    ids.collect()
}

/// Adds entries on two nodes concurrently, so that the first node receives the lower ID last.
/// Returns true if both were accepted.
fn add_out_of_order(nodes: &[Served; 3], name: &str) -> bool {
    let [mut a, mut b] = [nodes[0].connect(), nodes[1].connect()];
    a.send(format!("XADD {name} 9-1 a 1\r\n").as_bytes());
    b.send(format!("XADD {name} 5-1 b 1\r\n").as_bytes());
    // b rejects the lower ID if it has already received the higher one.
    a.reply() == "\"9-1\"" && b.reply() == "\"5-1\""
}

#[tokio::test(flavor = "multi_thread")]
async fn resuming_reader_gets_late_entries() {
    let nodes = Served::three().await;
    let (mut reader, mut worker) = (nodes[0].connect(), nodes[0].connect());
    let mut crossed = 0;
    for round in 0.. {
        let name = format!("s{round}");
        worker.ask(&format!("XGROUP CREATE {name} g 0 MKSTREAM"));
        if !add_out_of_order(&nodes, &name) {
            continue;
        }
        let (mut read, mut taken, mut last) = (BTreeSet::new(), BTreeSet::new(), "0".to_owned());
        while read.len() < 2 {
            let reply = reader.ask(&format!("XREAD BLOCK 9000 STREAMS {name} {last}"));
            let new = ids(&reply);
            last = new
                .last()
                .map(|(millis, seq)| format!("{millis}-{seq}"))
                .unwrap();
            assert!(
                new.into_iter().all(|id| read.insert(id)),
                "duplicate entry: {reply}"
            );
        }
        while taken.len() < 2 {
            let read = format!("XREADGROUP GROUP g c BLOCK 9000 STREAMS {name} >");
            let new = ids(&worker.ask(&read));
            assert!(!new.is_empty() && new.into_iter().all(|id| taken.insert(id)));
        }
        assert_eq!(
            reader.ask(&format!("XREAD STREAMS {name} {last}")),
            "*nothing"
        );
        crossed += 1;
        if crossed == 5 {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_get_every_entry_and_consumers_split_them() {
    let nodes = Served::three().await;
    let mut client = nodes[0].connect();
    client.ask("XADD s 1-1 a 1");
    client.ask("XGROUP CREATE s g $");
    let [mut late, mut one, mut two, mut first, mut second] = block_clients(
        &nodes[0],
        [
            "XREAD BLOCK 0 STREAMS s 7-7",
            "XREAD BLOCK 0 STREAMS none s $ $",
            "XREAD BLOCK 0 STREAMS s 1-1",
            "XREADGROUP GROUP g one BLOCK 0 COUNT 1 STREAMS s >",
            "XREADGROUP GROUP g two BLOCK 0 COUNT 1 STREAMS s >",
        ],
    );
    wait_for_reply(&mut nodes[1].connect(), "XLEN s", ":1");
    nodes[1].connect().ask("XADD s 2-2 b 2");
    let entry =
        |id: &str, field: &str| format!(r#"*[*["s", *[*["{id}", *["{field}", "{}"]]]]]"#, &id[..1]);
    for client in [&mut one, &mut two, &mut first] {
        assert_eq!(client.reply(), entry("2-2", "b"));
    }
    client.ask("XADD s 3-3 c 3");
    assert_eq!(second.reply(), entry("3-3", "c"));
    client.ask("XADD s 8-8 d 8");
    assert_eq!(late.reply(), entry("8-8", "d"));
    // Blocked consumers get an error when their group is deleted.
    assert_eq!(
        first.ask("XREADGROUP GROUP g one STREAMS s >"),
        entry("8-8", "d")
    );
    let [mut blocked] = block_clients(&nodes[0], ["XREADGROUP GROUP g one BLOCK 0 STREAMS s >"]);
    client.ask("DEL s");
    assert!(blocked.reply().starts_with("-NOGROUP "));
}

/// Consumers on another node resume where the first node's consumers stopped.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_to_another_node() {
    let nodes = Served::three().await;
    let [mut a, mut b, _] = nodes.each_ref().map(Served::connect);
    a.ask("XGROUP CREATE s g $ MKSTREAM");
    for id in 1..=4 {
        a.ask(&format!("XADD s {id} a {id}"));
    }
    let read = "XREADGROUP GROUP g c COUNT 2 STREAMS s >";
    assert_eq!(ids(&a.ask(read)), [(1, 0), (2, 0)]);
    a.ask("XACK s g 1");
    assert_eq!(a.ask("WAIT 2 60000"), ":2");
    assert_eq!(ids(&b.ask("XREADGROUP GROUP g c STREAMS s 0")), [(2, 0)]);
    assert_eq!(ids(&b.ask(read)), [(3, 0), (4, 0)]);
    assert_eq!(
        ids(&b.ask("XAUTOCLAIM s g d 0 0 JUSTID"))[1..],
        [(2, 0), (3, 0), (4, 0)]
    );
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn all_nodes_order_entries_the_same_way() {
        const EACH: usize = 200;
        let nodes = Served::three().await;
        let writers = nodes.each_ref().map(|node| {
            let mut client = node.connect();
            std::thread::spawn(move || {
                let add = |at| ids(&client.ask(&format!("XADD s * at {at}")));
                (0..EACH).flat_map(add).collect::<Vec<_>>()
            })
        });
        let made = writers.map(|writer| writer.join().unwrap());
        assert!(made.iter().all(|ids| ids.is_sorted()));
        let all: BTreeSet<(u64, u64)> = made.concat().into_iter().collect();
        assert_eq!(all.len(), 3 * EACH, "IDs must be unique across nodes");
        let mut clients = nodes.each_ref().map(Served::connect);
        for client in &mut clients {
            wait_for_reply(client, "XLEN s", &format!(":{}", 3 * EACH));
            assert!(ids(&client.ask("XRANGE s - +")).iter().eq(&all));
            assert!(ids(&client.ask("XREVRANGE s + -")).iter().rev().eq(&all));
        }
        // Trimming on one node also removes entries added by the others.
        assert_eq!(clients[1].ask("XTRIM s MAXLEN 10"), ":590");
        wait_for_reply(&mut clients[2], "XLEN s", ":10");
        let left = ids(&clients[2].ask("XRANGE s - +"));
        assert!(left.iter().eq(all.iter().skip(590)));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn groups_and_consumers_are_limited() {
        const STREAM: Key<RedisStream> = Key::new("s");
        let served = Served::alone().await;
        let mut client = served.connect();
        // Create the groups in batches, to stay within the script time limit.
        let add =
            "for i=ARGV[1],ARGV[2] do redis.call('xgroup','create',KEYS[1],i,'0','mkstream') end";
        for first in (1..=MAX_GROUPS).step_by(1_000) {
            let last = MAX_GROUPS.min(first + 999);
            let done = client.ask(&format!("EVAL \"{add}\" 1 s {first} {last}"));
            assert_eq!(done, "$nothing");
        }
        let refusal = |max: usize, of: &str| format!("-ERR limit of {max} {of} reached");
        assert_eq!(
            client.ask("XGROUP CREATE s more 0"),
            refusal(MAX_GROUPS, "groups")
        );
        let fill = |stream: &mut dd_extension::redis::RedisStreamEdit<'_>| {
            let mut groups = stream.groups();
            let mut group = groups.entry(&b"1"[..]);
            for at in 0..MAX_CONSUMERS {
                group
                    .consumers()
                    .insert(at.to_string().as_bytes(), &Default::default());
            }
        };
        served.store.update(&STREAM, fill).unwrap();
        let more = "XREADGROUP GROUP 1 more STREAMS s >";
        assert_eq!(client.ask(more), refusal(MAX_CONSUMERS, "consumers"));
        assert_eq!(client.ask("XREADGROUP GROUP 1 7 STREAMS s >"), "*nothing");
        assert_eq!(client.ask("XGROUP DELCONSUMER s 1 7"), ":0");
        assert_eq!(client.ask(more), "*nothing");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pending_entries_are_limited() {
        const STREAM: Key<RedisStream> = Key::new("s");
        let served = Served::alone().await;
        let mut client = served.connect();
        client.ask("XGROUP CREATE s g 0 MKSTREAM");
        for id in 1..=4 {
            client.ask(&format!("XADD s 9-{id} a 1"));
        }
        let fill = |stream: &mut dd_extension::redis::RedisStreamEdit<'_>| {
            let mut groups = stream.groups();
            let mut group = groups.entry(&b"g"[..]);
            // Fill the pending entries list to one below its limit.
            for id in 1..MAX_PENDING as u128 {
                group.pending().insert(&id, &Default::default());
            }
        };
        served.store.update(&STREAM, fill).unwrap();
        let read = "XREADGROUP GROUP g c STREAMS s >";
        assert_eq!(ids(&client.ask(read)), [(9, 1)]);
        let refusal = format!(
            "-ERR {MAX_PENDING} entries are pending in this group: acknowledge some with XACK before reading more"
        );
        assert_eq!(client.ask(read), refusal);
        assert_eq!(client.ask("XCLAIM s g c 0 9-2 FORCE"), refusal);
        // Pending entries can still be claimed, and new ones can be read with `NOACK`.
        assert_eq!(ids(&client.ask("XCLAIM s g d 0 9-1")), [(9, 1)]);
        assert_eq!(
            ids(&client.ask("XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >")),
            [(9, 2)]
        );
        assert_eq!(client.ask("XACK s g 9-1"), ":1");
        assert_eq!(ids(&client.ask(read)), [(9, 3)]);
    }
}
