//! Differential test: random commands must get the same replies from this server and a real Redis.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dd_testkit::Rng;
use dd_testkit::redis::Redis;

use crate::client::Client;
use crate::replies::is_same_time;
use crate::served::Served;

/// Command templates. A word in braces is a placeholder from `PLACEHOLDERS`. Everything after a `?`
/// is optional, and a leading `~` marks a reply whose elements are unordered.
const COMMANDS: &str = "
GET {key}
~MGET {key} {key}
STRLEN {key}
GETRANGE {key} {place} {place}
SUBSTR {key} {place} {place}
SET {key} {value} ?{set}
SET {key} {value} {set} {set}
SET {text} {value} EX {seconds} ?{set}
SETNX {key} {value}
SETEX {text} {seconds} {value}
MSET {key} {value} {key} {value}
MSETNX {key} {value} {key} {value}
GETSET {key} {value}
GETDEL {key}
GETEX {text} ?PERSIST
GETEX {text} EX {seconds}
GET {text}
INCR {text}
DEL {text}
SET {text} {value} KEEPTTL
RENAME {text} {text}
APPEND {key} {value}
SETRANGE {key} {place} {value}
INCR {key}
DECR {key}
INCRBY {key} {number}
DECRBY {key} {number}
SET {key} 9223372036854775807
EVAL return{redis.call(ARGV[1],KEYS[1]),redis.call(ARGV[2],KEYS[1])} 1 {text} incr strlen
EVAL redis.call(ARGV[1],KEYS[1],ARGV[2]) 1 {text} set {value}
SET {sum} {value}
INCRBYFLOAT {sum} {float}
GET {sum}
DEL {key} ?{key}
EXISTS {key} {key}
TOUCH {key} {key}
TYPE {key}
EXPIRE {text} {seconds} ?{exists}
EXPIRE {text} 1000 ?{exists}
EXPIREAT {text} 4102444800 ?{expire}
PERSIST {text}
TTL {text}
EXPIRETIME {text}
EXPIREAT {key} 4102448400 ?{expire}
EXPIRE {key} -1 ?{expire}
EXPIRE {key} 1000 ?{exists}
TTL {key}
PERSIST {key}
SET {key} {value} KEEPTTL
~KEYS *
~SCAN 0 COUNT 1000
DBSIZE
RENAME {key} {key}
RENAMENX {key} {key}
COPY {key} {key} ?REPLACE
SELECT {db}
SELECT {db}
MOVE {key} {db}
MOVE {text} {db}
COPY {key} {key} DB {db} ?REPLACE
COPY {stream} {stream} DB {db} ?REPLACE
FLUSHDB
OBJECT ENCODING none
SADD {key} {member} ?{member} {member}
SREM {key} {member} ?{member}
~SMEMBERS {key}
SISMEMBER {key} {member}
SMISMEMBER {key} {member} {member}
SCARD {key}
~SSCAN {key} 0 COUNT 1000
SMOVE {key} {key} {member}
~SINTER {key} {key}
~SUNION {key} {key}
~SDIFF {key} {key}
SINTERSTORE {key} {key} {key}
SUNIONSTORE {key} {key} {key}
SDIFFSTORE {key} {key} {key}
SINTERCARD {number} {key} {key} ?LIMIT {number}
~SPOP {key} 1000
SRANDMEMBER {key} 0
HSET {key} {member} {value} ?{member} {value}
HMSET {key} {member} {value} ?{member}
HSETNX {key} {member} {value}
HGET {key} {member}
HMGET {key} {member} {member}
~HGETALL {key}
~HKEYS {key}
~HVALS {key}
HDEL {key} {member} ?{member}
HEXISTS {key} {member}
HLEN {key}
HSTRLEN {key} {member}
HINCRBY {key} {member} {number}
HINCRBYFLOAT {key} {sum} {float}
~HSCAN {key} 0 COUNT 1000
~HRANDFIELD {key} 1000 ?WITHVALUES
ZADD {key} {float} {member} ?{float} {member}
ZADD {key} {zadd} {float} {member}
ZADD {key} {zadd} {zadd} {float} {member} ?{float} {member}
ZINCRBY {key} {float} {member}
ZREM {key} {member} ?{member}
ZSCORE {key} {member}
ZMSCORE {key} {member} {member}
ZCARD {key}
ZCOUNT {key} {limit} {limit}
ZLEXCOUNT {key} {name} {name}
ZRANGE {key} {place} {place} ?WITHSCORES
ZRANGE {key} {place} {place} REV ?WITHSCORES
ZRANGE {key} {limit} {limit} BYSCORE ?LIMIT {place} {place}
ZRANGE {key} {limit} {limit} BYSCORE REV ?LIMIT {place} {place}
ZRANGE {key} {place} {place} {range} ?{range}
ZREVRANGE {key} {place} {place} ?WITHSCORES
ZRANGEBYSCORE {key} {limit} {limit} ?WITHSCORES
ZRANGEBYSCORE {key} {limit} {limit} LIMIT {place} {place}
ZREVRANGEBYSCORE {key} {limit} {limit} ?LIMIT {place} {place}
ZRANK {key} {member}
ZREVRANK {key} {member}
SORT {key} ?ALPHA
ZPOPMIN {key} ?{number} ?{number}
ZUNION 2 {key} {key} ?WITHSCORES
ZINTER 2 {key} {key} ?{aggregate} WITHSCORES
ZINTER 2 {key} {key} AGGREGATE {how} WITHSCORES
ZUNION 2 {key} {key} WEIGHTS {float} {float} WITHSCORES
ZDIFF 2 {key} {key} WITHSCORES
ZUNIONSTORE {key} {number} {key} {key}
ZINTERSTORE {key} 2 {key} {key}
ZDIFFSTORE {key} 2 {key} {key}
ZINTERCARD 2 {key} {key} ?LIMIT {number}
ZRANGESTORE {key} {key} {place} {place} ?{range}
ZMPOP 2 {key} {key} MIN ?COUNT {number}
~ZRANDMEMBER {key} 1000 ?WITHSCORES
ZPOPMAX {key} ?{number}
ZREMRANGEBYRANK {key} {place} {place}
ZREMRANGEBYSCORE {key} {limit} {limit}
SETBIT {text} {place} {bit}
SETBIT {text} {place} {bit}
GETBIT {text} {place}
BITCOUNT {text} ?{place} {place}
BITPOS {text} {bit} ?{place} {place}
BITOP {operation} {text} {text} ?{key}
BITFIELD {text} INCRBY {field} {place} {number} GET u16 0
BITFIELD {text} OVERFLOW SAT INCRBY {field} {place} -200 GET i7 3
BITFIELD {text} OVERFLOW FAIL SET {field} #1 {number} GET {field} #1
APPEND {text} {value}
STRLEN {text}
PFADD {counted} {member} ?{member} {member}
PFCOUNT {counted} ?{counted}
PFMERGE {counted} {counted}
XADD {stream} {id} {member} {value}
XADD {stream} {id} {member} {value}
XADD {stream} MAXLEN {number} {id} {member} {value}
XADD {stream} MAXLEN ~ {number} NOMKSTREAM 4-* {member} {value}
XLEN {stream}
XRANGE {stream} {id} + ?COUNT {number}
XREVRANGE {stream} + {after} ?COUNT {number}
XDEL {stream} {id} ?{id}
XTRIM {stream} MINID {id}
XREAD COUNT {number} STREAMS {stream} {stream} {id} {id}
XSETID {stream} {id}
XGROUP CREATE {stream} g {id} ?MKSTREAM
XGROUP SETID {stream} g {id}
XREADGROUP GROUP g {member} COUNT {number} STREAMS {stream} >
XREADGROUP GROUP g {member} STREAMS {stream} 1
XACK {stream} g {id} ?{id}
XPENDING {stream} g
XCLAIM {stream} g {member} 0 {id} ?FORCE
XAUTOCLAIM {stream} g {member} 0 {id} ?COUNT {number}
XGROUP DELCONSUMER {stream} g {member}
XINFO STREAM {stream}
COPY {stream} {stream} ?REPLACE
";

/// The possible values of each placeholder.
const PLACEHOLDERS: [(&str, &str); 26] = [
    ("{key}", "a a b b c"),
    ("{db}", "0 0 1 1 15 16"),
    ("{member}", "x y z 1 2"),
    ("{value}", "1 7 -3 10 1.5 text 3.0 1e3"),
    ("{number}", "1 2 1 2 0 -1 3 x 1.0 9223372036854775807"),
    // No key may expire during a round, because the two servers would see that at different times.
    (
        "{seconds}",
        "700 800 700 800 0 -1 900 x 1.0 9223372036854775807",
    ),
    ("{place}", "0 0 1 -1 -2 2 -9 100 x"),
    (
        "{float}",
        "1 2 0.5 -1.5 1e3 100000000 1e17 inf -inf x 0x10 1e400",
    ),
    ("{limit}", "-inf +inf 1 (1 2 0.5 (100 x 1e3"),
    ("{name}", "- + [x (x [y (z x"),
    ("{set}", "NX XX GET KEEPTTL BAD"),
    ("{expire}", "NX XX GT LT BAD"),
    // With two equal relative times, `GT` depends on whether a millisecond has passed.
    ("{exists}", "NX XX BAD"),
    ("{zadd}", "NX XX GT LT CH INCR BAD"),
    ("{aggregate}", "AGGREGATE WEIGHTS BAD"),
    ("{how}", "SUM MIN MAX BAD"),
    ("{range}", "REV BYSCORE BYLEX WITHSCORES LIMIT"),
    // Redis rounds sums that exceed its precision, so these keys never hold large integers.
    ("{sum}", "s t"),
    // Keys that only hold strings.
    ("{text}", "e f"),
    ("{stream}", "u v"),
    ("{id}", "0 1 1-1 1-* 2 2-5 3 4-1 5 x"),
    ("{after}", "- (1 (2-5 (0 (x"),
    ("{counted}", "h i"),
    ("{bit}", "0 1 1 2"),
    ("{operation}", "AND OR XOR NOT BAD"),
    ("{field}", "u8 i8 u5 i64 u1 u64"),
];

fn one_of<'a>(all: &[&'a str], random: &mut Rng) -> &'a str {
    all[random.below(all.len())]
}

/// The placeholders that stand for keys.
const KEYS: [&str; 5] = ["{key}", "{sum}", "{text}", "{stream}", "{counted}"];

/// Returns a random command, in which every key starts with `key_prefix`.
fn command(templates: &[&str], key_prefix: &str, random: &mut Rng) -> String {
    let mut words = Vec::new();
    for word in one_of(templates, random).split(' ') {
        let word = match word.strip_prefix('?') {
            Some(_) if random.below(2) == 0 => break,
            Some(word) => word,
            None => word,
        };
        let kind = PLACEHOLDERS.iter().find(|(kind, _)| *kind == word);
        let choices = kind.map(|(_, choices)| choices.split(' ').collect::<Vec<_>>());
        let prefix = if KEYS.contains(&word) { key_prefix } else { "" };
        let word = choices.map_or(word, |choices| one_of(&choices, random));
        words.push(format!("{prefix}{word}"));
    }
    words.join(" ")
}

/// Splits `reply` into its elements, and sorts them unless `are_in_order` is true.
fn parts(reply: &str, are_in_order: bool) -> Vec<&str> {
    let parts = reply.split(['[', ']', ',']).map(str::trim);
    let mut parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();
    if !are_in_order {
        parts.sort_unstable();
    }
    parts
}

/// Compares two reply elements, tolerating differences in float formatting.
///
/// Redis 7.0 prints floats with full precision, and rounds where this server adds exactly. Later
/// versions, like this server, switch to exponent notation earlier for large numbers.
fn is_same(here: &str, there: &str) -> bool {
    let number = |part: &str| part.trim_matches('"').parse::<f64>().ok();
    let is_close = |a: f64, b: f64| (a - b).abs() <= a.abs() * 1e-15;
    let is_decimal =
        [here, there].iter().any(|text| text.contains(['.', '+'])) && !there.contains(' ');
    here == there
        || is_decimal
            && number(here)
                .zip(number(there))
                .is_some_and(|(a, b)| is_close(a, b))
}

/// Returns true if our reply to `command` differs from the real Redis's.
fn differ(command: &str, ours: &str, real: &str, elapsed: Duration) -> bool {
    let are_in_order = !command.starts_with('~');
    let (a, b) = (parts(ours, are_in_order), parts(real, are_in_order));
    let is_time = command.starts_with("TTL") || command.starts_with("EXPIRETIME");
    // The clock can tick over to the next second between the two replies, however close they are.
    let is_near = is_time && is_same_time(ours, real, elapsed + Duration::from_secs(1));
    let is_same = a.len() == b.len() && a.iter().zip(&b).all(|(a, b)| is_same(a, b));
    !is_same && !is_near
}

/// Sends random commands to both servers, and returns the differences. Every other round sends
/// several commands at once.
fn compare(here: SocketAddr, there: SocketAddr, rounds: u64) -> Vec<String> {
    let mut clients = [here, there].map(Client::connect);
    let templates: Vec<&str> = COMMANDS.trim().lines().collect();
    let mut differences = Vec::new();
    for seed in 0..rounds {
        let round_start = Instant::now();
        let mut random = Rng::new(seed);
        for client in &mut clients {
            client.ask("FLUSHALL");
        }
        // Every third round uses key names that exceed the store's limit of 1024 bytes.
        let key_prefix = "k".repeat(if seed % 3 == 0 { 1024 } else { 0 });
        let commands: Vec<String> = (0..100)
            .map(|_| command(&templates, &key_prefix, &mut random))
            .collect();
        let max_batch = if seed % 2 == 0 { 1 } else { 20 };
        let (mut sent_count, mut differs) = (0, false);
        while sent_count < commands.len() && !differs {
            let begun = sent_count;
            sent_count = commands.len().min(sent_count + random.range(1, max_batch));
            let sent = commands[begun..sent_count].iter();
            let sent: String = sent
                .map(|command| format!("{}\r\n", command.trim_start_matches('~')))
                .collect();
            clients
                .iter_mut()
                .for_each(|client| client.send(sent.as_bytes()));
            for (at, command) in commands.iter().enumerate().take(sent_count).skip(begun) {
                let [ours, real] = clients.each_mut().map(Client::reply);
                if !differs && differ(command, &ours, &real, round_start.elapsed()) {
                    let before = commands[at.saturating_sub(5)..=at].join("; ");
                    differences.push(format!("{before}\n    {ours}\n    {real}\n"));
                    differs = true;
                }
            }
        }
    }
    differences
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn random_commands_get_the_same_replies_as_from_redis() {
        let Some(redis) = Redis::start_if_installed().unwrap() else {
            return;
        };
        let served = Served::alone().await;
        let rounds = std::env::var("ROUNDS").map_or(100, |rounds| rounds.parse().unwrap());
        let differences = compare(served.address(), redis.address(), rounds);
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}
