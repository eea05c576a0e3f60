//! Users and their permissions.

use std::fmt::Write as _;

use dd_extension::redis::{RedisConfig, RedisServer, UsersError};
use dd_testkit::redis::Redis;
use tempfile::NamedTempFile;

use crate::blocking::wait_until_blocked;
use crate::client::Client;
use crate::served::{Served, patient};

const ADMIN: &str = "user admin on >secret ~* &* +@all\n";

/// A node whose users are `admin` and those of a test. All have the password `secret`.
struct Node {
    served: Served,
    file: NamedTempFile,
}

impl Node {
    async fn with(users: &str) -> Self {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{ADMIN}{users}")).unwrap();
        let config = patient().users_file(file.path()).unwrap();
        let served = Served::alone_with(config).await;
        Self { served, file }
    }

    fn log_in(&self, user: &str) -> Client {
        let mut client = self.served.connect();
        assert_eq!(client.ask(&format!("AUTH {user} secret")), "+OK");
        client
    }

    fn rewrite(&self, users: &str) {
        std::fs::write(&self.file, format!("{ADMIN}{users}")).unwrap();
    }
}

#[track_caller]
fn assert_denied(client: &mut Client, commands: &[&str]) {
    for command in commands {
        let reply = client.ask(command);
        let is_denied = reply.starts_with('-') && reply.contains("permissions to");
        assert!(is_denied, "{command}: {reply}");
    }
}

#[track_caller]
fn assert_allowed(client: &mut Client, commands: &[&str]) {
    for command in commands {
        let reply = client.ask(command);
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_other_clients_needs_all_keys_channels_and_databases() {
    let limited = ["~app:* &*", "%W~* &*", "~* &app:*", "~* &* db=0"];
    let lines = (0..)
        .zip(limited)
        .map(|(n, rules)| format!("user u{n} on >secret {rules} +@all\n"));
    let users = lines.collect::<String>() + "user reader on >secret %R~* &* +@all\n";
    let node = Node::with(&(users + "user app on >secret ~* &* +@all -@dangerous")).await;
    let commands = ["CONFIG SET slowlog-log-slower-than 0", "MONITOR"];
    for user in ["u0", "u1", "u2", "u3", "app"] {
        assert_denied(&mut node.log_in(user), &commands);
    }
    assert_allowed(
        &mut node.log_in("u0"),
        &["CONFIG SET notify-keyspace-events KEA"],
    );
    let mut monitor = node.log_in("reader");
    assert_allowed(&mut monitor, &commands);

    node.rewrite("user reader on >secret %R~app:* &* +@all\n");
    let mut admin = node.log_in("admin");
    assert_eq!(admin.ask("ACL LOAD"), "+OK");
    assert_eq!(admin.ask("SET other confidential"), "+OK");
    assert!(!monitor.rest().contains("confidential"));
}

/// Returns a call of the command `name` whose first key is `k1`, and whose second is `k2`.
fn example_call(name: &str, arity: i64) -> String {
    let arguments = match name {
        "bitop" => "AND k1 k2",
        "mset" | "msetnx" => "k1 v k2 v",
        "sintercard" | "zunion" | "zinter" | "zdiff" | "zintercard" => "2 k1 k2",
        "zunionstore" | "zinterstore" | "zdiffstore" => "k1 1 k2",
        "lmpop" | "zmpop" => "2 k1 k2 LEFT",
        "blmpop" | "bzmpop" => "0 2 k1 k2 LEFT",
        "xread" => "STREAMS k1 k2 0 0",
        "xreadgroup" => "GROUP g c STREAMS k1 k2 0 0",
        "sort" => "k1 STORE k2",
        "bitfield" => "k1 SET u8 0 1",
        "set" => "k1 v GET",
        "zrank" | "zrevrank" => "k1 member",
        _ if name.starts_with("eval") || name.starts_with("fcall") => "code 2 k1 k2",
        _ => {
            let words = arity.unsigned_abs() as usize + usize::from(arity < 0);
            let count = words - name.split('|').count();
            &(1..=count).map(|n| format!("k{n} ")).collect::<String>()
        }
    };
    format!("{} {arguments}", name.replace('|', " "))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_needs_the_same_permissions_as_in_redis() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let mut real = Client::connect(redis.address());
    let quoted = |reply: String| -> Vec<String> {
        let words = reply.split('"').skip(1).step_by(2);
        words.map(str::to_owned).collect()
    };
    let categories = quoted(real.ask("ACL CAT"));
    let mut rules = vec![
        "~* &* +@all -client +client|id -config|set -get".to_owned(),
        "~* &* +client -@dangerous".to_owned(),
        "~* +@all".to_owned(),
        "~* &k1 +@all".to_owned(),
        "%R~k* %W~k* +@all".to_owned(),
        "%W~k1 %R~k2 %R~k1 %R~k2 +@all".to_owned(),
        "%R~k* %W~k? +@all".to_owned(),
    ];
    for category in &categories {
        rules.push(format!("~* &* +@{category}"));
        rules.push(format!("~* &* +@all -@{category}"));
    }
    let accesses = ["", "%R~", "%W~", "~"];
    for (first, other) in accesses.iter().flat_map(|a| accesses.map(|b| (a, b))) {
        let pattern = |access: &str, keys| match access {
            "" => String::new(),
            access => format!("{access}{keys}"),
        };
        let (first, other) = (pattern(first, "k1"), pattern(other, "k[2-9]"));
        rules.push(format!("{first} {other} &* +@all"));
    }
    let mut file = String::new();
    for (user, rules) in rules.iter().enumerate() {
        assert_eq!(real.ask(&format!("ACL SETUSER u{user} {rules}")), "+OK");
        writeln!(file, "user u{user} {rules}").unwrap();
    }
    let node = Node::with(&file).await;
    let mut own = node.log_in("admin");
    assert_eq!(quoted(own.ask("ACL CAT")), categories);

    let (mut differences, mut missing) = (Vec::new(), Vec::new());
    for name in quoted(own.ask("COMMAND LIST")) {
        let info = own.ask(&format!("COMMAND INFO {name}"));
        let arity = info.split(", :").nth(1).unwrap().split(',').next().unwrap();
        let call = example_call(&name, arity.parse().unwrap());
        if real.ask(&format!("COMMAND INFO {name}")) == "*[$nothing]" {
            missing.push(name);
            continue;
        }
        for (user, rules) in rules.iter().enumerate() {
            let dry_run = format!("ACL DRYRUN u{user} {call}");
            let (is_allowed, expected) = (own.ask(&dry_run) == "+OK", real.ask(&dry_run) == "+OK");
            // `XREADGROUP` changes its stream, so we also ask for write access.
            // `MONITOR` shows all keys and channels.
            let is_stricter = name == "xreadgroup" && rules.contains("%R~")
                || name == "monitor" && !rules.starts_with("~* &* ");
            if is_allowed != expected && (is_allowed || !is_stricter) {
                differences.push(format!("{call} for {rules}: {is_allowed}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let newer = "delifeq hsetex cl.throttle client|setinfo client|no-touch waitaof";
    missing.retain(|name| !newer.split(' ').any(|it| it == name));
    assert_eq!(missing, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_may_deny_any_command_or_category_of_redis() {
    let Some(redis) = Redis::start_if_installed().unwrap() else {
        return;
    };
    let mut real = Client::connect(redis.address());
    let mut rules = String::new();
    for (prefix, list) in [("-", "COMMAND LIST"), ("-@", "ACL CAT")] {
        for name in real.ask(list).split('"').skip(1).step_by(2) {
            write!(rules, " {prefix}{name}").unwrap();
        }
    }
    let node = Node::with(&format!("user app on >secret ~* +@all{rules} +get")).await;
    let mut app = node.log_in("app");
    assert_allowed(&mut app, &["GET k"]);
    assert_denied(&mut app, &["SET k v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn key_patterns_hold_on_every_path() {
    let node = Node::with("user app on >secret ~app:* %R~shared:* +@all -flushall").await;
    let (mut app, mut admin) = (node.log_in("app"), node.log_in("admin"));
    admin.ask("SET other hidden");
    assert_allowed(&mut app, &["RPUSH app:l 1", "GET shared:k", "SORT app:l"]);
    assert_denied(
        &mut app,
        &[
            "GET other",
            "SET shared:k v",
            "DELIFEQ other hidden",
            "CL.THROTTLE other 1 1 1",
            "SORT app:l GET oth*",
            "SORT_RO app:l BY oth*",
            "SORT app:l STORE other BY STORE",
            "XREADGROUP GROUP STREAMS app:c STREAMS other >",
            "EVAL \"return redis.call('get', 'other')\" 0",
            "EVAL \"return redis.call('flushall')\" 0",
            "EVAL \"return redis.call('publish', 'news', 'x')\" 0",
            "CLIENT TRACKING ON BCAST",
            "CLIENT TRACKING ON BCAST PREFIX ap",
        ],
    );
    assert_allowed(
        &mut app,
        &["CLIENT TRACKING ON BCAST PREFIX app:x", "MULTI"],
    );
    assert_denied(&mut app, &["GET other"]);
    assert!(app.ask("EXEC").starts_with("-EXECABORT"));
    app.ask("CLIENT TRACKING OFF");
    let redirect = format!(
        "CLIENT TRACKING ON REDIRECT {}",
        &admin.ask("CLIENT ID")[1..]
    );
    assert!(app.ask(&redirect).contains("same user"));

    for command in ["GET {}", "SET {} v"] {
        let names = ["app:k", "app:k", "other", "app:k"];
        let pipeline = names.map(|name| command.replace("{}", name) + "\r\n");
        app.send(pipeline.concat().as_bytes());
        for name in names {
            assert_eq!(app.reply().starts_with("-NOPERM"), name == "other");
        }
    }
    assert_eq!(admin.ask("GET other"), "\"hidden\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_is_limited_to_their_databases() {
    let node = Node::with("user app on >secret ~* db=1,2 +@all").await;
    let mut app = node.log_in("app");
    assert_denied(&mut app, &["GET k", "KEYS *", "FLUSHDB", "WATCH k"]);
    assert_allowed(&mut app, &["MULTI", "SELECT 2", "GET k", "EXEC"]);
    assert_allowed(&mut app, &["PING", "SELECT 1", "SET k v", "COPY k l DB 2"]);
    assert_denied(
        &mut app,
        &[
            "SELECT 0",
            "MOVE k 3",
            "COPY k l DB 2 DB 3",
            "FLUSHALL",
            "EVAL \"redis.call('select', 0)\" 0",
            "CLIENT TRACKING ON BCAST",
        ],
    );
    assert_allowed(&mut app, &["MOVE k 2", "FLUSHDB"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_only_name_keys_that_the_user_may_read() {
    let node = Node::with("user app on >secret ~app:* %W~inbox &* db=0 +@all").await;
    let (mut app, mut admin) = (node.log_in("app"), node.log_in("admin"));
    admin.ask("CONFIG SET notify-keyspace-events KEA");
    app.ask("PSUBSCRIBE __key*");
    let hidden = ["SET other v", "SET inbox v", "SELECT 1", "SET app:1 v"];
    assert_allowed(&mut admin, &hidden);
    assert_allowed(&mut admin, &["SELECT 0", "SET app:0 v"]);
    assert!(app.reply().contains("__keyspace@0__:app:0"));
    assert!(app.reply().ends_with(r#""__keyevent@0__:set", "app:0"]"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_user_is_off_unless_it_is_defined_once() {
    let node = Node::with("user old off >secret +@all").await;
    let mut client = node.served.connect();
    assert!(client.ask("PING").starts_with("-NOAUTH"));
    for login in ["secret", "default secret", "old secret", "admin wrong"] {
        assert!(
            client
                .ask(&format!("AUTH {login}"))
                .starts_with("-WRONGPASS")
        );
    }
    node.served.redis.set_passwords(["option"]);
    assert_eq!(client.ask("AUTH option"), "+OK");
    assert_eq!(client.ask("ACL WHOAMI"), "\"default\"");

    node.rewrite("user default on nopass +ping");
    let error = node.served.redis.reload_users().unwrap_err();
    assert!(matches!(error, UsersError::DefaultDefinedTwice(_)));
    let config = RedisConfig::default().users_file(node.file.path()).unwrap();
    let (store, address) = (node.served.store.clone(), ([127, 0, 0, 1], 0).into());
    let server = RedisServer::serve(store, address, config.password("option")).await;
    assert!(server.unwrap_err().to_string().contains("`default`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_only_disconnects_the_clients_that_lose_something() {
    let user = |name: &str, rules: &str| format!("user {name} on >secret ~* +@all {rules}\n");
    let names = ["kept", "narrowed", "rotated", "disabled", "removed"];
    let before = names.map(|name| user(name, "")).concat();
    let node = Node::with(&(before + "user default on nopass +info")).await;
    let [mut kept, mut others @ ..] = names.map(|name| node.log_in(name));
    others[0].send(b"BLPOP jobs 0\r\n");
    wait_until_blocked(node.served.address(), 1);

    node.rewrite("user kept on (+get)");
    let error = node.log_in("admin").ask("ACL LOAD");
    assert!(error.contains("line 2: word 4"), "{error}");
    assert_eq!(others[3].ask("ACL WHOAMI"), "\"removed\"");

    let rules = [">new", "-del", "<secret >new", "off"];
    let after = names.iter().zip(rules).map(|(name, it)| user(name, it));
    node.rewrite(&after.collect::<String>());
    assert_eq!(node.log_in("admin").ask("ACL LOAD"), "+OK");
    assert_eq!(kept.ask("PING"), "+PONG");
    others.iter_mut().for_each(|it| assert_eq!(it.rest(), ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn admins_see_rules_and_denials_but_no_password() {
    // The SHA-256 hash of `secret`.
    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let file = NamedTempFile::new().unwrap();
    let users = format!("{ADMIN}user app on #{hash} %R~a* &news db=0 +@read -keys");
    std::fs::write(&file, users).unwrap();
    let config = patient().slow_log(std::time::Duration::ZERO, 100);
    let served = Served::alone_with(config.users_file(file.path()).unwrap()).await;
    let node = Node { served, file };
    let (mut app, mut admin) = (node.log_in("app"), node.log_in("admin"));
    assert_denied(&mut app, &["GET b", "GET b"]);
    app.ask("AUTH secret app");

    let commands = ["ACL LIST", "ACL GETUSER app", "ACL LOG", "SLOWLOG GET 100"];
    let replies = commands.map(|command| admin.ask(command)).concat();
    assert!(!replies.contains("secret") && !replies.contains(&hash[..8]));
    for expected in [
        "user app on %R~a* &news db=0 -@all +@read -keys",
        r#""count", :2, "reason", "key", "context", "toplevel", "object", "b", "username", "app""#,
        r#""object", "AUTH", "username", "(unknown)""#,
        "(redacted)",
    ] {
        assert!(replies.contains(expected), "{expected} in {replies}");
    }
    assert!(admin.ask("CLIENT LIST").contains(" user=app "));
    assert_eq!(admin.ask("CLIENT KILL USER app"), ":1");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_carries_over_from_another_user() {
    let node = Node::with("user app on >secret ~app:* &[^a]* +@all -config").await;
    let (mut app, mut admin) = (node.log_in("app"), node.log_in("admin"));
    let members: String = (0..200).map(|n| format!(" token{n}")).collect();
    admin.ask(&format!("SADD tokens{members}"));
    let reply = admin.ask("SSCAN tokens 0 COUNT 3");
    let cursor = reply.split('"').nth(1).unwrap();
    app.ask("SADD app:probes token");
    let resumed = app.ask(&format!("SSCAN app:probes {cursor}"));
    assert!(resumed.contains("unknown cursor"), "{resumed}");
    assert_allowed(
        &mut node.log_in("admin"),
        &[&format!("SSCAN tokens {cursor}")],
    );

    let to_shard = app.ask_bytes(&[b"PUBLISH", b"\0shard\0admin", b"text"]);
    assert!(to_shard.starts_with("-NOPERM"), "{to_shard}");

    let commands = ["HELLO 3", "SUBSCRIBE admin", "MULTI", "AUTH app secret"];
    assert_allowed(&mut admin, &commands);
    admin.ask("CONFIG RESETSTAT");
    assert!(admin.ask("EXEC").starts_with("*[+OK, -NOPERM"));
    assert_eq!(node.log_in("admin").ask("PUBLISH admin text"), ":0");
}

/// Sends each of `conversations` on a new connection to a node, and checks that the last reply
/// contains the expected parts in their order. The user `app` has `rules`.
///
/// Does the same with Redis 7.0 if it is installed. Valkey agrees with it, but Redis 8 does not.
async fn assert_like_redis(rules: &str, conversations: &[(&[&str], &[&str])]) {
    let node = Node::with(&format!(
        "user app {rules}\nuser default on nopass ~* &* +@all"
    ))
    .await;
    let redis = Redis::start_if_installed().unwrap();
    if let Some(redis) = &redis {
        let reply = Client::connect(redis.address()).ask(&format!("ACL SETUSER app {rules}"));
        assert_eq!(reply, "+OK");
    }
    for address in redis
        .iter()
        .map(Redis::address)
        .chain([node.served.address()])
    {
        for (commands, parts) in conversations {
            let mut client = Client::connect(address);
            let mut replies: Vec<_> = commands.iter().map(|it| client.ask(it)).collect();
            let reply = replies.pop().unwrap();
            let rest = parts.iter().try_fold(&*reply, |rest, part| {
                rest.split_once(part).map(|(_, rest)| rest)
            });
            assert!(rest.is_some(), "{commands:?}: {reply}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_in_a_transaction_applies_to_the_commands_after_it() {
    let script = "EVAL \"return redis.call('get', 'k')\" 0";
    let (auth, hello) = ("AUTH app secret", "HELLO 2 AUTH app secret");
    let conversations: [(&[&str], &[&str]); 8] = [
        (
            &["MULTI", "SET k v", auth, "SET k w", "INCR app:n", "EXEC"],
            &["*[+OK, +OK, -NOPERM", ", :1]"],
        ),
        (&["GET k"], &["\"v\""]),
        (&["MULTI", hello, "DEL app:n", "EXEC"], &["], -NOPERM"]),
        (&["MULTI", auth, script, "EXEC"], &["*[+OK, -", "access"]),
        (
            &["MULTI", auth, "SELECT 1", "GET app:n", "EXEC"],
            &["*[+OK, -NOPERM", ", \"1\"]"],
        ),
        (
            &["MULTI", "AUTH app wrong", "GET k", "EXEC"],
            &["*[-WRONGPASS", ", \"v\"]"],
        ),
        (
            &["MULTI", auth, "AUTH any", "GET k", "EXEC"],
            &["*[+OK, -ERR AUTH", ", -NOPERM"],
        ),
        (
            &[auth, "MULTI", "AUTH default any", script, "EXEC"],
            &["*[+OK, \"v\"]"],
        ),
    ];
    assert_like_redis("on >secret ~app:* +@all -del -select", &conversations).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_can_check_its_permissions() {
    let checks = [
        ("'get', 'app:1'", "\"true\""),
        ("'get', 'other'", "\"false\""),
        ("'get', 1", "\"false\""),
        ("'del', 'app:1'", "\"false\""),
        ("'del'", "\"false\""),
        ("'set'", "\"true\""),
        ("'publish', 'news', 1", "\"true\""),
        ("'publish', 'other', 1", "\"false\""),
        ("'config', 'get', 'save'", "\"true\""),
        ("'config', 'set', 'save', ''", "\"false\""),
        ("'nonsense'", "-ERR Invalid command passed"),
        ("", "-ERR Please specify at least one argument"),
        ("'get', {}", "must be strings or integers"),
    ];
    let scripts =
        checks.map(|(it, _)| format!("EVAL \"return tostring(redis.acl_check_cmd({it}))\" 0"));
    let commands = scripts.each_ref().map(|it| ["AUTH app secret", it]);
    let mut conversations: Vec<(&[&str], &[&str])> = Vec::new();
    for (commands, (_, reply)) in commands.iter().zip(&checks) {
        conversations.push((commands, std::slice::from_ref(reply)));
    }
    conversations.push((&["ACL LOG"], &["*[]"]));
    let rules = "on >secret ~app:* &news +@all -del -config|set";
    assert_like_redis(rules, &conversations).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_write_of_a_removed_user_does_not_run() {
    let node = Node::with("user app on >secret ~* +@all").await;
    let (mut app, mut admin) = (node.log_in("app"), node.log_in("admin"));
    admin.ask("CLIENT PAUSE 600000 WRITE");
    // The server sends the first reply once it has reached the write.
    app.send(b"PING\r\nSET k v\r\n");
    assert_eq!(app.reply(), "+PONG");
    node.rewrite("");
    assert_allowed(&mut admin, &["ACL LOAD", "CLIENT UNPAUSE"]);
    assert_eq!(app.rest(), "");
    assert_eq!(admin.ask("EXISTS k"), ":0");
}
