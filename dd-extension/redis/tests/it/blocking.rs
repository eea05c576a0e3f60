//! Blocking list commands.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dd_extension::Key;
use dd_extension::redis::{MAX_WAITED, RedisList, RedisServer};

use crate::client::{Client, request};
use crate::served::{Served, patient};

/// Waits until `count` clients are blocked on the server at `address`.
pub(crate) fn wait_until_blocked(address: SocketAddr, count: usize) {
    let mut client = Client::connect(address);
    let begin = Instant::now();
    while !client
        .ask("INFO clients")
        .contains(&format!("blocked_clients:{count}\\r"))
    {
        assert!(
            begin.elapsed() < Duration::from_secs(60),
            "timed out waiting for {count} blocked clients"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Blocks one new client on each of `commands`, in order.
pub(crate) fn block_clients<const N: usize>(node: &Served, commands: [&str; N]) -> [Client; N] {
    let mut count = 0;
    commands.map(|command| {
        let mut client = node.connect();
        client.send(format!("{command}\r\n").as_bytes());
        count += 1;
        wait_until_blocked(node.address(), count);
        client
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_clients_are_served_in_arrival_order() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let clients = block_clients(
        &served,
        [
            "BLPOP q 0",
            "BLMPOP 0 2 other q RIGHT COUNT 2",
            "BRPOP other q 0",
            "BLPOP q 0",
        ],
    );
    // Blocked clients are served before the next command can pop an element.
    client.send(b"RPUSH q a b c d e\r\nLPOP q\r\n");
    assert_eq!(client.reply(), ":5");
    assert_eq!(client.reply(), "$nothing");
    let replies = clients.map(|mut client| client.reply());
    let expected = [
        r#"*["q", "a"]"#,
        r#"*["q", *["e", "d"]]"#,
        r#"*["q", "c"]"#,
        r#"*["q", "b"]"#,
    ];
    assert_eq!(replies, expected);
    wait_until_blocked(served.address(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_write_that_fills_a_list_unblocks_clients() {
    const QUEUE: Key<RedisList> = Key::new("q");
    let served = Served::alone().await;
    let mut client = served.connect();
    for (fill, taken) in [
        ("LPUSH q 1", "1"),
        ("COPY from q", "x"),
        ("RENAME from q", "x"),
        ("RPOPLPUSH from q", "x"),
        ("EVAL", "rust"),
    ] {
        client.ask("DEL from");
        client.ask("RPUSH from x");
        let [mut blocked] = block_clients(&served, ["BLPOP q 0"]);
        if fill == "EVAL" {
            let push = |queue: &mut dd_extension::types::ListEdit<'_, Vec<u8>>| {
                queue.push_back(&b"rust"[..]);
            };
            served.store.update(&QUEUE, push).unwrap();
        } else {
            client.ask(fill);
        }
        assert_eq!(blocked.reply(), format!(r#"*["q", "{taken}"]"#), "{fill}");
    }
    // An element moved by one blocked client unblocks the next.
    let [mut last, mut mover] =
        block_clients(&served, ["BLPOP end 0", "BLMOVE q end LEFT RIGHT 0"]);
    client.ask("MULTI");
    client.ask("SET q text");
    client.ask("DEL q");
    client.ask("RPUSH q far");
    client.ask("EXEC");
    assert_eq!(mover.reply(), r#""far""#);
    assert_eq!(last.reply(), r#"*["end", "far"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_unblock_wakes_a_blocked_client() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let mut blocked = served.connect();
    let id = blocked.ask("CLIENT ID").replace(':', "");
    assert_eq!(client.ask(&format!("CLIENT UNBLOCK {id}")), ":0");
    for (how, reply) in [
        ("", "*nothing"),
        ("TIMEOUT", "*nothing"),
        ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"),
    ] {
        blocked.send(b"BZMPOP 0 1 z MIN\r\n");
        wait_until_blocked(served.address(), 1);
        assert_eq!(client.ask(&format!("CLIENT UNBLOCK {id} {how}")), ":1");
        assert_eq!(blocked.reply(), reply);
    }
    assert_eq!(client.ask("ZADD z 1 a 2 b"), ":2");
    assert_eq!(blocked.ask("BZMPOP 0 1 z MAX"), r#"*["z", *[*["b", "2"]]]"#);
}

/// A blocking pop sends the same notifications as if the element had already been there.
#[tokio::test(flavor = "multi_thread")]
async fn blocking_pops_send_pop_notifications() {
    let served = Served::alone().await;
    let [mut client, mut subscriber] = [(); 2].map(|()| served.connect());
    client.ask("CONFIG SET notify-keyspace-events Elzt");
    subscriber.ask("PSUBSCRIBE *");
    let [mut blocked] = block_clients(&served, ["BRPOP l 0"]);
    for command in [
        "RPUSH l 1",
        "RPUSH l 2 3 4",
        "BLPOP l 0",
        "LMPOP 1 l RIGHT",
        "BLMOVE l m LEFT RIGHT 0",
        "ZADD z 1 a 2 b 3 c",
        "BZPOPMIN z 0",
        "BZMPOP 0 1 z MAX",
        "XADD s 1 a 1",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XDEL s 1",
    ] {
        client.ask(command);
    }
    blocked.reply();
    let events = [
        "rpush l",
        "rpop l",
        "rpush l",
        "lpop l",
        "rpop l",
        "lpop l",
        "rpush m",
        "zadd z",
        "zpopmin z",
        "zpopmax z",
        "xadd s",
        "xgroup-create s",
        "xgroup-createconsumer s",
        "xdel s",
    ];
    for event in events {
        let (event, name) = event.split_once(' ').unwrap();
        let expected = format!(r#"*["pmessage", "*", "__keyevent@0__:{event}", "{name}"]"#);
        assert_eq!(subscriber.reply(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_resp3_client_receives_messages() {
    let served = Served::alone().await;
    let [mut client, mut blocked] = [(); 2].map(|()| served.connect());
    blocked.ask("HELLO 3");
    blocked.ask("SUBSCRIBE news");
    blocked.send(b"BLPOP q 0\r\n");
    wait_until_blocked(served.address(), 1);
    assert_eq!(client.ask("PUBLISH news hello"), ":1");
    assert_eq!(blocked.reply(), r#">["message", "news", "hello"]"#);
    client.ask("RPUSH q 1");
    assert_eq!(blocked.reply(), r#"*["q", "1"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_stays_blocked_when_a_key_gets_another_type() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let [mut blocked, mut mover] = block_clients(&served, ["BLPOP a b 0", "BRPOPLPUSH from a 0"]);
    client.ask("SET a text");
    client.ask("RPUSH b 1");
    assert_eq!(blocked.reply(), r#"*["b", "1"]"#);
    client.ask("RPUSH from 1");
    assert!(mover.reply().starts_with("-WRONGTYPE"));
    assert_eq!(client.ask("LRANGE from 0 -1"), r#"*["1"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnected_client_consumes_no_element() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let [gone, mut stays] = block_clients(&served, ["BLPOP q 0", "BLPOP q 0"]);
    drop(gone);
    wait_until_blocked(served.address(), 1);
    client.ask("RPUSH q 1 2");
    assert_eq!(stays.reply(), r#"*["q", "1"]"#);
    assert_eq!(client.ask("LRANGE q 0 -1"), r#"*["2"]"#);
    // A client whose `BLPOP` timed out does not consume a later element, and continues with its
    // pipelined commands.
    client.send(b"BLPOP other 0.01\r\nRPUSH other 3\r\nLLEN other\r\n");
    assert_eq!(
        [client.reply(), client.reply(), client.reply()],
        ["*nothing", ":1", ":1"]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn remote_pushes_unblock_clients() {
    let nodes = Served::three().await;
    let [mut first, mut second] = block_clients(&nodes[0], ["BLPOP q 0", "BLPOP q 0"]);
    nodes[1].connect().ask("RPUSH q 1");
    assert_eq!(first.reply(), r#"*["q", "1"]"#);
    nodes[2].connect().ask("RPUSH q 2");
    assert_eq!(second.reply(), r#"*["q", "2"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_does_not_wait_for_the_end_of_a_long_pipeline() {
    // The pipeline is short enough for the server to receive it in a single read.
    const COMMANDS: usize = 100;
    let served = Served::alone().await;
    let [mut client, mut other] = [(); 2].map(|()| served.connect());
    // Each script runs for 2 ms.
    let script =
        b"local e = os.clock() + 0.002 while os.clock() < e do end return redis.call('INCR', 'n')";
    client.send(&request(&[b"EVAL", script, b"0"]).repeat(COMMANDS));
    assert_eq!(client.reply(), ":1");
    let done = other.ask("GET n");
    let done: usize = done.trim_matches('"').parse().unwrap();
    assert!(
        done < COMMANDS,
        "the whole pipeline ran before the first reply"
    );
    (2..=COMMANDS).for_each(|n| assert_eq!(client.reply(), format!(":{n}")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_client_takes_from_its_first_key_when_several_fill_at_once() {
    let nodes = Served::three().await;
    // The first key sorts last in one case, and first in the other.
    for (first, second) in [("high", "default"), ("critical", "low")] {
        for (pop, push) in [("BRPOP", "RPUSH {} job"), ("BZPOPMIN", "ZADD {} 1 job")] {
            for producer in &nodes[..2] {
                let [mut worker] = block_clients(&nodes[0], [&format!("{pop} {first} {second} 0")]);
                let mut producer = producer.connect();
                producer.ask("MULTI");
                producer.ask(&push.replace("{}", second));
                producer.ask(&push.replace("{}", first));
                producer.ask("EXEC");
                let reply = worker.reply();
                assert!(reply.starts_with(&format!("*[\"{first}\"")), "{reply}");
                worker.ask(&format!("DEL {second}"));
                assert_eq!(worker.ask("WAIT 2 0"), ":2");
            }
        }
    }
}

#[test]
fn a_blocked_client_prefers_a_key_whose_change_is_not_reported_yet() {
    const HIGH: Key<RedisList> = Key::new("high");
    // The store's task, which reports changes, only runs inside `block_on`.
    let idle = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let mut node = idle.block_on(Served::alone());
    let running = tokio::runtime::Runtime::new().unwrap();
    let server = RedisServer::serve(
        node.store.clone(),
        "127.0.0.1:0".parse().unwrap(),
        patient(),
    );
    node.redis = running.block_on(server).unwrap();
    for commands in [
        // The next client gets the key that the first one passes over.
        ["BLPOP high low 0", "BLPOP low 0"],
        ["BLMPOP 0 3 none high low LEFT", "BRPOP high low 0"],
        // A client does not overtake another to get its first key.
        ["BLPOP high 0", "BLPOP high low 0"],
    ] {
        let workers = block_clients(&node, commands);
        node.store
            .update(&HIGH, |list| list.push_back(&b"job"[..]))
            .unwrap();
        assert_eq!(node.connect().ask("RPUSH low job"), ":1");
        for (mut worker, key) in workers.into_iter().zip(["high", "low"]) {
            let reply = worker.reply();
            assert!(
                reply.starts_with(&format!("*[\"{key}\"")),
                "{commands:?}: {reply}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_consumer_fails_when_its_stream_is_replaced() {
    let node = Served::alone().await;
    let mut client = node.connect();
    client.ask("XGROUP CREATE s g $ MKSTREAM");
    let [mut consumer] = block_clients(&node, ["XREADGROUP GROUP g c BLOCK 0 STREAMS s >"]);
    client.ask("SET s text");
    assert!(consumer.reply().starts_with("-WRONGTYPE"));
}

mod slow {
    use super::*;

    /// Each job is delivered once, even though workers keep connecting, blocking and disconnecting.
    #[tokio::test(flavor = "multi_thread")]
    async fn each_element_is_popped_once() {
        const JOBS: usize = 2_000;
        let served = Served::alone().await;
        let workers: Vec<_> = (0..4)
            .map(|_| {
                let mut client = served.connect();
                std::thread::spawn(move || {
                    let mut done: Vec<usize> = Vec::new();
                    loop {
                        let reply = client.ask("BLPOP jobs 0");
                        let job = reply.split('"').nth(3).unwrap().to_owned();
                        match job.parse() {
                            Ok(job) => done.push(job),
                            Err(_) => return done,
                        }
                    }
                })
            })
            .collect();
        let mut client = served.connect();
        for job in 0..JOBS {
            client.ask(&format!("RPUSH jobs {job}"));
        }
        client.ask("RPUSH jobs end end end end");
        let done = workers.into_iter().map(|worker| worker.join().unwrap());
        let done: Vec<Vec<usize>> = done.collect();
        assert!(done.iter().all(|jobs| jobs.is_sorted()));
        let mut all = done.concat();
        all.sort_unstable();
        assert!(all.into_iter().eq(0..JOBS));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn number_of_blocked_keys_is_limited() {
        let served = Served::alone().await;
        let command = |names: &str| {
            let command = format!("BLPOP{names} 0");
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            crate::client::request(&words)
        };
        // Spread the keys over several clients. A single command with all of them takes seconds in a
        // debug build, which the node would treat as a stall.
        const CLIENTS: usize = 200;
        let mut workers = Vec::new();
        for index in 0..CLIENTS {
            let numbers = (index..MAX_WAITED).step_by(CLIENTS);
            let names: String = numbers.map(|n| format!(" {n}")).collect();
            let mut worker = served.connect();
            worker.send(&command(&names));
            workers.push(worker);
            wait_until_blocked(served.address(), workers.len());
        }
        let mut client = served.connect();
        client.send(&command(" q"));
        assert_eq!(
            client.reply(),
            "-ERR too many keys have blocked clients: try again later"
        );
        client.ask("RPUSH 77 x");
        assert_eq!(workers[77 % CLIENTS].reply(), r#"*["77", "x"]"#);
        client.send(&command(" q"));
        wait_until_blocked(served.address(), CLIENTS);
    }
}
