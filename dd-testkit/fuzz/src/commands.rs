//! The arguments of Redis commands, on a new store in virtual time.
//!
//! Each line is a command, with spaces between its arguments. The target encodes it as RESP, so
//! that a mutation does not have to adjust the lengths.

use std::time::Duration;

use dd_host::inherit;
use dd_redis::serve_in_memory;
use dd_store::{Cluster, DistributedData, MaxMemory, StoreConfig};
use dd_test_host::SimHost;
use dd_testkit::MemoryNetwork;
use dd_testkit::net::{cluster, node};
use dd_testkit::redis::request;
use tokio::io::{AsyncWriteExt, copy, duplex, sink};
use tokio::time::timeout;

/// The store's memory limit in bytes, which keeps valid commands below the fuzzer's.
const MAX_MEMORY: u64 = 32 << 20;
/// The virtual time for which a command may block.
const PATIENCE: Duration = Duration::from_secs(1);
/// The capacity of the connection in bytes.
const CAPACITY: usize = 1 << 20;

/// Commands that create a key, and commands to try after them. Semicolons separate both.
const SESSIONS: &[(&str, &str)] = &[
    (
        "SET k 10",
        "SET k v EX 9 XX GET;SET k v PXAT 1900000000000;SETEX k 9 v;GETEX k PX 9;APPEND k x;\
         GETRANGE k 0 -1;SETRANGE k 3 x;INCRBY k 9223372036854775807;DECRBY k -9223372036854775808;\
         INCRBYFLOAT k 1.5e3;MSETNX a 1 b 2;MGET k a;SETBIT k 9 1;GETBIT k 9;BITCOUNT k 0 -1 BIT;\
         BITPOS k 1 0 -1 BYTE;BITOP XOR d k a;BITFIELD k OVERFLOW SAT INCRBY i8 #1 9 SET u4 0 1;\
         EXPIRE k 9 GT;PEXPIREAT k 1900000000000;TTL k;KEYS [a-k]*;SCAN 0 MATCH * COUNT 9 TYPE set;\
         RENAME k d;COPY k d DB 1 REPLACE;MOVE k 1;DUMP k;RESTORE k 0 x REPLACE ABSTTL IDLETIME 1;\
         OBJECT ENCODING k;MEMORY USAGE k SAMPLES 1;CL.THROTTLE t 9 3 60 1;FLUSHALL ASYNC",
    ),
    (
        "PFADD k a b",
        "PFCOUNT k d;PFMERGE d k;GET k;SETRANGE k 17 x",
    ),
    (
        "SADD k a b 3",
        "SSCAN k 0 COUNT 1;SPOP k 2;SRANDMEMBER k -4;SMOVE k d a;SINTERCARD 2 k k LIMIT 1;\
         SUNIONSTORE d k a;SDIFF k a;SORT k BY w*->f LIMIT 0 2 GET # ALPHA DESC STORE d",
    ),
    (
        "HSET k a 1 b x",
        "HINCRBY k a 2;HINCRBYFLOAT k a 0.5;HRANDFIELD k -3 WITHVALUES;HSCAN k 0 MATCH a*;\
         HSETEX k FNX FIELDS 1 c 1;HDEL k a;HGETALL k",
    ),
    (
        "RPUSH k a b a",
        "LPOP k 2;LRANGE k 0 -1;LINDEX k -1;LSET k 1 x;LINSERT k BEFORE b x;LREM k -1 a;\
         LTRIM k 1 -1;LPOS k a RANK -1 COUNT 2 MAXLEN 9;LMOVE k k LEFT RIGHT;\
         LMPOP 2 d k LEFT COUNT 2;BLPOP d 0.1;BLMOVE k d RIGHT LEFT 1;BLMPOP 1 1 d RIGHT",
    ),
    (
        "ZADD k 1 a 2 b inf c",
        "ZADD k XX GT CH INCR 1 a;ZINCRBY k -1 a;ZCOUNT k (1 +inf;ZLEXCOUNT k [a +;\
         ZRANGE k 9 (0 BYSCORE REV LIMIT 0 2 WITHSCORES;ZRANGE k 0 -1;ZRANGEBYLEX k - (c LIMIT 1 1;\
         ZRANK k b WITHSCORE;ZPOPMAX k 2;ZREMRANGEBYRANK k 0 1;ZRANGESTORE d k 0 1;\
         ZRANDMEMBER k -3 WITHSCORES;ZMPOP 1 k MIN COUNT 2;BZPOPMIN d 0.1;ZINTERCARD 1 k LIMIT 1;\
         ZUNIONSTORE d 2 k k WEIGHTS 1 0 AGGREGATE MAX;ZDIFF 2 k d;ZSCAN k 0",
    ),
    (
        "XADD k 1-1 f v;XADD k 2-1 f v;XGROUP CREATE k g 0;XREADGROUP GROUP g c COUNT 1 STREAMS k >",
        "XADD k MAXLEN ~ 1 LIMIT 9 * f v;XADD k 18446744073709551615-* f v;XTRIM k MINID 2;\
         XDEL k 1-1;XSETID k 9-9 ENTRIESADDED 9 MAXDELETEDID 1-1;XREVRANGE k + (1-1 COUNT 1;\
         XREAD COUNT 1 BLOCK 9 STREAMS k $;XREADGROUP GROUP g c NOACK STREAMS k 0;XACK k g 1-1;\
         XPENDING k g IDLE 0 - + 9 c;XCLAIM k g d 0 1-1 IDLE 1 TIME 1 RETRYCOUNT 2 FORCE LASTID 2;\
         XAUTOCLAIM k g d 0 0 COUNT 1 JUSTID;XGROUP SETID k g $ ENTRIESREAD 1;DUMP k;\
         XGROUP DELCONSUMER k g c;XINFO STREAM k FULL COUNT 1;XINFO GROUPS k;XINFO CONSUMERS k g",
    ),
    (
        "HELLO 3 SETNAME n",
        "PSUBSCRIBE c*;SSUBSCRIBE c;PUBLISH c m;PUBSUB NUMSUB c;AUTH u p;SELECT 1;WAIT 1 9;\
         WAITAOF 0 0 9;CLIENT LIST ID 1;CLIENT KILL ID 2 SKIPME no;CLIENT PAUSE 9 WRITE;\
         CLIENT UNBLOCK 1 ERROR;CLIENT TRACKING on REDIRECT 1 BCAST PREFIX k;CLIENT REPLY SKIP;\
         CLIENT SETINFO lib-name x;INFO server;COMMAND GETKEYS EVAL x 1 k;COMMAND INFO get;\
         CONFIG GET max*;CONFIG SET notify-keyspace-events KEA;SLOWLOG GET 1;ACL GENPASS 9;\
         ACL DRYRUN default GET k;ACL LOG 1;ACL CAT set;SCRIPT EXISTS 0;FCALL f 0;RESET",
    ),
    ("WATCH k;MULTI;INCR k", "EXEC;DISCARD"),
    (
        "SET k 1",
        "EVAL return{redis.call('get',KEYS[1]),unpack(ARGV,1,2)} 1 k a;\
         EVAL return(cjson.encode(cjson.decode(ARGV[1]))) 0 {\"a\":[1.5e3,\"\\u00e9\",null]};\
         EVAL return{cmsgpack.unpack(cmsgpack.pack({1,a=ARGV})..ARGV[1])} 0 a;\
         EVAL return{struct.unpack(ARGV[1],struct.pack(ARGV[1],1,2,'ab','c'))} 0 >!4i3dc2s;\
         EVAL return{ARGV[1]:gsub(ARGV[2],ARGV[3])} 0 a(b)c (%a-)%b()[^x]?%f[%z]() %1;\
         EVAL return(ARGV[1]:format(1,2,'s')) 0 %5d%-.3f%q",
    ),
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let sessions = SESSIONS.iter().flat_map(|(setup, commands)| {
        let commands = commands.split(';');
        commands.map(move |command| format!("{setup};{command}").replace(';', "\n"))
    });
    sessions.map(String::into_bytes).collect()
}

/// Encodes each line of `lines` as a request.
pub(crate) fn encode(lines: &[u8]) -> Vec<u8> {
    let lines = lines.split(|byte| *byte == b'\n');
    lines
        .flat_map(|line| request(&Vec::from_iter(line.split(|byte| *byte == b' '))))
        .collect()
}

/// Sends `requests` to a new server, and checks that it keeps running.
pub(crate) fn serve(requests: &[u8]) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    runtime.expect("the runtime starts").block_on(async {
        SimHost::new(1).run(serve_on_host(requests)).await;
    });
}

async fn serve_on_host(requests: &[u8]) {
    let transport = Box::new(MemoryNetwork::new().transport(node("a")));
    let cluster = Cluster::with_transport(cluster(), node("a"), Vec::new(), transport);
    let cluster = cluster.expect("the cluster is valid");
    let mut config = StoreConfig::default();
    config.max_memory = Some(MaxMemory::new(MAX_MEMORY));
    let data = DistributedData::new();
    let store = data
        .start(&cluster, config)
        .await
        .expect("the store starts");
    store.ready().await.expect("a single node is ready");
    let (listener, incoming) = tokio::sync::mpsc::channel(1);
    let server = tokio::spawn(inherit(serve_in_memory(store, incoming)));

    let (mut client, stream) = duplex(CAPACITY);
    listener.send(stream).await.expect("the server listens");
    let requests = [requests, b"QUIT\r\n"].concat();
    client.write_all(&requests).await.expect("the requests fit");
    if let Ok(read) = timeout(PATIENCE, copy(&mut client, &mut sink())).await {
        read.expect("the replies can be read");
    }
    assert!(!server.is_finished(), "the server stopped");
}

pub(crate) fn run(input: &[u8]) {
    serve(&encode(input));
}
