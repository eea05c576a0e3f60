//! Reloading and checking the options, and the options for Redis clients and logs.

use std::fs::{self, File};

use dd_testkit::redis::Client;
use serde_json::Value;
use tempfile::TempDir;

use crate::import::{run as send, start_node};
use crate::program::{ALONE, Program, command, run, wait_until};

/// A node that runs from an options file.
struct Node {
    // Dropped before its directory.
    program: Program,
    folder: TempDir,
    config: String,
    options: String,
    redis: String,
}

impl Node {
    fn start(more: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display();
        let options = format!(
            "dev = 'secret'\nnode = 'a'\nnodes = 1\nredis = '127.0.0.1:0'\ndata = '{path}/data'\n\
             redis-users = '{path}/users'\n"
        );
        let config = format!("{path}/node.toml");
        fs::write(&config, format!("{options}{more}")).unwrap();
        let users = "user default on nopass ~* &* +@all";
        fs::write(folder.path().join("users"), users).unwrap();
        let mut program = Program::start(&["--config", &config]);
        let redis = program.line_skipping("changes ");
        let redis = redis.strip_prefix("redis ").unwrap().to_owned();
        assert_eq!(program.ask("ready"), "ok ready");
        Self {
            program,
            folder,
            config,
            options,
            redis,
        }
    }

    fn edit(&self, more: &str) {
        fs::write(&self.config, format!("{}{more}", self.options)).unwrap();
    }

    /// Returns whether `subcommand` succeeded, and all that it printed.
    fn admin(&self, subcommand: &str) -> (bool, String) {
        let output = command(&[subcommand, "--config", &self.config])
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), printed)
    }

    fn ask(&self, line: &str) -> String {
        Client::connect(&self.redis).unwrap().ask(line).unwrap()
    }

    /// Replaces the users file with the default user and `more`.
    fn write_users(&self, more: &str) {
        let users = format!("user default on nopass ~* &* +@all\n{more}");
        fs::write(self.folder.path().join("users"), users).unwrap();
    }

    fn reports_changed(&self, file: &str) -> bool {
        let (_, status) = self.admin("status");
        status.contains(&format!("/{file} has changed since a loaded it"))
    }

    fn has_limit(&self, megabytes: u64) -> bool {
        let reply = self.ask("CONFIG GET maxmemory");
        reply.contains(&format!("\"{megabytes}000000\""))
    }
}

#[test]
fn renew_applies_a_higher_limit_and_names_the_other_changes() {
    let node = Node::start("max-memory = '100MB'");
    for (options, applied, restart, limit) in [
        ("max-memory = '100MB'", "none", "none", 100),
        (
            "max-memory = '200MB'\ncache = '0'",
            "max-memory",
            "cache",
            200,
        ),
        ("max-memory = '200MB'\ncache = '0'", "none", "cache", 200),
        ("max-memory = '100MB'", "none", "max-memory", 200),
        ("", "none", "max-memory", 200),
    ] {
        node.edit(options);
        let (success, printed) = node.admin("renew");
        assert!(success, "{printed}");
        assert!(
            printed.contains(&format!("applied options: {applied}\n")),
            "{printed}"
        );
        assert!(
            printed.contains(&format!("restart needed for: {restart}\n")),
            "{printed}"
        );
        assert!(node.has_limit(limit), "{options}");
    }
    assert!(
        node.ask("CONFIG GET maxmemory-policy")
            .contains("noeviction")
    );
    assert!(node.ask("INFO memory").contains("maxmemory_rss:400000000"));
    node.edit("max-memory = '300MB'");
    node.program.signal("HUP");
    wait_until("SIGHUP raises the limit", || node.has_limit(300));
}

#[test]
fn a_cache_grows_to_its_raised_limit() {
    let node = Node::start("max-memory = '1MB'\ncache = '0'");
    node.edit("max-memory = '200MB'\ncache = '0'");
    assert!(node.admin("renew").0);
    let mut client = Client::connect(&node.redis).unwrap();
    for n in 0..300 {
        send(&mut client, &format!("SET k{n} {}", "x".repeat(10_000)));
    }
    assert_eq!(node.ask("DBSIZE"), ":300");
}

#[test]
fn renew_reloads_credentials_despite_errors_in_the_options() {
    let node = Node::start("max-memory = '100MB'");
    let mistakes = [
        ("max-memry = '200MB'", "max-memry"),
        ("max-memory = 200MB", "line 7"),
        ("max-memory = '200'", "add a unit"),
        (
            "max-memory = '200MB'\nfile = '/no/such/file'",
            "/no/such/file",
        ),
    ];
    for (n, (options, why)) in mistakes.into_iter().enumerate() {
        let users = format!("user default on nopass ~* &* +@all\nuser u{n} on >pw +ping");
        fs::write(node.folder.path().join("users"), users).unwrap();
        node.edit(options);
        let (success, printed) = node.admin("renew");
        assert!(!success && printed.contains(why), "{printed}");
        assert!(printed.contains("reloaded the credentials"), "{printed}");
        assert_eq!(node.ask(&format!("AUTH u{n} pw")), "+OK");
        assert!(node.has_limit(100));
    }
    node.edit("max-memory = '100MB'");
    let (_, printed) = node.admin("renew");
    assert!(printed.contains("/users"), "{printed}");
}

#[cfg(target_os = "linux")]
#[test]
fn renew_refuses_a_limit_above_the_available_memory() {
    let node = Node::start("max-memory = '100MB'");
    node.write_users("user ann on >pw +ping");
    node.edit("max-memory = '900TB'");
    let (success, printed) = node.admin("renew");
    assert!(
        !success && printed.contains("max-memory is above"),
        "{printed}"
    );
    assert!(node.has_limit(100));
    assert_eq!(node.ask("AUTH ann pw"), "+OK");
    assert!(!node.reports_changed("users"));
}

#[test]
fn a_changed_credentials_file_is_reported_until_it_is_reloaded() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    fs::write(&token, "0123456789abcdef").unwrap();
    let options =
        format!("changes = '127.0.0.1:0'\nchanges-prefix = ['']\nchanges-token = {token:?}");
    let node = Node::start(&options);
    node.write_users("user ann on nonsense");
    fs::write(&token, "fedcba9876543210").unwrap();
    wait_until("both files are reported", || {
        node.reports_changed("users") && node.reports_changed("token")
    });
    assert!(!node.admin("renew").0);
    assert!(node.reports_changed("users") && !node.reports_changed("token"));

    node.write_users("user ann on >pw +ping");
    assert_eq!(node.ask("ACL LOAD"), "+OK");
    wait_until("the reload is noticed", || !node.reports_changed("users"));
}

#[test]
fn check_validates_the_options_and_files_of_a_running_node() {
    let node = Node::start("");
    // The port and the data directory are in use.
    node.edit(&format!("listen = '{}'", node.program.address()));
    let (success, printed) = node.admin("check");
    assert!(success, "{printed}");
    for (options, why) in [
        ("lisen = 'a:1'", "`lisen`"),
        ("seed = '127.0.0.1'", "it has no port"),
        (
            "redis-cert = '/no/such.pem'\nredis-key = '/no/such.key'",
            "/no/such.pem",
        ),
        (
            "redis-password-file = '/no/such/password'",
            "/no/such/password",
        ),
    ] {
        node.edit(options);
        let (success, printed) = node.admin("check");
        assert!(!success && printed.contains(why), "{printed}");
    }
    node.edit("");
    let users = node.folder.path().join("users");
    fs::write(&users, "user a on +nonsense").unwrap();
    let (success, printed) = node.admin("check");
    assert!(success && printed.contains("line=1 word=4"), "{printed}");
    fs::write(&users, "user a on -nonsense").unwrap();
    let (success, printed) = node.admin("check");
    assert!(!success && printed.contains("line 1"), "{printed}");

    let unused = node.folder.path().join("unused");
    assert!(
        run(&[
            &["check"],
            &ALONE[..],
            &["--data", unused.to_str().unwrap()]
        ]
        .concat())
        .0
    );
    assert!(!unused.exists());
}

#[test]
fn options_set_the_client_limit_and_the_slow_log() {
    let (_node, address) = start_node(&[
        "--redis-max-clients=1",
        "--redis-slow-log-threshold=0s",
        "--redis-slow-log-entries=2",
    ]);
    let mut client = Client::connect(&address).unwrap();
    (0..5).for_each(|_| send(&mut client, "SET k v"));
    assert_eq!(client.ask("SLOWLOG LEN").unwrap(), ":2");
    let refusal = Client::connect(&address).unwrap().reply().unwrap();
    assert!(refusal.contains("max number of clients"), "{refusal}");
}

#[test]
fn an_idle_client_is_disconnected() {
    let (_node, address) = start_node(&["--redis-idle-timeout", "1s"]);
    let closed = Client::connect(&address).unwrap().reply().unwrap_err();
    assert_eq!(closed.kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn every_line_of_a_json_log_is_an_object() {
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut node = command(&[&ALONE[..], &["--log-format", "json"]].concat());
    node.env("RUST_LOG", "info")
        .stderr(File::create(log.path()).unwrap());
    let mut node = Program::spawn(&mut node);
    assert_eq!(node.ask("ready"), "ok ready");
    node.signal("TERM");
    assert!(node.end().success());
    let log = fs::read_to_string(log.path()).unwrap();
    let records: Vec<Value> = (log.lines())
        .map(|line| serde_json::from_str(line).expect(line))
        .collect();
    assert!(records.iter().all(|it| it["timestamp"].is_string()));
    let is_start = |it: &Value| {
        it["level"] == "INFO"
            && it["fields"]["message"] == "store started"
            && it["fields"]["node"] == "a"
    };
    assert!(records.iter().any(is_start), "{log}");
}
