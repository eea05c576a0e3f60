//! Common uses of Redis. Each keeps a bounded amount of live data, which it reaches within 30
//! rounds, and does the same work in every round or every few rounds.

/// Returns the commands of a round, separated by `;`. There are ten rounds per second.
pub(crate) type Pattern = fn(u64) -> String;

pub(crate) const PATTERNS: &[(&str, Pattern)] = &[
    ("sessions that expire", |n| {
        format!("SET session:{n} {} EX 2; GET session:{n}", value(300))
    }),
    ("sessions with logout", |n| {
        let (key, other) = (n % 20, (n + 10) % 20);
        format!(
            "HSET session:{key} user {n} cart {}; EXPIRE session:{key} 3; DEL session:{other}",
            value(100)
        )
    }),
    ("cache with invalidation", |n| {
        let (key, other) = (n % 20, (n + 10) % 20);
        let ttl = ["", "EX 3", "KEEPTTL"][(n % 7 % 3) as usize];
        format!("SET page:{key} {} {ttl}; DEL page:{other}", value(4000))
    }),
    ("lock", |n| format!("SET lock {n} NX PX 500; DEL lock")),
    ("rate limit in fixed windows", |n| {
        format!("INCR rate:{0}; EXPIRE rate:{0} 2 NX", n / 10)
    }),
    ("rate limit that expires", |_| {
        "INCR rate; PEXPIRE rate 150 NX".to_owned()
    }),
    ("rate limit in a sliding window", |n| {
        let oldest = n.saturating_sub(20);
        format!(
            "MULTI; ZREMRANGEBYSCORE calls -inf ({oldest}; ZADD calls {n} call:{n}; ZCARD calls; \
             EXPIRE calls 3; EXEC"
        )
    }),
    ("rate limit by CL.THROTTLE", |n| {
        format!("CL.THROTTLE user:{} 100 100 2", n % 5)
    }),
    ("counter that is deleted", |_| {
        "INCR busy; DECR busy; DEL busy".to_owned()
    }),
    ("counter that is set to zero", |_| {
        "INCRBY hits 5; GETSET hits 0".to_owned()
    }),
    ("transfers between counters", |n| {
        let (from, to) = (n % 10, (n + 3) % 10);
        format!("MULTI; DECRBY account:{from} 5; INCRBY account:{to} 5; EXEC")
    }),
    ("statistics that are deleted", |_| {
        let counts = (0..3).map(|page| format!("HINCRBY stats page:{page} 1; "));
        counts.collect::<String>() + "HGETALL stats; DEL stats"
    }),
    ("statistics that are renamed", |n| {
        format!("HINCRBY stats page:{n} 1; RENAME stats report; HGETALL report; DEL report")
    }),
    ("leaderboard that is trimmed", |n| {
        format!("ZINCRBY board {n} user:{n}; ZREMRANGEBYRANK board 0 -21; ZREVRANGE board 0 2")
    }),
    // With a member down, these removals are split from about round 85 on.
    ("leaderboard that is deleted", |n| {
        let scores = (12 * n..12 * (n + 1)).map(|user| format!("ZINCRBY board 1 user:{user}; "));
        scores.collect::<String>() + "ZREVRANGE board 0 2; DEL board"
    }),
    ("reliable queue", |n| {
        let job = format!("{n}:{}", value(100));
        format!("LPUSH jobs {job}; LMOVE jobs active RIGHT LEFT; LREM active 1 {job}")
    }),
    ("queue with a backlog", |n| {
        let pop = if n < 20 { "LLEN" } else { "RPOP" };
        format!("LPUSH jobs {}; {pop} jobs", value(200))
    }),
    ("delayed jobs", |n| {
        let pop = if n < 20 { "ZCARD" } else { "ZPOPMIN" };
        format!("ZADD due {n} job:{n}; {pop} due")
    }),
    ("capped list", |_| {
        format!("LPUSH log {}; LTRIM log 0 19; LRANGE log 0 2", value(100))
    }),
    ("capped stream", |_| {
        let add = format!("XADD events MAXLEN 20 * body {}", value(100));
        format!("{add}; XREVRANGE events + - COUNT 2")
    }),
    ("stream with a consumer group", |n| match n {
        0 => "XGROUP CREATE tasks workers $ MKSTREAM".to_owned(),
        _ => format!(
            "XADD tasks {n}-1 body {}; XREADGROUP GROUP workers worker COUNT 9 STREAMS tasks >; \
             XACK tasks workers {n}-1; XDEL tasks {n}-1",
            value(100)
        ),
    }),
    ("users who are online", |n| {
        let gone = n.saturating_sub(20);
        format!("SADD online user:{n}; SREM online user:{gone}; SRANDMEMBER online")
    }),
    ("unique visitors", |n| {
        let key = format!("visitors:{}", n / 10);
        format!("PFADD {key} user:{n}; PFCOUNT {key}; EXPIRE {key} 1")
    }),
];

fn value(len: usize) -> String {
    "x".repeat(len)
}
