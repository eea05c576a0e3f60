//! What the replies of the primary port wait for, and what they need not wait for. Node 0 is the
//! first primary.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use dd_fault_test::{Connection, Script, Value};
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::primary::{admitted, ask, next, try_ask, with_primary};
use crate::primary_outages::with_fsync;

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(10);
const FSYNC: Duration = Duration::from_millis(30);

/// Gives all links the [`ROUND_TRIP`], and all disks the [`FSYNC`].
pub(crate) async fn slow_down(cluster: &Script, size: usize) {
    for node in 0..size {
        cluster.set_commit_time(node, FSYNC);
        (0..node).for_each(|other| cluster.delay(node, other, ROUND_TRIP / 2));
    }
    cluster.wait(1).await;
}

/// Returns the median time that `command` takes, with pauses in between.
async fn median_time(client: &mut Connection, command: &str) -> Duration {
    let mut times = Vec::new();
    for pause in 0..21 {
        sleep(Duration::from_millis(3 + pause)).await;
        let began = Instant::now();
        try_ask(client, command).await.expect("the primary replies");
        times.push(began.elapsed());
    }
    times.sort_unstable();
    times[times.len() / 2]
}

#[test]
fn a_write_takes_two_round_trips_and_one_fsync_even_with_a_slow_disk_or_a_member_down() {
    type Fault = fn(&Script);
    let faults: [(Fault, u32); 3] = [
        (|_| (), 2),
        (|it| it.crash(2), 2),
        (|it| it.hang_disk(1), 3),
    ];
    for (fault, round_trips) in faults {
        with_primary(with_fsync(3), async |cluster| {
            slow_down(cluster, 3).await;
            fault(cluster);
            let mut client = admitted(cluster, 0).await;
            let time = median_time(&mut client, &format!("SET key {}", "x".repeat(1000))).await;
            let limit = round_trips * ROUND_TRIP + FSYNC + ROUND_TRIP * 9 / 10;
            assert!(time >= 2 * ROUND_TRIP + FSYNC && time < limit, "{time:?}");
            cluster.repair_disk(1).await;
        });
    }
}

#[test]
fn one_slow_stalled_or_full_disk_does_not_interrupt_clients_even_on_the_primary() {
    let faults: [fn(&Script, usize); 3] =
        [Script::slow_down_disk, Script::hang_disk, Script::fill_disk];
    for (fault, node) in faults.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        with_primary(with_fsync(3), async |cluster| {
            slow_down(cluster, 3).await;
            let term = cluster.primary_of(2);
            let mut clients = join_all((0..3).map(|node| admitted(cluster, node))).await;
            fault(cluster, node);
            let write = format!("RPUSH jobs {}", "x".repeat(1000));
            for length in 1..=90 {
                let client = &mut clients[length as usize % 3];
                let reply = timeout(2 * FSYNC + 10 * ROUND_TRIP, try_ask(client, &write)).await;
                assert_eq!(reply.unwrap().unwrap().item(), length);
                sleep(Duration::from_millis(500)).await;
            }
            assert_eq!(cluster.primary_of(2), term);
            cluster.repair_disk(node).await;
        });
    }
}

#[test]
fn a_read_beside_writers_takes_under_two_round_trips() {
    for size in [3, 5] {
        with_primary(with_fsync(size), async |cluster| {
            slow_down(cluster, size).await;
            let (cluster, is_done) = (&*cluster, Cell::new(false));
            ask(cluster, 0, "SET other value").await;
            let write = async |node| {
                let mut client = admitted(cluster, node).await;
                while !is_done.get() {
                    try_ask(&mut client, "INCR id").await.unwrap();
                }
            };
            let read = async {
                let time = median_time(&mut admitted(cluster, 0).await, "GET other").await;
                is_done.set(true);
                time
            };
            let (_, time) = tokio::join!(biased; join_all((0..size).map(write)), read);
            assert!(time >= ROUND_TRIP && time < 2 * ROUND_TRIP, "{time:?}");
        });
    }
}

#[test]
fn stalled_disks_stop_writes_but_not_the_reads_of_other_keys() {
    with_primary(with_fsync(3), async |cluster| {
        ask(cluster, 0, "SET other value").await;
        (0..3).for_each(|node| cluster.hang_disk(node));
        let mut writers = Vec::new();
        for _ in 0..20 {
            writers.push(cluster.connect_to_primary_port(0));
            writers.last_mut().unwrap().send("INCR id").await.unwrap();
            sleep(Duration::from_millis(60)).await;
        }
        assert_eq!(cluster.call(0, "GET id").await.item(), 2);
        let began = Instant::now();
        assert_eq!(ask(cluster, 1, "GET other").await.text(), "value");
        assert!(began.elapsed() < Duration::from_millis(100));
        join_all((0..3).map(|node| cluster.repair_disk(node))).await;
        for mut writer in writers {
            next(&mut writer).await.unwrap();
        }
        assert_eq!(cluster.call(0, "GET id").await.item(), 20);
    });
}

#[test]
fn writes_are_served_over_long_links_to_slow_disks_beside_a_stream_of_messages() {
    with_primary(with_fsync(3), async |cluster| {
        for node in 0..3 {
            cluster.set_commit_time(node, Duration::from_millis(500));
            (0..node).for_each(|other| cluster.delay(node, other, Duration::from_millis(70)));
        }
        let mut subscriber = admitted(cluster, 0).await;
        try_ask(&mut subscriber, "SUBSCRIBE news").await.unwrap();
        let publish = async {
            loop {
                cluster.call(0, "SET page new\nPUBLISH news hello").await;
                sleep(Duration::from_millis(50)).await;
            }
        };
        let mut client = admitted(cluster, 0).await;
        tokio::select! {
            biased;
            never = publish => never,
            time = median_time(&mut client, "INCR id") => assert!(time < Duration::from_secs(3)),
        }
    });
}

#[test]
fn the_check_of_one_connection_gives_no_slack_to_the_write_of_another() {
    with_primary(with_fsync(3), async |cluster| {
        let mut writer = admitted(cluster, 0).await;
        cluster.wait(1).await;
        admitted(cluster, 0).await;
        cluster.isolate(&[0]);
        sleep(Duration::from_millis(1)).await;
        writer.send("INCR late").await.unwrap();
        cluster.wait(1).await;
        assert_eq!(cluster.call(0, "GET late").await, Value::Null);
    });
}

const KEYS: &str = "SET s 10\nEXPIRE s 1000\nPFADD p a\nSADD set a\nHSET h f 1\nRPUSH l 1 2\nSET w1 5\n\
    ZADD z 1 a\nXADD x 1 f 1\nXGROUP CREATE x g 0\nXREADGROUP GROUP g c STREAMS x >";
/// Changes every key of [`KEYS`].
const WRITES: &str = "SET s 7 EX 5\nPFADD p b\nSADD set b\nSREM set a\nHSET h f 22 g 3\nLPUSH l 3\nSET w1 -5\n\
    ZADD z 0 b 2 a\nXADD x 2 f 2\nXREADGROUP GROUP g d STREAMS x >";
const NAMES: [&str; 8] = ["s", "p", "set", "h", "l", "w1", "z", "x"];
/// A call of each command that reads keys. Those that take several name a missing one first.
const READS: &str = "GET s, MGET none s, STRLEN s, GETRANGE s 0 -1, SUBSTR s 0 -1, GETBIT s 2, \
    BITCOUNT s, BITPOS s 1, BITFIELD_RO s GET u8 0, PFCOUNT none p, EXISTS none s, TOUCH s, TYPE s, \
    TTL s, PTTL s, EXPIRETIME s, PEXPIRETIME s, KEYS *, SCAN 0, DBSIZE, RANDOMKEY, SORT_RO l BY w*, \
    DUMP s, OBJECT ENCODING s, OBJECT REFCOUNT s, OBJECT IDLETIME s, OBJECT FREQ s, MEMORY USAGE s, \
    SMEMBERS set, SISMEMBER set a, SMISMEMBER set a, SCARD set, SSCAN set 0, SRANDMEMBER set, \
    SINTER set set, SUNION none set, SDIFF set none, SINTERCARD 1 set, HGET h f, HMGET h f, HGETALL h, \
    HEXISTS h f, HLEN h, HKEYS h, HVALS h, HSTRLEN h f, HSCAN h 0, HRANDFIELD h, LLEN l, LRANGE l 0 -1, \
    LINDEX l 0, LPOS l 1, ZSCORE z a, ZMSCORE z a, ZCARD z, ZCOUNT z 0 9, ZLEXCOUNT z - +, \
    ZRANGE z 0 -1, ZREVRANGE z 0 -1, ZRANGEBYSCORE z 0 9, ZREVRANGEBYSCORE z 9 0, ZRANGEBYLEX z - +, \
    ZREVRANGEBYLEX z + -, ZRANK z a, ZREVRANK z a, ZRANDMEMBER z, ZUNION 2 none z, ZINTER 1 z, \
    ZDIFF 2 z none, ZINTERCARD 1 z, ZSCAN z 0, XLEN x, XRANGE x - +, XREVRANGE x + -, \
    XREAD STREAMS x 0, XPENDING x g, XINFO STREAM x, XINFO GROUPS x, XINFO CONSUMERS x g, \
    EVAL_RO return(redis.call('get','s')) 0, EVALSHA_RO 0 0, FCALL_RO f 0";

/// Stalls all disks, runs `change` on the ordinary port of the primary, and sends each of the
/// `reads` on a connection of its own. Returns those that are answered before a disk has the
/// change.
async fn early_reads<'a>(cluster: &Script, change: &str, reads: &[&'a str]) -> Vec<&'a str> {
    early_reads_after(cluster, cluster.call(0, change), reads).await
}

/// Like [`early_reads`], for any `change`.
async fn early_reads_after<'a>(
    cluster: &Script,
    change: impl Future,
    reads: &[&'a str],
) -> Vec<&'a str> {
    let mut clients = Vec::new();
    for _ in reads {
        clients.push(admitted(cluster, 0).await);
    }
    (0..3).for_each(|node| cluster.hang_disk(node));
    change.await;
    sleep(Duration::from_millis(10)).await;
    let asks = clients.iter_mut().zip(reads).map(async |(client, read)| {
        let reply = timeout(Duration::from_millis(500), try_ask(client, read)).await;
        reply.is_ok().then_some(*read)
    });
    let early = join_all(asks).await.into_iter().flatten().collect();
    join_all((0..3).map(|node| cluster.repair_disk(node))).await;
    early
}

#[test]
fn no_read_shows_a_change_before_a_majority_has_stored_it() {
    let for_each = |command: &str| NAMES.map(|key| command.replace("{}", key)).join("\n");
    let reads: Vec<_> = READS.split(", ").collect();
    for change in [
        WRITES.to_owned(),
        for_each("DEL {}"),
        for_each("PEXPIRE {} 1"),
        for_each("RENAME {} {}:old"),
        for_each("MOVE {} 1"),
        for_each("EVAL redis.call('del','{}') 0"),
        format!("MULTI\n{}\nEXEC", for_each("UNLINK {}")),
        "FLUSHDB".to_owned(),
        "FLUSHALL".to_owned(),
    ] {
        with_primary(with_fsync(3), async |cluster| {
            ask(cluster, 0, KEYS).await;
            let early = early_reads(cluster, &change, &reads).await;
            assert_eq!(early, [""; 0], "after {change}");
        });
    }
}

#[test]
fn no_read_shows_a_change_from_a_peer_before_a_majority_has_stored_it() {
    with_primary(with_fsync(3), async |cluster| {
        ask(cluster, 0, KEYS).await;
        let change = async {
            cluster.call(1, WRITES).await;
            sleep(Duration::from_millis(100)).await;
        };
        let reads: Vec<_> = READS.split(", ").collect();
        assert_eq!(early_reads_after(cluster, change, &reads).await, [""; 0]);
    });
}

#[test]
fn a_popped_job_is_delivered_without_a_fence_however_many_came_before() {
    with_primary(with_fsync(3), async |cluster| {
        let mut worker = admitted(cluster, 0).await;
        let name = "j".repeat(1000);
        for _ in 0..40 {
            worker.send(&format!("BRPOP {name} 0")).await.unwrap();
            sleep(Duration::from_millis(1)).await;
            (0..3).for_each(|node| cluster.hang_disk(node));
            cluster.call(0, &format!("RPUSH {name} job")).await;
            let reply = timeout(Duration::from_millis(50), worker.read()).await;
            let left = cluster.call(0, &format!("LLEN {name}")).await.item();
            assert_eq!(reply.is_ok(), left == 0);
            join_all((0..3).map(|node| cluster.repair_disk(node))).await;
            if reply.is_err() {
                next(&mut worker).await.unwrap();
            }
            sleep(Duration::from_millis(200)).await;
        }
    });
}

#[test]
fn blocked_clients_neither_take_a_job_nor_time_out_while_the_disks_stall() {
    with_primary(with_fsync(3), async |cluster| {
        let mut worker = admitted(cluster, 0).await;
        worker
            .send("BLMOVE jobs started LEFT RIGHT 0.8")
            .await
            .unwrap();
        sleep(Duration::from_millis(100)).await;
        (0..3).for_each(|node| cluster.hang_disk(node));
        let mut writer = cluster.connect_to_primary_port(0);
        writer.send("SET key 1").await.unwrap();
        sleep(Duration::from_millis(500)).await;
        cluster.call(0, "RPUSH jobs job").await;
        sleep(Duration::from_millis(500)).await;
        assert_eq!(cluster.call(0, "LLEN jobs").await.item(), 1);
        join_all((0..3).map(|node| cluster.repair_disk(node))).await;
        assert_eq!(next(&mut worker).await.unwrap().text(), "job");
    });
}

const EMPTY_POPS: [&str; 4] = [
    "BRPOP jobs 1.5",
    "BZPOPMIN set 1.5",
    "BLMOVE jobs started LEFT LEFT 1.5",
    "XREADGROUP GROUP group me BLOCK 1500 STREAMS log >",
];

#[test]
fn a_pop_on_an_empty_queue_times_out_while_slow_disks_hold_it() {
    with_primary(with_fsync(3), async |cluster| {
        let cluster = &*cluster;
        ask(cluster, 0, "XADD log 1 a b\nXGROUP CREATE log group $").await;
        (0..3).for_each(|node| cluster.set_commit_time(node, Duration::from_millis(250)));
        let write = async |pause| {
            let mut client = admitted(cluster, 0).await;
            while try_ask(&mut client, "INCR id").await.is_ok() {
                sleep(pause * ROUND_TRIP).await;
            }
        };
        let work = async |pop| {
            let mut worker = admitted(cluster, 1).await;
            for _ in 0..5 {
                let reply = timeout(Duration::from_secs(4), try_ask(&mut worker, pop)).await;
                assert_eq!(reply.expect(pop).unwrap(), Value::Null);
            }
        };
        tokio::select! {
            biased;
            _ = join_all((0..8).map(write)) => panic!("the writers were disconnected"),
            _ = join_all(EMPTY_POPS.map(work)) => {}
        }
    });
}

#[test]
fn a_cut_off_primary_tells_no_held_worker_that_its_queue_is_empty() {
    for pop in EMPTY_POPS {
        with_primary(with_fsync(3), async |cluster| {
            ask(cluster, 0, "XGROUP CREATE log group $ MKSTREAM").await;
            let mut worker = admitted(cluster, 0).await;
            worker.send(pop).await.unwrap();
            sleep(5 * ROUND_TRIP).await;
            cluster.isolate(&[0]);
            next(&mut worker).await.expect_err(pop);
        });
    }
}

#[test]
fn only_the_reads_of_named_keys_overtake_other_writes() {
    with_primary(with_fsync(3), async |cluster| {
        ask(cluster, 0, KEYS).await;
        let reads: Vec<_> = READS.split(", ").collect();
        let name = |read: &str| read.split(' ').next().unwrap().to_lowercase();
        let tested: BTreeSet<_> = reads.iter().copied().map(name).collect();
        let all = ask(cluster, 0, "ACL CAT read").await;
        assert!(all.array().len() > 70);
        for command in all.array() {
            assert!(
                tested.contains(&name(&command.text().replace('|', " "))),
                "{command:?}"
            );
        }

        let early = early_reads(cluster, "SET w1 0", &reads).await;
        let held = reads
            .iter()
            .filter(|it| !early.contains(it))
            .map(|it| name(it));
        let expected = "dbsize eval_ro evalsha_ro fcall_ro keys memory object randomkey scan sort_ro \
                        touch xread";
        assert_eq!(
            Vec::from_iter(BTreeSet::from_iter(held)).join(" "),
            expected
        );
    });
}

#[test]
fn a_reply_waits_for_all_that_it_contains_and_for_the_earlier_writes_of_its_connection() {
    let long = "n".repeat(2000);
    let (set_long, get_long) = (format!("SET {long} 1"), format!("GET {long}"));
    for (change, read) in [
        ("SET key 1", "GET other\nGET key\nPING"),
        ("SET key 1", "MULTI\nGET key\nEXEC"),
        ("SELECT 1\nSET key 1", "SELECT 1\nGET key\nSELECT 0"),
        (&set_long, &get_long),
    ] {
        with_primary(with_fsync(3), async |cluster| {
            assert_eq!(early_reads(cluster, change, &[read]).await, [""; 0]);
        });
    }
    with_primary(with_fsync(3), async |cluster| {
        ask(cluster, 0, "RPUSH jobs job").await;
        let [mut quiet, mut worker, mut subscriber] = [
            admitted(cluster, 0).await,
            admitted(cluster, 0).await,
            admitted(cluster, 0).await,
        ];
        try_ask(&mut subscriber, "SUBSCRIBE news").await.unwrap();
        (0..3).for_each(|node| cluster.hang_disk(node));
        try_ask(&mut worker, "BRPOP jobs 0").await.unwrap();
        worker.send("PING").await.unwrap();
        quiet
            .send("CLIENT REPLY SKIP\nSET key 1\nPING")
            .await
            .unwrap();
        subscriber.send("PING").await.unwrap();
        assert_eq!(next(&mut subscriber).await.unwrap().array().len(), 2);
        cluster.call(0, "PUBLISH news hello").await;
        for client in [&mut quiet, &mut worker, &mut subscriber] {
            let early = timeout(Duration::from_millis(500), client.read()).await;
            assert!(early.is_err(), "{early:?}");
        }
        join_all((0..3).map(|node| cluster.repair_disk(node))).await;
    });
}

mod slow {
    use super::*;

    /// The workload checks the guarantees. Each fault finds writes that a witness has only in
    /// memory.
    #[test]
    fn the_guarantees_hold_while_witnesses_crash_lose_their_disks_join_and_leave() {
        for offset in 0..4 {
            with_primary(with_fsync(3), async |cluster| {
                cluster.start_workload("primary");
                let faults: [fn(&mut Script); 2] = [|it| it.crash(1), |it| it.wipe(1)];
                for fault in faults {
                    (0..3).for_each(|node| cluster.set_commit_time(node, 3 * FSYNC));
                    let (primary, _) = cluster.primary_of(2).unwrap();
                    sleep(Duration::from_millis(2000 + 37 * offset)).await;
                    fault(cluster);
                    cluster.isolate(&[primary]);
                    cluster.start(1);
                    cluster.wait(15).await;
                    cluster.heal();
                    cluster.settle().await;
                }
                cluster.start(3);
                cluster.settle().await;
                (0..4).for_each(|node| cluster.set_commit_time(node, 3 * FSYNC));
                let (primary, _) = cluster.primary_of(2).unwrap();
                cluster.leave(3).await;
                cluster.isolate(&[primary]);
                cluster.wait(15).await;
            });
        }
    }
}
