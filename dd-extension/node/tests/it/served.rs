//! The servers in `dd-node`: Redis, metrics and health probes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dd_extension::Authority;
use dd_testkit::free_address;
use dd_testkit::redis::Client;

use crate::get;
use crate::program::{ALONE, Program, command, dev, wait_until};

/// Starts a node under `ulimit`, with `limit` as its arguments.
fn limited(limit: &str, more: &[&str]) -> Program {
    let node = command(&[]);
    let mut shell = Command::new("sh");
    let script = format!("ulimit {limit} && exec \"$0\" \"$@\"");
    shell.args(["-c", &script]).arg(node.get_program());
    shell.stdin(Stdio::piped()).stdout(Stdio::piped());
    Program::spawn(shell.args(ALONE).args(more))
}

/// Connects a Redis client and sends `PING`. Returns the reply and the client.
fn ping(address: &str) -> (String, Client) {
    let mut client = Client::connect(address).unwrap();
    (client.ask("PING").expect("no response"), client)
}

#[test]
fn redis_clients_leave_file_descriptors_for_the_disk_and_probes() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().to_str().unwrap();
    let serve = [
        "--data",
        data,
        "--metrics",
        "127.0.0.1:0",
        "--redis",
        "127.0.0.1:0",
    ];
    let mut node = limited("-n 200", &serve);
    let metrics = node.line();
    let metrics = metrics.strip_prefix("metrics http://").unwrap();
    let metrics = metrics.strip_suffix("/metrics").unwrap();
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let (mut clients, mut refused) = (Vec::new(), 0);
    for _ in 0..300 {
        match ping(&redis) {
            (line, client) if line == "+PONG" => clients.push(client),
            (line, _) => {
                assert_eq!(line, "-ERR max number of clients reached");
                refused += 1;
            }
        }
    }
    assert!((50..100).contains(&clients.len()), "{}", clients.len());
    assert_eq!(clients.len() + refused, 300);
    assert_eq!(node.ask("add hits 1"), "ok 1");
    assert_eq!(node.ask("persist"), "ok persisted");
    assert!(get(metrics, "/healthz").starts_with("HTTP/1.1 200 "));
    // Disconnecting clients frees their slots.
    clients.clear();
    let begin = Instant::now();
    while ping(&redis).0 != "+PONG" {
        assert!(begin.elapsed() < Duration::from_secs(60));
    }
}

#[test]
fn feed_clients_leave_file_descriptors_for_the_disk_and_probes() {
    let folder = tempfile::tempdir().unwrap();
    let [data, token] = ["data", "token"].map(|name| folder.path().join(name));
    std::fs::write(&token, "0123456789abcdef").unwrap();
    let [data, token] = [&data, &token].map(|path| path.to_str().unwrap());
    let any = "127.0.0.1:0";
    let serve = [
        "--data",
        data,
        "--metrics",
        any,
        "--changes",
        any,
        "--changes-prefix=",
        "--changes-token",
        token,
    ];
    let mut node = limited("-n 200", &serve);
    let metrics = node.line();
    let metrics = metrics.strip_prefix("metrics http://").unwrap();
    let metrics = metrics.strip_suffix("/metrics").unwrap();
    let changes = node.line();
    let changes = changes.strip_prefix("changes http://").unwrap();
    let changes = changes.strip_suffix("/changes").unwrap();
    let follow_with = |headers: &str| {
        let mut stream = TcpStream::connect(changes).unwrap();
        let limit = Some(Duration::from_secs(20));
        stream.set_read_timeout(limit).unwrap();
        let request = format!("GET /changes?token=0123456789abcdef HTTP/1.1\r\n{headers}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let (mut stream, mut line) = (BufReader::new(stream), String::new());
        stream.read_line(&mut line).expect("no response");
        (line, stream)
    };
    // Keep only the accepted connections, so that this process needs few descriptors itself.
    let mut accepted = Vec::new();
    for _ in 0..300 {
        match follow_with("") {
            (line, stream) if line == "HTTP/1.1 200 OK\r\n" => accepted.push(stream),
            (line, _) => assert_eq!(line, "HTTP/1.1 503 Service Unavailable\r\n"),
        }
    }
    assert!((50..100).contains(&accepted.len()), "{}", accepted.len());
    // A browser's `EventSource` would give up after a 503, so the server sends it a 200 with a
    // retry delay instead.
    let (line, rest) = follow_with("Accept: text/event-stream\r\n");
    assert_eq!(line, "HTTP/1.1 200 OK\r\n");
    let rest = std::io::read_to_string(rest).unwrap();
    assert!(rest.ends_with("\nretry: 5000\n\n"), "{rest}");
    assert_eq!(node.ask("add hits 1"), "ok 1");
    assert_eq!(node.ask("persist"), "ok persisted");
    assert!(get(metrics, "/healthz").starts_with("HTTP/1.1 200 "));
}

#[test]
fn the_open_file_limit_is_raised() {
    let mut node = limited("-S -n 100", &["--redis", "127.0.0.1:0"]);
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let clients: Vec<_> = (0..150).map(|_| ping(&redis)).collect();
    assert!(clients.iter().all(|(line, _)| line == "+PONG"));
}

#[test]
fn renew_reloads_the_redis_tls_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let files = ["redis.pem", "redis.key"].map(|name| folder.path().join(name));
    let own = Authority::new(&"shop".parse().unwrap()).unwrap();
    let own = own.issue(&"a".parse().unwrap()).unwrap();
    std::fs::write(&files[0], own.certificate_pem()).unwrap();
    std::fs::write(&files[1], own.key_pem()).unwrap();
    let [certificate, key] = files.each_ref().map(|path| path.to_str().unwrap());
    let encrypted = ["--redis-cert", certificate, "--redis-key", key];
    let serve = [&ALONE[..], &["--redis", "127.0.0.1:0"], &encrypted].concat();
    let mut node = Program::start(&serve);
    assert!(node.line().starts_with("redis "));
    assert!(node.ask("renew").starts_with("ok valid for "));
    std::fs::write(&files[0], "").unwrap();
    let answer = node.ask("renew");
    let why = format!("error failed to reload the Redis TLS certificate: {certificate}");
    assert!(answer.starts_with(&why), "{answer}");
}

/// Sends a Redis command and returns the reply, or an empty string if the client is disconnected.
fn reply(client: &mut Client, command: &str) -> String {
    client.ask(command).unwrap_or_default()
}

#[test]
fn keyspace_notifications_can_be_enabled_at_startup() {
    let notified = ["--redis", "127.0.0.1:0", "--redis-notifications", "Ex"];
    let mut node = Program::start(&[&ALONE[..], &notified].concat());
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let mut client = ping(&redis).1;
    assert_eq!(
        reply(&mut client, "CONFIG GET notify-*"),
        "*[\"notify-keyspace-events\", \"xE\"]"
    );
}

#[test]
fn a_password_is_rotated_without_downtime() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    write("old\n");
    let password = ["--redis-password-file", file.to_str().unwrap()];
    let serve = [&ALONE[..], &["--redis", "127.0.0.1:0"], &password].concat();
    let mut node = Program::start(&serve);
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let connect = || ping(&redis).1;
    let mut old_client = connect();
    assert_eq!(reply(&mut old_client, "AUTH old"), "+OK");

    write("new\nold\n");
    node.signal("HUP");
    let mut client = connect();
    let begin = Instant::now();
    while reply(&mut client, "AUTH new") != "+OK" {
        assert!(begin.elapsed() < Duration::from_secs(60));
    }
    assert_eq!(reply(&mut old_client, "PING"), "+PONG");
    assert_eq!(reply(&mut connect(), "AUTH old"), "+OK");

    write("new\n");
    assert!(node.ask("renew").starts_with("ok valid for "));
    assert!(reply(&mut connect(), "AUTH old").starts_with("-WRONGPASS"));
    assert_eq!(
        reply(&mut old_client, "PING"),
        "",
        "a client with the old password is disconnected"
    );
    assert_eq!(reply(&mut client, "PING"), "+PONG");
    // An empty password file does not disable authentication.
    write("");
    let answer = node.ask("renew");
    assert!(
        answer.starts_with("error ") && answer.contains("no password"),
        "{answer}"
    );
    assert!(reply(&mut connect(), "GET key").starts_with("-NOAUTH"));
}

#[test]
fn a_read_replica_waits_for_members_that_start_later() {
    let (folder, address) = (tempfile::tempdir().unwrap(), free_address().unwrap());
    let (folder, seed) = (folder.path().to_str().unwrap(), address.to_string());
    let own = free_address().unwrap().to_string();
    let reads = [
        "--reader", "--seed", &seed, "--listen", &own, "--data", folder,
    ];
    let mut reader = command(&dev("r", &reads));
    let mut reader = reader.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(reader.stderr.take().unwrap()).lines();
    let waits = |line: &std::io::Result<String>| {
        let line = line.as_ref().unwrap();
        line.contains("no node agreed to serve this read replica") && line.contains(&seed)
    };
    assert!(
        log.any(|line| waits(&line)),
        "the node exited instead of waiting"
    );
    let mut node = Program::start(&dev("a", &["--nodes=1", "--listen", &seed]));
    let mut printed = BufReader::new(reader.stdout.take().unwrap()).lines();
    let first = printed.next().unwrap().unwrap();
    assert_eq!(first, format!("ok r of dev listens at {own}"));
    drop(reader.stdin.take());
    assert!(reader.wait().unwrap().success());
    assert_eq!(node.ask("quit"), "ok bye");
}

#[test]
fn a_read_replica_serves_reads_and_rejects_writes() {
    let mut node = Program::start(&ALONE);
    node.ask("set motd hello");
    let seed = node.address().to_owned();
    let mut reader = Program::start(&[
        "--dev",
        "secret",
        "--node",
        "r",
        "--reader",
        "--seed",
        &seed,
        "--redis",
        "127.0.0.1:0",
    ]);
    let redis = reader.line().strip_prefix("redis ").unwrap().to_owned();
    assert_eq!(reader.ask("ready"), "ok ready");
    assert_eq!(reader.ask("get motd"), "ok lww_register hello");
    let refused = reader.ask("set motd other");
    assert!(
        refused.starts_with("error this node is a read replica"),
        "{refused}"
    );
    let (_, mut client) = ping(&redis);
    let line = reply(&mut client, "SET key value");
    assert!(
        line.starts_with("-READONLY this node is a read replica"),
        "{line}"
    );
    // Load balancers check these fields to find a writable node.
    let info = reply(&mut client, "INFO replication");
    for line in ["role:slave", "master_link_status:up"] {
        assert!(info.split("\\r\\n").any(|one| one == line), "{info}");
    }
    // Monitoring plug-ins check these.
    let mut field = |name: &str| {
        let info = reply(&mut client, "INFO replication");
        let mut fields = info.split("\\r\\n").filter_map(|it| it.split_once(':'));
        let found = fields.find(|(field, _)| *field == name);
        found.map(|(_, value)| value.parse::<i64>().unwrap())
    };
    assert_eq!(field("master_sync_in_progress"), Some(0));
    assert_eq!(field("master_link_down_since_seconds"), None);
    node.signal("STOP");
    wait_until("silence", || field("master_last_io_seconds_ago") != Some(0));
    node.signal("CONT");
    wait_until("a frame", || {
        node.ask("add hits 1");
        field("master_last_io_seconds_ago") == Some(0)
    });
    assert_eq!(node.ask("quit"), "ok bye");
    wait_until("a lost link", || {
        field("master_link_down_since_seconds") > Some(0)
    });
    assert_eq!(field("master_last_io_seconds_ago"), Some(-1));
    assert_eq!(reader.ask("quit"), "ok bye");
}

#[test]
fn a_node_evicts_keys_under_the_given_prefixes() {
    let limited = ["--redis", "127.0.0.1:0", "--max-memory", "2MB"];
    let prefixes = ["--evict", "a:", "--cache", "0:b:"];
    let mut node = Program::start(&[&ALONE[..], &limited, &prefixes].concat());
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let (_, mut client) = ping(&redis);
    let mut ask = |command: &str| reply(&mut client, command);
    assert_eq!(ask("SET lock 1 EX 1000"), "+OK");
    let value = "x".repeat(20_000);
    for n in 0..300 {
        let (prefix, ttl) = [("a", " EX 9000"), ("b", "")][n % 2];
        assert_eq!(ask(&format!("SET {prefix}:{n} {value}{ttl}")), "+OK");
    }
    assert_eq!(ask("EXISTS lock"), ":1");
    assert_eq!(node.ask("quit"), "ok bye");
}

#[test]
fn an_out_of_memory_node_accepts_writes_again_after_deletes() {
    let limited = ["--redis", "127.0.0.1:0", "--max-memory", "64MB"];
    let mut node = Program::start(&[&ALONE[..], &limited].concat());
    let redis = node.line().strip_prefix("redis ").unwrap().to_owned();
    let (_, mut client) = ping(&redis);
    let mut ask = |command: &str| reply(&mut client, command);
    let value = "x".repeat(1_000_000);
    let set = |n: usize| format!("*3\r\n$3\r\nSET\r\n$3\r\nk{n:02}\r\n$1000000\r\n{value}");
    let fill = |ask: &mut dyn FnMut(&str) -> String| {
        (0..100).take_while(|n| ask(&set(*n)) == "+OK").count()
    };
    let taken = fill(&mut ask);
    assert!((56..=65).contains(&taken), "{taken}");
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.";
    assert_eq!(ask(&set(0)), refused);
    let printed = node.ask("add hits 1");
    assert!(
        printed.starts_with("error node a has no memory left")
            && printed.contains("--max-memory SIZE"),
        "{printed}"
    );
    for n in 0..taken / 2 {
        assert_eq!(ask(&format!("DEL k{n:02}")), ":1");
    }
    let again = fill(&mut ask);
    assert!(again.abs_diff(taken / 2) < 4, "{again} of {taken}");
    node.kill();
}
