//! A client that needs too much memory fails on its own, and other clients are not affected.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dd_extension::redis::{MAX_POSITION_BYTES, serve_in_memory};
use dd_extension::{Cluster, DistributedData, MaxMemory, NodeId, Store, StoreConfig};
use dd_host::{Host, inherit};
use dd_store::by_bytes::Reclaimable;
use dd_test_host::SimHost;
use dd_testkit::MemoryNetwork;
use tokio::io::{
    AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, DuplexStream, copy_bidirectional,
    duplex,
};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::sleep;

use crate::client::{Client, request};
use crate::growth::{add_pairs, index_bytes};
use crate::served::Served;

const KB: usize = 1000;
const MB: usize = 1000 * KB;
/// The ceiling on resident memory, in bytes. Threads that run long scripts see the real size of
/// this process instead of the simulated one, so the ceiling must be far above that.
const CEILING: u64 = 1_000_000_000_000;
const NO_ROOM: &str = "-OOM this node has too little free memory";
const TOO_MUCH_DATA: &str = "-OOM command not allowed when it would take used memory past";
const MESSAGES_FULL: &str = "-OOM the messages of the last 15 seconds";

pub(crate) struct Node {
    host: Arc<SimHost>,
    store: Store,
    incoming: Sender<DuplexStream>,
    address: SocketAddr,
    _running: (Cluster, DistributedData),
}

impl Node {
    pub(crate) async fn alone(limit: usize) -> Self {
        let [node] = Self::cluster(["a"], limit).await;
        node
    }

    async fn cluster<const N: usize>(names: [&str; N], limit: usize) -> [Self; N] {
        Self::cluster_on(&MemoryNetwork::new(), names, limit).await
    }

    async fn cluster_on<const N: usize>(
        network: &MemoryNetwork,
        names: [&str; N],
        limit: usize,
    ) -> [Self; N] {
        let ids: [NodeId; N] = names.map(|name| name.parse().unwrap());
        let mut nodes = Vec::new();
        for id in &ids {
            let host = SimHost::new(nodes.len() as u64);
            // Threads that run long scripts read the real clock.
            host.set_time(SystemTime::now());
            let start = async {
                let peers = ids.iter().map(|id| (id.clone(), id.to_string())).collect();
                let transport = Box::new(network.transport(id.clone()));
                let name = "shop".parse().unwrap();
                let cluster = Cluster::with_transport(name, id.clone(), peers, transport);
                Self::start(cluster.unwrap(), Arc::clone(&host), limit).await
            };
            nodes.push(host.run(start).await);
        }
        for node in &nodes {
            node.store.ready().await.unwrap();
        }
        nodes.try_into().ok().unwrap()
    }

    async fn start(cluster: Cluster, host: Arc<SimHost>, limit: usize) -> Self {
        let mut config = StoreConfig::default();
        config.max_memory = Some(MaxMemory::new(limit as u64).with_ceiling(CEILING));
        let dd = DistributedData::new();
        let store = dd.start(&cluster, config).await.unwrap();
        let (incoming, streams) = channel(16);
        tokio::spawn(inherit(serve_in_memory(store.clone(), streams)));
        // Only the in-memory Redis server sees the simulated memory, so proxy TCP connections to
        // it.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, server) = (listener.local_addr().unwrap(), incoming.clone());
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                let (mut near, far) = duplex(64 * KB);
                server.send(far).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut socket, &mut near).await });
            }
        });
        Self {
            host,
            store,
            incoming,
            address,
            _running: (cluster, dd),
        }
    }

    /// Starts two nodes that each know of a subscriber to `news` on the other, so that they have to
    /// store its messages. Also returns those subscribers.
    async fn with_subscribers(limit: usize) -> ([Self; 2], [DuplexStream; 2]) {
        let nodes = Self::cluster(["a", "b"], limit).await;
        let subscribe = b"SUBSCRIBE news\r\n";
        let subscribers = [
            nodes[0].stalled(subscribe).await,
            nodes[1].stalled(subscribe).await,
        ];
        for node in &nodes {
            let mut count = String::new();
            while !count.ends_with(":2\r\n+OK\r\n") {
                sleep(Duration::from_millis(5)).await;
                count.clear();
                let mut client = node.stalled(b"PUBSUB NUMSUB news\r\nQUIT\r\n").await;
                client.read_to_string(&mut count).await.unwrap();
            }
        }
        (nodes, subscribers)
    }

    pub(crate) fn connect(&self) -> Client {
        Client::connect(self.address)
    }

    /// Connects a client that sends `commands` and never reads.
    pub(crate) async fn stalled(&self, commands: &[u8]) -> DuplexStream {
        let (mut near, far) = duplex(KB);
        self.incoming.send(far).await.unwrap();
        near.write_all(commands).await.unwrap();
        near
    }

    async fn set_resident(&self, bytes: u64) {
        self.host.set_resident_memory(bytes);
        // Wait until the store's cached reading of the resident memory has expired.
        sleep(Duration::from_millis(20)).await;
    }

    /// Makes reservations of more than `bytes` fail.
    async fn leave_room(&self, bytes: usize) {
        self.set_resident(CEILING / 100 * 80 - bytes as u64).await;
    }

    fn data(&self) -> usize {
        self.store.by_bytes().memory_in_use().unwrap() as usize
    }
}

fn set(client: &mut Client, key: &str, len: usize) -> String {
    client.ask_bytes(&[b"SET", key.as_bytes(), &vec![b'x'; len]])
}

fn publish(client: &mut Client, len: usize) -> String {
    client.ask_bytes(&[b"PUBLISH", b"news", &vec![b'x'; len]])
}

#[track_caller]
fn assert_starts(reply: &str, start: &str) {
    assert!(reply.starts_with(start), "{reply:.200}");
}

/// Stores a set, a sorted set, a list and a hash, each with 400 elements of 1 kB, and a string of
/// the same size.
fn store_collections(client: &mut Client) {
    for n in 0..400 {
        let element = format!("{n:01000}");
        for command in ["SADD set", "ZADD zset 1", "RPUSH list", "HSET hash"] {
            let value = if command == "HSET hash" { "v" } else { "" };
            client.send(format!("{command} {element} {value}\r\n").as_bytes());
        }
    }
    (0..1600).for_each(|_| assert_starts(&client.reply(), ":"));
    assert_eq!(set(client, "string", 400 * KB), "+OK");
}

/// Waits until `CLIENT LIST` satisfies `is_done`.
async fn wait_for_clients(client: &mut Client, is_done: impl Fn(&str) -> bool) {
    for _ in 0..2000 {
        if is_done(&client.ask("CLIENT LIST")) {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("{}", client.ask("CLIENT LIST"));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_commands_fail_without_effect_and_small_ones_succeed() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    store_collections(&mut client);
    client.ask("SETBIT sparse 100000000 1");
    node.leave_room(0).await;
    let before = node.store.status().unwrap().replica.fingerprint;
    for command in [
        "GET string",
        "MGET string string",
        "SMEMBERS set",
        "HGETALL hash",
        "LRANGE list 0 -1",
        "LPOP list 400",
        "LMPOP 1 list LEFT COUNT 400",
        "SPOP set 400",
        "GETDEL string",
        "SRANDMEMBER set -100000",
        "ZUNIONSTORE to 1 zset",
        "ZRANGESTORE to zset 0 -1",
        "SUNIONSTORE to set",
        "SORT list ALPHA LIMIT 0 1",
        "SORT list ALPHA STORE to",
        "COPY hash to",
        "RENAME list to",
        "COPY sparse to",
        "DUMP set",
        "APPEND string x",
        "SETRANGE to 10000000 x",
        "BITOP NOT to sparse",
        "GETRANGE sparse 0 -1",
        "INCR sparse",
        "EVAL \"redis.call('DEL', 'set') return redis.pcall('GET', 'string') and 1\" 0",
    ] {
        let command = command.replace("1x", &format!("{:01000}", 1));
        let reply = client.ask(&command);
        assert!(reply.starts_with(NO_ROOM), "{command:.100}: {reply:.100}");
    }
    for (command, reply) in [
        ("MULTI", "+OK"),
        ("DEL set", "+QUEUED"),
        ("GET string", "+QUEUED"),
        ("EXEC", NO_ROOM),
    ] {
        assert_starts(&client.ask(command), reply);
    }
    assert_eq!(node.store.status().unwrap().replica.fingerprint, before);

    // A large pipeline is accepted as long as each of its commands is small.
    let small = request(&[b"SET", b"small", &[b'x'; 10 * KB]]);
    client.send(&[&small.repeat(100)[..], b"GET string\r\nDEL set hash\r\n"].concat());
    (0..100).for_each(|_| assert_eq!(client.reply(), "+OK"));
    assert_starts(&client.reply(), NO_ROOM);
    assert_eq!(client.reply(), ":2");
    assert_eq!(
        client.ask("EVAL \"return redis.call('INCR', 'n')\" 0"),
        ":1"
    );

    node.set_resident(0).await;
    assert_eq!(client.ask("COPY list to"), ":1");
    assert_eq!(client.ask("GET string").len(), 400 * KB + 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_reserves_nine_times_its_size() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    node.leave_room(10 * MB).await;
    assert_eq!(set(&mut client, "a", 950 * KB), "+OK");
    assert_starts(&set(&mut client, "b", 1050 * KB), NO_ROOM);
    // All writes of a transaction count towards its memory needs, even if they overwrite each
    // other.
    client.ask("MULTI");
    (0..15).for_each(|_| assert_eq!(set(&mut client, "b", 100 * KB), "+QUEUED"));
    assert_starts(&client.ask("EXEC"), NO_ROOM);
    assert_eq!(client.ask("EXISTS b"), ":0");
}

#[tokio::test(flavor = "multi_thread")]
async fn input_that_a_connection_keeps_is_reserved() {
    let node = Node::alone(100 * MB).await;
    node.leave_room(0).await;
    let name = |n: u8| vec![n; 100 * KB];
    for (first, command) in [("MULTI", "GET"), ("PING", "WATCH"), ("PING", "SUBSCRIBE")] {
        let mut client = node.connect();
        client.ask(first);
        let replies = [2, 3, 4].map(|n| client.ask_bytes(&[command.as_bytes(), &name(n)]));
        assert!(!replies[1].starts_with('-'), "{command}");
        assert_starts(&replies[2], NO_ROOM);
        if first == "MULTI" {
            assert_starts(&client.ask("EXEC"), "-EXECABORT");
        }
    }
    let mut client = node.connect();
    client.try_send(&request(&[b"EXISTS", &vec![b'x'; MB]]));
    client.try_send(b"QUIT\r\n");
    let replies = client.rest();
    assert!(!replies.contains(":0"), "{replies}");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "only Linux reports resident memory"
)]
async fn a_script_gets_only_the_memory_that_the_node_can_spare() {
    let served = Served::alone_within(MaxMemory::new(100_000_000).with_ceiling(1)).await;
    let mut client = served.connect();
    for script in [
        "return #string.rep('x', 5e6)",
        "local s = 'x' for n = 1, 23 do s = s .. s end return #s",
        "local t = {} for n = 1, 5e5 do t[n] = n end return #t",
        "local s = string.rep('x', 1e5) local t = {} for n = 1, 50 do t[n] = s end return t",
    ] {
        assert_starts(
            &client.ask_bytes(&[b"EVAL", script.as_bytes(), b"0"]),
            NO_ROOM,
        );
    }
    assert_eq!(
        client.ask("EVAL \"return #string.rep('x', 1e5)\" 0"),
        ":100000"
    );
}

/// Returns a `DUMP` payload of a compressed list with about `runs * 132` elements. Each run of 132
/// elements takes three bytes.
fn compressed_list(runs: usize) -> Vec<u8> {
    // Build the compressed listpack in three parts. The first holds the header and one element, the
    // second repeats that element 132 times per run, and the third holds the end marker.
    let mut packed = vec![7, 0, 0, 0, 0, 0, 0, 1, 1];
    packed.extend([0xe0, 0xff, 1].repeat(runs));
    packed.extend([0, 0xff]);
    let mut payload = vec![18, 1, 2, 0xc3];
    for len in [packed.len(), 9 + 264 * runs] {
        payload.push(0x80);
        payload.extend((len as u32).to_be_bytes());
    }
    payload.extend(packed);
    payload.extend([10, 0]);
    let step = |sum: u64, _| sum >> 1 ^ ((sum & 1) * 0x95ac_9329_ac4b_c9b5);
    let crc = payload
        .iter()
        .fold(0, |sum, byte| (0..8).fold(sum ^ u64::from(*byte), step));
    payload.extend(crc.to_le_bytes());
    payload
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_reserves_for_the_decoded_value() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    node.leave_room(5 * MB).await;
    let mut restore = |runs| {
        client.ask_bytes(&[
            b"RESTORE",
            b"list",
            b"0",
            &compressed_list(runs),
            b"REPLACE",
        ])
    };
    assert_eq!(restore(1), "+OK");
    assert_starts(&restore(300), NO_ROOM);
    assert_eq!(client.ask("LLEN list"), ":133");
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_entries_reserve_for_the_name_of_their_consumer() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    let ids: Vec<String> = (1..=100).map(|n| format!("{n}-0")).collect();
    for id in &ids {
        client.ask(&format!("XADD s {id} f v"));
    }
    let (long, ids) = ("c".repeat(20 * KB), ids.join(" "));
    for (group, consumer) in [("long", &*long), ("short", "ann")] {
        client.ask(&format!("XGROUP CREATE s {group} 0"));
        let read = format!("XREADGROUP GROUP {group} {consumer} STREAMS s >");
        assert_starts(&client.ask(&read), "*[");
    }
    assert_eq!(client.ask("XGROUP CREATE s new 0"), "+OK");
    client.ask(r#"EVAL "redis.call('SET', 'dump', redis.call('DUMP', 's'))" 0"#);
    let before = node.store.status().unwrap().replica.fingerprint;

    node.leave_room(5 * MB).await;
    for command in [
        r#"EVAL "return redis.call('RESTORE', 'to', 0, redis.call('GET', 'dump'))" 0"#.to_owned(),
        format!("XREADGROUP GROUP new {long} STREAMS s >"),
        format!("XREADGROUP GROUP long {long} STREAMS s 0"),
        format!("XCLAIM s short {long} 0 {ids} JUSTID"),
        format!("XAUTOCLAIM s short {long} 0 0 JUSTID"),
    ] {
        let reply = client.ask(&command);
        assert!(reply.starts_with(NO_ROOM), "{command:.30}: {reply:.100}");
        assert_eq!(node.store.status().unwrap().replica.fingerprint, before);
    }
    assert_starts(&client.ask("XREADGROUP GROUP new bob STREAMS s >"), "*[");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_would_take_the_data_far_past_the_limit_is_rolled_back() {
    let node = Node::alone(3 * MB).await;
    let mut client = node.connect();
    store_collections(&mut client);
    assert_eq!(set(&mut client, "filler", 2970 * KB - node.data()), "+OK");
    let before = node.store.status().unwrap().replica.fingerprint;
    for command in [
        "COPY list to",
        "SUNIONSTORE to set",
        "ZUNIONSTORE to 1 zset",
        "SORT list ALPHA STORE to",
        "SETRANGE to 400000 x",
        "BITOP NOT to string",
        // This script only ends if the memory limit is enforced while it runs.
        "EVAL \"for n = 1, 1e9 do redis.call('SETRANGE', n, 50000, 'x') end\" 0",
    ] {
        let reply = client.ask(command);
        assert!(reply.starts_with(TOO_MUCH_DATA), "{command}: {reply}");
    }
    assert_starts(&set(&mut client, "to", 400 * KB), TOO_MUCH_DATA);
    assert_eq!(node.store.status().unwrap().replica.fingerprint, before);
    assert_eq!(
        set(&mut client, "string", 400 * KB),
        "+OK",
        "an overwrite adds nothing"
    );
    assert_eq!(client.ask("RENAME list to"), "+OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_subscriber_is_disconnected_when_its_queue_has_no_room() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    let _subscriber = node.stalled(b"SUBSCRIBE news\r\n").await;
    wait_for_clients(&mut client, |list| list.contains(" sub=1 ")).await;
    node.leave_room(0).await;
    (0..10).for_each(|_| assert_starts(&publish(&mut client, 100 * KB), ":"));
    wait_for_clients(&mut client, |list| !list.contains(" sub=1 ")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_with_large_buffers_are_disconnected_near_the_ceiling() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    set(&mut client, "large", MB);
    set(&mut client, "small", 10 * KB);
    let _large = node.stalled(b"GET large\r\n").await;
    let _small = node.stalled(b"GET small\r\n").await;
    let (large, small) = (" omem=1000012 ", " omem=10010 ");
    wait_for_clients(&mut client, |list| {
        list.contains(large) && list.contains(small)
    })
    .await;
    node.set_resident(CEILING / 100 * 90).await;
    wait_for_clients(&mut client, |list| !list.contains(large)).await;
    assert!(client.ask("CLIENT LIST").contains(small));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_evict_keeps_a_client_connected_near_the_ceiling() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    set(&mut client, "large", 2 * MB);
    set(&mut client, "small", 400 * KB);
    let mut stalled = Vec::new();
    for commands in [
        "CLIENT NO-EVICT ON\r\nCLIENT SETNAME exempt\r\nGET large\r\n",
        "CLIENT NO-EVICT ON\r\nCLIENT NO-EVICT OFF\r\nGET small\r\n",
        "CLIENT NO-EVICT ON\r\nRESET\r\nGET small\r\n",
    ] {
        stalled.push(node.stalled(commands.as_bytes()).await);
    }
    let (large, small) = (" omem=2000", " omem=400");
    wait_for_clients(&mut client, |list| {
        list.contains(large) && list.matches(small).count() == 2
    })
    .await;
    node.set_resident(CEILING / 100 * 90).await;
    wait_for_clients(&mut client, |list| !list.contains(small)).await;
    assert!(client.ask("CLIENT LIST").contains("name=exempt"));
    let stats = client.ask("INFO stats");
    assert!(stats.contains("evicted_clients:") && !stats.contains("evicted_clients:0"));
}

/// Publishes until the node refuses, and returns the number of bytes that it accepted.
fn publish_until_full(client: &mut Client) -> usize {
    for published in 0..200 {
        let reply = publish(client, 10 * KB);
        if !reply.starts_with(':') {
            assert_starts(&reply, MESSAGES_FULL);
            return published * 10 * KB;
        }
    }
    panic!("no message was refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_of_all_nodes_share_a_tenth_of_the_limit() {
    let (nodes, _subscribers) = Node::with_subscribers(10 * MB).await;
    let [mut a, mut b] = nodes.each_ref().map(Node::connect);
    (0..50).for_each(|_| assert_eq!(publish(&mut a, 10 * KB), ":2"));
    assert_eq!(a.ask("WAIT 1 50000"), ":1");
    let accepted = publish_until_full(&mut b);
    assert!((400 * KB..=500 * KB).contains(&accepted), "{accepted}");
    let refusal = publish(&mut b, 10 * KB);
    assert!(
        refusal.contains("up to 58 kB per second, or 88 messages"),
        "{refusal}"
    );
    assert_eq!(set(&mut b, "key", 100 * KB), "+OK");
}

/// Publishes a message of `len` bytes every millisecond. Returns the number of messages that `node`
/// accepted, and its first refusal.
async fn publish_until_refused(node: &Node, len: usize) -> (usize, String) {
    let (near, far) = duplex(64 * KB);
    node.incoming.send(far).await.unwrap();
    let mut stream = BufReader::new(near);
    let command = request(&[b"PUBLISH", b"news", &vec![b'x'; len]]);
    for accepted in 0..5000 {
        stream.write_all(&command).await.unwrap();
        let mut reply = String::new();
        stream.read_line(&mut reply).await.unwrap();
        if reply != ":2\r\n" {
            return (accepted, reply);
        }
        sleep(Duration::from_millis(1)).await;
    }
    panic!("no message was refused");
}

/// The clock is paused, because messages that expire during the test would make room for more.
#[tokio::test(start_paused = true)]
async fn the_rate_that_a_refusal_names_fits() {
    for len in [100, 400, 4 * KB] {
        let (nodes, _subscribers) = Node::with_subscribers(2 * MB).await;
        let (accepted, refusal) = publish_until_refused(&nodes[0], len).await;
        let number_before = |unit: &str| -> usize {
            let (text, _) = refusal.split_once(unit).unwrap();
            text.rsplit(' ').next().unwrap().parse().unwrap()
        };
        let advised = [
            15 * number_before(" kB per") * KB / len,
            number_before(" messages of this"),
        ];
        for messages in advised {
            let fitting = accepted * 2 / 3..=accepted;
            assert!(fitting.contains(&messages), "{accepted}: {refusal}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_of_cursors_and_read_positions_shrink_with_the_limit() {
    for (limit, is_kept) in [(2 * MB, false), (1000 * MB, true)] {
        let node = Node::alone(limit).await;
        let mut client = node.connect();
        assert_eq!(client.ask("MSET a 1 b 2 c 3"), "+OK");
        let mut begin_scan = || {
            let reply = client.ask("SCAN 0 COUNT 1");
            let digits = reply.split('"').nth(1).unwrap().to_owned();
            let next = format!("SCAN {digits} COUNT 1");
            assert!(!client.ask(&next).starts_with('-'));
            next
        };
        let first = begin_scan();
        (0..200).for_each(|_| drop(begin_scan()));
        assert_eq!(!client.ask(&first).starts_with('-'), is_kept);
        let size = node.store.by_bytes().table_size(MAX_POSITION_BYTES);
        assert_eq!(size == MAX_POSITION_BYTES, is_kept);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_do_not_take_a_nearly_full_cluster_over_its_limit() {
    let (nodes, _subscribers) = Node::with_subscribers(4 * MB).await;
    let mut clients = nodes.each_ref().map(Node::connect);
    assert_eq!(set(&mut clients[0], "filler", 3800 * KB), "+OK");
    assert_eq!(clients[0].ask("WAIT 1 50000"), ":1");
    for client in &mut clients {
        assert!(publish_until_full(client) > 0);
        assert_eq!(client.ask("WAIT 1 50000"), ":1");
    }
    for (node, client) in nodes.iter().zip(&mut clients) {
        assert!(node.data() < 4 * MB);
        assert_eq!(client.ask("SET key value"), "+OK");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_publish_rolls_back_its_script() {
    let (nodes, _subscribers) = Node::with_subscribers(MB).await;
    let mut client = nodes[0].connect();
    assert_eq!(client.ask("RPUSH jobs job"), ":1");
    let script = b"redis.call('LPOP', 'jobs') redis.call('PUBLISH', 'news', ARGV[1])";
    let reply = client.ask_bytes(&[b"EVAL", script, b"0", &vec![b'x'; 200 * KB]]);
    assert_starts(&reply, MESSAGES_FULL);
    assert_eq!(client.ask("LLEN jobs"), ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_stream_read_skips_no_late_entries() {
    let network = MemoryNetwork::new();
    let [a, b] = Node::cluster_on(&network, ["a", "b"], 100 * MB).await;
    let (mut reader, mut writer) = (a.connect(), b.connect());
    network.cut(a.store.node(), b.store.node());
    let large = vec![b'x'; 400 * KB];
    writer.ask_bytes(&[b"XADD", b"s", b"1-0", b"late", &large]);
    reader.ask("XADD s 9-0 early x");
    assert!(reader.ask("XREAD STREAMS s 0").contains("9-0"));
    network.heal(a.store.node(), b.store.node());
    assert_eq!(writer.ask("WAIT 1 50000"), ":1");

    a.leave_room(KB).await;
    assert_starts(&reader.ask("XREAD STREAMS s 9-0"), NO_ROOM);
    a.set_resident(0).await;
    assert!(reader.ask("XREAD STREAMS s 9-0").contains("late"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_sorted_set_can_be_drained_until_memory_is_critical() {
    let node = Node::alone(100 * MB).await;
    let mut client = node.connect();
    store_collections(&mut client);
    node.set_resident(CEILING).await;
    assert_starts(&client.ask("ZPOPMIN zset"), NO_ROOM);
    node.leave_room(KB).await;
    assert_starts(&client.ask("ZPOPMIN zset"), "*[");
}

/// Acts as a cache that takes up all of the simulated resident memory, and frees it on demand.
struct Cache(Arc<SimHost>);

impl Reclaimable for Cache {
    fn reclaim(&self) -> bool {
        let freed = self.0.resident_memory();
        self.0.set_resident_memory(0);
        freed > 0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn caches_are_cleared_before_anything_is_refused() {
    let node = Node::alone(100 * MB).await;
    let cache = Arc::new(Cache(Arc::clone(&node.host)));
    node.store.by_bytes().register_cache(&cache);
    let mut client = node.connect();
    add_pairs(&mut client, "ZADD z", 100);
    let script = b"return #('x'):rep(5000000)";
    let large = vec![b'x'; MB];
    let cases: [(u64, &[&[u8]], &str); 3] = [
        (95, &[b"SET", b"a", b"b"], "+OK"),
        (80, &[b"SET", b"a", &large], "+OK"),
        (80, &[b"EVAL", script, b"0"], ":5000000"),
    ];
    for (percent, command, reply) in cases {
        client.ask("ZRANGE z 0 0");
        assert!(index_bytes(&mut client) > 0);
        node.set_resident(CEILING / 100 * percent).await;
        assert_eq!(client.ask_bytes(command), reply);
        assert_eq!(index_bytes(&mut client), 0);
    }
}
