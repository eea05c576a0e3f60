//! What a node reports about the clients of its ordinary Redis port.

use std::fs::{self, File};

use dd_testkit::redis::Client;
use tempfile::TempDir;

use crate::commands::ask;
use crate::program::{Program, command, dev, wait_until};
use crate::{get, page_address};

const ANY_PORT: &str = "127.0.0.1:0";

struct Node {
    program: Program,
    folder: TempDir,
    page: String,
    redis: String,
}

impl Node {
    fn start(name: &str, more: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut node = command(&dev(name, more));
        node.args(["--status", ANY_PORT, "--redis", ANY_PORT, "--data"])
            .arg(folder.path().join("data"))
            .stderr(File::create(folder.path().join("log")).unwrap());
        let mut program = Program::spawn_any(&mut node);
        let page = page_address(&mut program);
        let redis = program.line().strip_prefix("redis ").unwrap().to_owned();
        Self {
            program,
            folder,
            page,
            redis,
        }
    }

    /// Connects to the ordinary port, and waits until the node is ready.
    fn connect(&self) -> Client {
        let mut client = Client::connect(&self.redis).unwrap();
        wait_until("the node is ready", || {
            client.ask("PING").unwrap() == "+PONG"
        });
        client
    }

    fn metric(&self, series: &str) -> u64 {
        let metrics = get(&self.page, "/metrics");
        let (_, rest) = metrics.split_once(&format!("\n{series} ")).unwrap();
        rest.lines().next().unwrap().parse().unwrap()
    }

    fn uncoordinated(&self) -> [u64; 3] {
        let series = |kind| format!("dd_redis_uncoordinated_commands_total{{kind=\"{kind}\"}}");
        ["pop", "watch", "lock"].map(|kind| self.metric(&series(kind)))
    }

    /// Waits until `count` lines of the log contain `text`, and returns all such lines.
    fn logged(&self, text: &str, count: usize) -> Vec<String> {
        let mut lines = Vec::new();
        wait_until(text, || {
            let log = fs::read_to_string(self.folder.path().join("log")).unwrap();
            let matching = log.lines().filter(|line| line.contains(text));
            lines = matching.map(str::to_owned).collect();
            lines.len() >= count
        });
        lines
    }

    /// Returns the exit code and the output of `status --check`.
    fn check(&self) -> (Option<i32>, String) {
        let output = ask(&self.folder.path().join("data"), &["status", "--check"]);
        let printed = String::from_utf8(output.stdout).unwrap();
        (output.status.code(), printed)
    }
}

/// Sends `commands` as one pipeline, and checks that none fails.
fn run(client: &mut Client, commands: &[&str]) {
    let pipeline = commands.join("\r\n") + "\r\n";
    client.send(pipeline.as_bytes()).unwrap();
    for command in commands {
        let reply = client.reply().unwrap();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
}

#[test]
fn pops_watches_and_locks_are_reported_unless_they_use_the_primary_port() {
    let options = ["--nodes", "1", "--redis-primary", ANY_PORT];
    let mut node = Node::start("a", &options);
    let line = node.program.line();
    let mut client = node.connect();
    let mut proper = Client::connect(line.strip_prefix("redis-primary ").unwrap()).unwrap();
    run(&mut proper, &["LPOP l", "WATCH k", "SET k v NX PX 9000"]);
    let harmless = ["SET NX NX", "SET k v XX", "GET k", "XREAD STREAMS x 0"];
    run(&mut client, &harmless);
    run(&mut client, &["XGROUP CREATE x g 0 MKSTREAM"]);
    assert_eq!(node.uncoordinated(), [0, 0, 0]);

    let pops = [
        "LPOP l",
        "RPOP l",
        "SPOP s",
        "ZPOPMIN z",
        "ZPOPMAX z",
        "RPOPLPUSH l m",
        "BRPOP l 0.001",
        "XREADGROUP GROUP g c STREAMS x >",
    ];
    let locks = [
        "SET k v px 9000 nx",
        "SET k v IFEQ w",
        "SETNX k v",
        "MSETNX k v",
        "DELIFEQ k w",
    ];
    run(&mut client, &pops);
    run(&mut client, &locks);
    run(&mut client, &["WATCH k", "MULTI", "BLPOP l 0", "EXEC"]);
    assert_eq!(node.uncoordinated(), [9, 1, 5]);
    // This script is slow enough to be rolled back and rerun on its own thread.
    let script = "EVAL \"redis.call('rpop', 'l') redis.call('setnx', 'k', 1) \
                  local t = os.clock() while os.clock() < t + 0.05 do end\" 0";
    run(&mut client, &[script]);
    assert_eq!(node.uncoordinated(), [10, 1, 6]);
    let stats = client.ask("INFO stats").unwrap();
    assert!(stats.contains("uncoordinated_pop_commands:10"), "{stats}");

    let about = client.ask("CLIENT INFO").unwrap();
    let address = about.split(' ').find_map(|it| it.strip_prefix("addr="));
    let warnings = node.logged("ordinary Redis port", 3);
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    for (warning, command) in warnings.iter().zip(["lpop", "set", "watch"]) {
        let is_complete = warning.contains(address.unwrap()) && warning.contains(command);
        assert!(is_complete, "{warning}");
    }
    wait_until("the node is healthy", || node.check().0 == Some(0));
}

#[test]
fn nothing_is_counted_without_a_primary() {
    let node = Node::start("a", &["--nodes", "1"]);
    run(&mut node.connect(), &["LPOP l", "WATCH k", "SETNX k v"]);
    assert_eq!(node.uncoordinated(), [0, 0, 0]);
}

#[test]
fn refused_clients_are_logged_counted_and_a_problem() {
    let node = Node::start("a", &["--nodes", "1", "--redis-max-clients", "1"]);
    let _accepted = node.connect();
    assert_eq!(node.metric("dd_redis_max_clients"), 1);
    assert_eq!(node.metric("dd_redis_refused_clients_total"), 0);
    wait_until("the node is healthy", || node.check().0 == Some(0));
    for _ in 0..3 {
        let reply = Client::connect(&node.redis).unwrap().reply().unwrap();
        assert_eq!(reply, "-ERR max number of clients reached");
    }
    assert_eq!(node.metric("dd_redis_refused_clients_total"), 3);
    assert_eq!(node.logged("too many clients", 1).len(), 1);
    let (code, printed) = node.check();
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("refused Redis clients"), "{printed}");
}

#[test]
fn messages_beyond_the_quota_are_counted_and_a_problem() {
    const METRIC: &str = "dd_redis_unrelayed_messages_total";
    let options = ["--max-memory", "10MB"];
    let a = Node::start("a", &[&options[..], &["--nodes=1"]].concat());
    let invitation = a.program.invite();
    let _b = Node::start("b", &[&options[..], &[&invitation]].concat());
    let mut client = a.connect();
    wait_until("the node is healthy", || a.check().0 == Some(0));
    assert_eq!(a.metric(METRIC), 0);
    // Messages expire, so a slow publisher of smaller ones would never fill the quota of 1 MB.
    let publish = dd_testkit::redis::request(&[b"PUBLISH", b"news", &vec![b'x'; 1_000_000]]);
    wait_until("a message is not relayed", || {
        client.send(&publish).unwrap();
        client.reply().unwrap();
        a.metric(METRIC) > 0
    });
    assert_eq!(a.metric(METRIC), 1);
    let (code, printed) = a.check();
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains("pub/sub messages"), "{printed}");
}

#[test]
fn a_grant_of_an_unknown_command_is_logged_by_its_position() {
    let users = tempfile::NamedTempFile::new().unwrap();
    fs::write(&users, "\nuser default on nopass +hunter2 +@all").unwrap();
    let path = users.path().to_str().unwrap();
    let node = Node::start("a", &["--nodes", "1", "--redis-users", path]);
    let rules = node.connect().ask("ACL LIST").unwrap();
    let warning = node.logged("unknown command", 1).concat();
    assert!(warning.contains("line=2 word=5"), "{warning}");
    assert!(!(warning + &rules).contains("hunter2"));
}

mod slow {
    use super::*;

    #[test]
    fn a_member_without_a_primary_port_reports_them_too() {
        let a = Node::start("a", &["--nodes=1", "--redis-primary", ANY_PORT]);
        let b = Node::start("b", &[&a.program.invite()]);
        let mut client = b.connect();
        wait_until("b learns of the primary", || {
            run(&mut client, &["LPOP l"]);
            b.uncoordinated()[0] > 0
        });
        b.logged("ordinary Redis port", 1);
    }
}
