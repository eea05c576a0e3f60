//! Lua scripts: their limits, and their behaviour across several nodes.

use std::io::{Read, Write, read_to_string};
use std::net::TcpStream;
use std::time::Duration;

use dd_extension::Consistency;
use dd_extension::redis::{MAX_SCRIPT, RedisConfig};
use dd_extension::status_page::StatusPage;
use tokio::time::timeout;

use crate::blocking::wait_until_blocked;
use crate::client::{Client, request};
use crate::cluster::wait_for_reply;
use crate::indexes::wait_until;
use crate::served::Served;

/// Sends a script without waiting for its reply.
fn begin(client: &mut Client, code: &str) {
    client.send(&request(&[b"EVAL", code.as_bytes(), b"0"]));
}

fn run(client: &mut Client, code: &str) -> String {
    begin(client, code);
    client.reply()
}

/// Retries `SCRIPT KILL` until it kills a running script.
fn kill(client: &mut Client) {
    wait_for_reply(client, "SCRIPT KILL", "+OK");
}

// Use a single worker thread, so that the test fails if a waiting client blocks the runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn long_script_can_be_killed_and_does_not_block_reads() {
    let nodes = Served::three().await;
    let [mut looping, mut other, mut there] = [0, 0, 1].map(|at: usize| nodes[at].connect());
    assert!(other.ask("SCRIPT KILL").starts_with("-NOTBUSY"));
    other.ask("SET a 1");
    begin(&mut looping, "redis.call('set', 'a', 2) while true do end");
    // Writers wait for the script to finish.
    let mut writers: Vec<Client> = (0..32).map(|_| nodes[0].connect()).collect();
    for writer in &mut writers {
        writer.send(b"INCR n\r\n");
    }
    assert_eq!(other.ask("GET a"), "\"1\"");
    assert_eq!(there.ask("SET b 1"), "+OK");
    kill(&mut other);
    let ended = looping.reply();
    assert!(ended.starts_with("-ERR Script killed by user"), "{ended}");
    for writer in &mut writers {
        assert!(writer.reply().starts_with(':'));
    }
    assert_eq!(other.ask("MGET a n"), r#"*["1", "32"]"#);
    wait_for_reply(&mut other, "GET b", "\"1\"");
    // A read-only script does not take the write lock.
    looping.send(&request(&[b"EVAL_RO", b"while true do end", b"0"]));
    assert_eq!(other.ask("SET a 3"), "+OK");
    kill(&mut other);
    assert!(looping.reply().starts_with("-ERR Script killed by user"));
}

#[tokio::test(flavor = "multi_thread")]
async fn script_can_be_killed_while_it_starts() {
    let served = Served::alone().await;
    let (mut looping, mut other) = (served.connect(), served.connect());
    // A Lua VM that uses this much memory is not reused, so each script takes a while to start.
    let code = "local s = ('x'):rep(9000000) while true do end";
    for eval in ["EVAL", "EVAL_RO"].repeat(5) {
        looping.send(&request(&[eval.as_bytes(), code.as_bytes(), b"0"]));
        while other.ask("SCRIPT KILL") != "+OK" {}
        let ended = looping.reply();
        assert!(ended.starts_with("-ERR Script killed by user"), "{ended}");
    }
}

// Use a single worker thread, so that the test fails if a waiting client blocks the runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn script_that_pushes_to_a_blocked_key_does_not_stall_other_clients() {
    let served = Served::alone().await;
    let [mut looping, mut blocked, mut listener, mut other] = [0; 4].map(|_| served.connect());
    blocked.send(b"BLPOP q 0\r\n");
    wait_until_blocked(served.address(), 1);
    begin(
        &mut looping,
        "redis.call('rpush', 'q', 'a') while true do end",
    );
    // Any command can trigger an attempt to serve blocked clients.
    assert_eq!(other.ask("EXISTS q"), ":0");
    assert_eq!(
        listener.ask("SUBSCRIBE news"),
        r#"*["subscribe", "news", :1]"#
    );
    // Allow time for the subscription to be announced to other nodes.
    std::thread::sleep(Duration::from_millis(50));
    assert_eq!(other.ask("EXISTS q"), ":0");
    kill(&mut other);
    assert!(looping.reply().starts_with("-ERR Script killed by user"));
    assert_eq!(other.ask("RPUSH q b"), ":1");
    assert_eq!(blocked.reply(), r#"*["q", "b"]"#);
}

// Use a single worker thread, so that the test fails if a waiting client blocks the runtime.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn long_script_does_not_block_the_runtime_through_status_requests_or_barriers() {
    let served = Served::alone().await;
    let page = StatusPage::serve(served.store.clone(), "127.0.0.1:0".parse().unwrap());
    let page = page.await.unwrap();
    let ask = |path: &str| {
        let mut stream = TcpStream::connect(page.local_addr()).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        stream
    };
    let (mut looping, mut other) = (served.connect(), served.connect());
    begin(&mut looping, "while true do end");
    let store = served.store.clone();
    let waits = tokio::spawn(async move {
        // `confirmed` returns immediately until the script starts, so poll it until it blocks.
        let confirmed = || store.confirmed(Consistency::majority());
        while timeout(Duration::from_millis(10), confirmed())
            .await
            .is_ok()
        {}
    });
    waits.await.unwrap();
    let mut status = ask("/status.json");
    // The feed's task starts before its headers are sent.
    let mut feed = ask("/changes");
    feed.read_exact(&mut [0]).unwrap();
    let health = read_to_string(ask("/healthz")).unwrap();
    assert!(health.starts_with("HTTP/1.1 200"), "{health}");
    kill(&mut other);
    assert!(looping.reply().starts_with("-ERR Script killed by user"));
    let status = read_to_string(&mut status).unwrap();
    assert!(status.starts_with("HTTP/1.1 200"), "{status}");
}

/// Calls `during` while another client's script runs, and `after` once that has been killed.
async fn around_a_long_script(during: fn(&mut Client), after: fn(&mut Client)) {
    let served = Served::alone().await;
    let (mut looping, mut other) = (served.connect(), served.connect());
    let clients = tokio::task::spawn_blocking(move || {
        begin(&mut looping, "while true do end");
        wait_until("the script starts", || {
            other.ask("DEL nothing").starts_with("-BUSY")
        });
        during(&mut other);
        kill(&mut other);
        assert!(looping.reply().starts_with("-ERR Script killed by user"));
        after(&mut other);
    });
    // A writer waits on the runtime's clock, but the script's limit is in real time.
    tokio::time::pause();
    while !clients.is_finished() {
        tokio::time::advance(Duration::from_millis(500)).await;
        std::thread::sleep(Duration::from_millis(1));
    }
    clients.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deep_recursion_does_not_overflow_the_stack() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for code in [
        "local function f() return 1 + f() end f()",
        "local function f() return (pcall(f)) end error(tostring(f()))",
        "local function f() coroutine.wrap(f)() end f()",
        "local function f() return (('x'):gsub('x', f)) end f()",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k + 1] end return t[1]",
        "return loadstring('return ' .. ('('):rep(100000))()",
        "return ('a'):rep(100000):find(('a?'):rep(100000))",
        "local t = {} t[1] = t return cjson.encode(t)",
        "return cjson.decode(('['):rep(100000))",
        "return cmsgpack.unpack(('\\145'):rep(100000))",
    ] {
        let reply = run(&mut client, code);
        assert!(reply.starts_with("-ERR"), "{code}: {reply}");
    }
    let nested = run(&mut client, "local t = {} t[1] = t return t");
    assert!(nested.contains("-ERR reached lua stack limit"));
    let deep = "local t = cjson.decode(('['):rep(200) .. (']'):rep(200)) return #cjson.encode(t)";
    assert_eq!(run(&mut client, deep), ":400");
}

#[tokio::test(flavor = "multi_thread")]
async fn script_cannot_stop_the_server_or_forge_a_reply() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for (code, start) in [
        (
            "local a = unpack(ARGV, -5, 2^31 - 2)",
            "-ERR user_script:1: too many results",
        ),
        ("return unpack(ARGV, -2^31, 2^31 - 1)", "-ERR "),
        ("return redis.error_reply('ERR a\\r\\n+b')", "-ERR a"),
        ("return redis.status_reply('a\\r\\n+b')", "+a"),
        ("error({err = 'ERR a\\r\\n+b'})", "-ERR a"),
        ("error('a\\r\\n+b', 0)", "-ERR a"),
    ] {
        let reply = run(&mut client, code);
        assert!(reply.starts_with(start), "{code}: {reply}");
        assert_eq!(client.ask("PING"), "+PONG", "{code}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_state_leaks_between_scripts() {
    let served = Served::alone().await;
    let mut client = served.connect();
    for code in [
        "table.insert(_G, 'x')",
        "table.insert(string, 'x')",
        "pcall(function() string.upper = nil end)",
        "pcall(function() getmetatable('').__index = nil end)",
        "pcall(function() getmetatable('').__index.upper = nil end)",
        "pcall(rawset, cjson, 'null', 5)",
        "pcall(rawset, _G, 'x', 5)",
        "cjson.encode_number_precision(3)",
        "redis.setresp(3)",
        "collectgarbage('stop')",
        "KEYS.x = 5",
        "string.dump = 5",
    ] {
        run(&mut client, code);
    }
    let code = "return {_G[1] or string[1] or 'x', ('x'):upper(), cjson.encode({0.12345, cjson.null}), type(redis.call('get', 'none')), tostring(KEYS.x)}";
    // Each server thread has its own Lua VM, so try several connections.
    for _ in 0..20 {
        let reply = run(&mut served.connect(), code);
        assert!(reply.contains("nonexistent global variable '1'"), "{reply}");
    }
    let code = code.replace("_G[1] or ", "");
    let expected = r#"*["x", "X", "[0.12345,null]", "boolean", "nil"]"#;
    assert_eq!(run(&mut client, &code), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn script_cache_is_per_node() {
    let nodes = Served::three().await;
    let [mut a, mut b, _] = nodes.each_ref().map(Served::connect);
    let call = "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0";
    a.ask(r#"EVAL "return 1" 0"#);
    assert_eq!(a.ask(call), ":1");
    assert_eq!(
        b.ask(call),
        "-NOSCRIPT No matching script. Please use EVAL."
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn time_is_frozen_during_a_script() {
    let served = Served::alone().await;
    let code = "local first = redis.call('time') for n = 1, 1000 do local now = redis.call('time') assert(now[1] == first[1] and now[2] == first[2]) end return #first";
    assert_eq!(run(&mut served.connect(), code), ":2");
}

#[tokio::test(flavor = "multi_thread")]
async fn set_if_missing_script_can_succeed_on_two_nodes() {
    let nodes = Served::three().await;
    let [mut a, mut b, mut c] = nodes.each_ref().map(Served::connect);
    let add = "if redis.call('exists', 'k') == 0 then redis.call('set', 'k', ARGV[1], 'EX', 100) return 1 end return 0";
    // Retry until both scripts succeed, which happens if neither node has seen the other's write.
    loop {
        for (client, name) in [(&mut a, b"a"), (&mut b, b"b")] {
            client.send(&request(&[b"EVAL", add.as_bytes(), b"0", name]));
        }
        let both = [a.reply(), b.reply()];
        assert!(both.contains(&":1".to_owned()));
        a.ask("WAIT 2 60000");
        b.ask("WAIT 2 60000");
        let value = c.ask("GET k");
        assert!(["\"a\"", "\"b\""].contains(&&*value));
        assert_eq!(a.ask("GET k"), value);
        if both == [":1", ":1"] {
            break;
        }
        a.ask("DEL k");
        a.ask("WAIT 2 60000");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn script_can_pass_as_many_arguments_as_in_redis() {
    let served = Served::alone().await;
    let mut client = served.connect();
    let code = "local t = {} for n = 1, 7900 do t[n] = 'm' .. n end return redis.call('sadd', 's', unpack(t))";
    assert_eq!(run(&mut client, code), ":7900");
    let code = "return #redis.call('smembers', 's')";
    assert_eq!(run(&mut client, code), ":7900");
    let arguments = vec![&b"x"[..]; 100_000];
    client.send(&request(
        &[&[&b"EVAL"[..], b"return #ARGV", b"0"], &arguments[..]].concat(),
    ));
    assert_eq!(client.reply(), ":100000");
    let code = "return {cmsgpack.unpack(cmsgpack.pack('x'):rep(50000))}";
    assert!(run(&mut client, code).starts_with("-ERR out of Lua stack"));
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn script_that_times_out_is_rolled_back() {
        let config = RedisConfig::default().script_time(Duration::from_millis(100));
        let served = Served::alone_with(config).await;
        let mut client = served.connect();
        client.ask("SET stays 1");
        for code in [
            "while true do end",
            "while true do pcall(function() while true do end end) end",
            "while true do xpcall(function() while true do end end, function() while true do end end) end",
            "local function f() while true do pcall(coroutine.wrap(f)) end end f()",
            "while true do redis.pcall('incr', 'stays') end",
            "while true do redis.call('get', 'stays') end",
            "return ('a'):rep(100000):find(('.-'):rep(50) .. 'b')",
            "return ('a'):rep(100000):gsub('(a*)%1b', '')",
            "return ('('):rep(1000000):find('%b()')",
            "local t = {} for n = 1, 1000000 do table.insert(t, 1, n) end",
            "local t = {} for n = 1, 3000000 do t[n] = -n end while true do table.sort(t) end",
            "local s = ('x'):rep(3000000) while true do local t = s .. 'y' end",
        ] {
            let code = format!("redis.call('set', 'gone', 1) redis.call('del', 'stays') {code}");
            let reply = run(&mut client, &code);
            assert!(
                reply.starts_with("-ERR the script took too long"),
                "{code}: {reply}"
            );
            assert_eq!(client.ask("MGET stays gone"), r#"*["1", $nothing]"#);
        }
        // The enclosing transaction is rolled back too.
        client.ask("MULTI");
        client.ask("SET gone 1");
        client.ask(r#"EVAL "while true do end" 0"#);
        assert!(
            client
                .ask("EXEC")
                .starts_with("-ERR the script took too long")
        );
        assert_eq!(client.ask("EXISTS gone"), ":0");
        assert_eq!(client.ask("PING"), "+PONG");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn restarted_long_script_takes_effect_once() {
        let served = Served::alone().await;
        let (mut client, mut listener) = (served.connect(), served.connect());
        listener.ask("SUBSCRIBE news");
        let code = "redis.call('publish', 'news', 'x') for n = 1, 5000000 do end return redis.call('incr', 'n')";
        for n in 1..4 {
            assert_eq!(run(&mut client, code), format!(":{n}"));
            assert_eq!(listener.reply(), r#"*["message", "news", "x"]"#);
        }
        assert_eq!(served.connect().ask("PUBLISH news end"), ":1");
        assert_eq!(listener.reply(), r#"*["message", "news", "end"]"#);
        client.ask("MULTI");
        client.ask("INCR n");
        begin(&mut client, code);
        assert_eq!(client.reply(), "+QUEUED");
        assert_eq!(client.ask("EXEC"), "*[:4, :5]");
        // The script can be pipelined with other writes.
        let increment = request(&[b"INCR", b"n"]);
        client.send(&increment.repeat(2));
        begin(&mut client, code);
        client.send(&increment);
        let replies = [(); 4].map(|()| client.reply());
        assert_eq!(replies, [":6", ":7", ":8", ":9"]);
    }

    #[tokio::test]
    async fn writer_gets_busy_error_during_a_long_script() {
        const BUSY: &str = "-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
        around_a_long_script(
            |client| assert_eq!(client.ask("SET a 1"), BUSY),
            |client| assert_eq!(client.ask("SET a 1"), "+OK"),
        )
        .await;
    }

    #[tokio::test]
    async fn exec_that_is_refused_as_busy_discards_its_transaction() {
        around_a_long_script(
            |client| {
                assert_eq!(client.ask("MULTI"), "+OK");
                assert_eq!(client.ask("INCR n"), "+QUEUED");
                assert!(client.ask("EXEC").starts_with("-EXECABORT"));
            },
            |client| assert_eq!(client.ask("INCR n"), ":1"),
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_script_has_limits_on_its_size_and_memory() {
        let served = Served::alone().await;
        let mut client = served.connect();
        for code in [
            "local t = {} while true do t[#t + 1] = ('x'):rep(10000000 + #t) end",
            "return ('x'):rep(1e10)",
            "local s = 'x' while true do s = s .. s end",
            "return ('x'):rep(1000000):gsub('x', ('y'):rep(1000000))",
        ] {
            let reply = run(&mut client, &format!("redis.call('set', 'a', 1) {code}"));
            assert!(
                reply.starts_with("-ERR not enough memory"),
                "{code}: {reply}"
            );
            assert_eq!(client.ask("EXISTS a"), ":0");
        }
        let longest = "-".repeat(MAX_SCRIPT);
        assert_eq!(run(&mut client, &longest), "$nothing");
        let refusal = format!("-ERR script exceeds the limit of {MAX_SCRIPT} bytes");
        assert_eq!(run(&mut client, &(longest + "-")), refusal);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn script_writes_replicate_atomically() {
        let nodes = Served::three().await;
        let [mut a, mut b, _] = nodes.each_ref().map(Served::connect);
        for n in 0..300 {
            let set = "redis.call('set', 'x', ARGV[1]) redis.call('hset', 'y', 'f', ARGV[1])";
            a.send(&request(&[
                b"EVAL",
                set.as_bytes(),
                b"0",
                n.to_string().as_bytes(),
            ]));
        }
        let both = "return {redis.call('get', 'x'), redis.call('hget', 'y', 'f')}";
        while run(&mut b, both) != r#"*["299", "299"]"# {
            let seen = run(&mut b, both);
            let same = seen.split('"').skip(1).step_by(2).collect::<Vec<_>>();
            assert!(same.is_empty() || same[0] == same[1], "{seen}");
        }
        for _ in 0..300 {
            a.reply();
        }
        // A script can write more keys than fit in one atomic group.
        let many =
            "for n = 1, 1000 do redis.call('set', 'k' .. n, n) end return redis.call('dbsize')";
        assert_eq!(run(&mut a, many), ":1002");
        wait_for_reply(&mut b, "DBSIZE", ":1002");
    }

    /// Runs typical application scripts on two nodes concurrently.
    #[tokio::test(flavor = "multi_thread")]
    async fn concurrent_scripts_merge_like_the_commands_they_call() {
        let nodes = Served::three().await;
        let mut clients = nodes.each_ref().map(Served::connect);
        let each = |clients: &mut [Client; 3], code: &str| {
            for _ in 0..100 {
                clients[..2]
                    .iter_mut()
                    .for_each(|client| begin(client, code));
                clients[..2].iter_mut().for_each(|client| {
                    client.reply();
                });
            }
        };
        // Increments a counter, and sets its TTL if it is new.
        let code =
            "local n = redis.call('incr', 'n') if n == 1 then redis.call('expire', 'n', 1000) end";
        each(&mut clients, code);
        // Tracks a window in a sorted set.
        let code = "redis.call('zadd', 'window', 5, redis.call('zcard', 'window') .. redis.sha1hex(tostring(math.random())))";
        each(&mut clients, code);
        // Updates hash fields and reads one back.
        let code = "local n = redis.call('hincrby', 'h', 'all', 1) redis.call('hset', 'h', n, 1) return redis.call('hget', 'h', n)";
        each(&mut clients, code);
        // Read-modify-write: one node's updates may be lost.
        let code = "local n = redis.call('get', 'last') or 0 redis.call('set', 'last', n + 1)";
        each(&mut clients, code);
        for client in &mut clients {
            wait_for_reply(client, "GET n", "\"200\"");
            wait_for_reply(client, "ZCARD window", ":200");
            wait_for_reply(client, "HGET h all", "\"200\"");
            assert_eq!(client.ask("EXPIRETIME n").len(), ":1700000000".len());
        }
        clients[0].ask("WAIT 2 60000");
        clients[1].ask("WAIT 2 60000");
        let last = clients[0].ask("GET last");
        let count: u32 = last.trim_matches('"').parse().unwrap();
        assert!((100..=200).contains(&count), "{last}");
        assert_eq!(clients[2].ask("GET last"), last);
    }
}
