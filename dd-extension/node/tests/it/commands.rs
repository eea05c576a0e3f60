//! Admin commands sent to a running node.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use dd_testkit::free_address;
use dd_testkit::process::{Process, signal};
use serde_json::{Value, json};

use crate::program::{Program, command, dev, run, terminal, wait_until};
use crate::{fast, first};

/// Runs an admin command against the node whose data directory is `folder`.
pub(crate) fn ask(folder: &Path, words: &[&str]) -> Output {
    let folder = folder.to_str().unwrap();
    command(&[words, &["--data", folder]].concat())
        .output()
        .unwrap()
}

fn stdout(output: &Output) -> &str {
    std::str::from_utf8(&output.stdout).unwrap()
}

/// Runs an admin command, asserts that it succeeds, and returns its output.
pub(crate) fn text(folder: &Path, words: &[&str]) -> String {
    let output = ask(folder, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
    stdout(&output).to_owned()
}

pub(crate) fn as_json(folder: &Path, words: &[&str]) -> Value {
    let printed = text(folder, &[words, &["--json"]].concat());
    serde_json::from_str(&printed).unwrap()
}

#[test]
fn a_printed_key_that_ends_with_a_star_selects_only_itself() {
    let folder = tempfile::tempdir().unwrap();
    let [data, backup] = ["a", "monday"].map(|name| folder.path().join(name));
    let (directory, backup) = (data.to_str().unwrap(), backup.to_str().unwrap());
    let options = ["--nodes=1", "--data", directory, "--redis", "127.0.0.1:0"];
    let mut a = fast("a", &options);
    let address = a.line().strip_prefix("redis ").unwrap().to_owned();
    assert_eq!(a.ask("ready"), "ok ready");
    let mut client = dd_testkit::redis::Client::connect(&address).unwrap();
    let keys = ["*", "a*", "ab", r"a\x2a", r"a\x5cx2a", "\n*"];
    let mut set_all = |value: &str| {
        for key in keys {
            let set = dd_testkit::redis::request(&[b"SET", key.as_bytes(), value.as_bytes()]);
            client.send(&set).unwrap();
            assert_eq!(client.reply().unwrap(), "+OK");
        }
    };
    set_all("old");
    text(&data, &["backup", backup]);
    set_all("new");
    let printed = text(&data, &["keys"]);
    assert_eq!(printed.lines().count(), keys.len());
    for word in printed.lines() {
        let key = word.trim_matches('\'');
        let restored = text(&data, &["restore-keys", key, "--from", backup]);
        assert_eq!(restored, format!("{word}\n"));
        assert!(text(&data, &["get", key]).contains("old"), "{word}");
    }
}

/// Checks that a node that left the cluster waits when it is started again, because Docker and
/// Kubernetes restart every process that exits.
#[test]
fn a_node_that_left_waits_when_it_is_started_again() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("b");
    let mut a = first("a", &[]);
    let options = [&a.invite(), "--data", data.to_str().unwrap()];
    let mut b = fast("b", &options);
    assert_eq!(b.ask("set motd hello"), "ok written");
    assert_eq!(text(&data, &["leave"]), "left: b\n");
    assert!(b.end().success());
    a.ask_until("members", |members| members.contains("; b left "));

    let waits = dev("b", &[&options[..], &["--serve"]].concat());
    let mut waiting = Process::start(&mut command(&waits), Some).unwrap();
    let begin = Instant::now();
    loop {
        let why = String::from_utf8(ask(&data, &["status"]).stderr).unwrap();
        if why.contains("--rejoin") {
            break;
        }
        assert!(begin.elapsed() < Duration::from_secs(60), "{why}");
    }
    assert!(a.ask("members").contains("; b left "));
    signal(waiting.child.id(), "TERM").unwrap();
    assert!(waiting.end().unwrap().success());
    assert!(
        waiting.line().is_err(),
        "a waiting node should print nothing"
    );

    for more in [&["--rejoin"][..], &[]] {
        let mut b = fast("b", &[&options[..], more].concat());
        a.ask_until("members", |members| members.contains("; b up "));
        assert_eq!(b.ask("get motd"), "ok lww_register hello");
        assert_eq!(b.ask("quit"), "ok bye");
        assert!(b.end().success());
    }
}

/// Returns the current time as a value for `--at`, with a `pause` before and after it. A relative
/// time would count back from whenever the command gets to run.
fn moment(pause: Duration) -> String {
    std::thread::sleep(pause);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    std::thread::sleep(pause);
    now.as_millis().to_string()
}

#[test]
fn keys_are_restored_and_reverted_from_history() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let history = ["--nodes=1", "--history", "7d", "--data"];
    let mut a = fast("a", &[&history[..], &[data.to_str().unwrap()]].concat());
    a.ask("set motd hello");
    assert_eq!(a.ask("persist"), "ok persisted");
    let then = moment(Duration::from_millis(10));
    a.ask("set motd oops");
    a.ask("set other new");

    let back = as_json(&data, &["restore-keys", "", "--at", &then, "--dry-run"]);
    assert_eq!(back, json!(["motd"]));
    let reverted = as_json(&data, &["revert", "a", "--since", &then]);
    assert_eq!(reverted, json!({ "keys": ["motd", "other"], "shared": [] }));
    assert_eq!(text(&data, &["get", "motd"]), "lww_register hello\n");
    assert_eq!(text(&data, &["keys"]), "motd\n");

    // `--exact` restores a single key, not all keys with that prefix.
    a.ask("set motd-2 new");
    a.ask("delete motd");
    let exact = ["restore-keys", "motd", "--exact", "--at", &then];
    assert_eq!(as_json(&data, &exact), json!(["motd"]));
    assert_eq!(text(&data, &["keys", "mot*"]), "motd\nmotd-2\n");

    for (words, why) in [
        (&["restore-keys", "", "--at", "1h"][..], "begins at 20"),
        (&["revert", "b", "--since", "0s"], "b is not a member"),
        (&["restore-keys", ""], "--at"),
        (
            &["revert", "a", "--since", "noon"],
            "expected a time such as",
        ),
    ] {
        let refused = ask(&data, words);
        let printed = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(
            !refused.status.success() && printed.contains(why),
            "{printed}"
        );
    }
}

#[test]
fn a_time_between_a_crash_and_the_restart_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let history = ["--nodes=1", "--history", "7d", "--data"];
    let start = || fast("a", &[&history[..], &[data.to_str().unwrap()]].concat());
    let mut a = start();
    a.ask("set motd hello");
    assert_eq!(a.ask("persist"), "ok persisted");
    let idle = moment(Duration::from_secs(2));
    assert_eq!(a.ask("persist"), "ok persisted");
    a.kill();
    let down = moment(Duration::from_secs(2));
    let mut a = start();
    a.ask("set motd oops");
    assert_eq!(a.ask("persist"), "ok persisted");

    let restore = |at: &str| ask(&data, &["restore-keys", "", "--at", at]);
    let refused = restore(&down);
    let printed = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success(), "{printed}");
    assert!(
        printed.contains("covered until 20") && printed.contains("from 20"),
        "{printed}"
    );
    assert_eq!(text(&data, &["get", "motd"]), "lww_register oops\n");
    assert!(restore(&idle).status.success());
    assert_eq!(text(&data, &["get", "motd"]), "lww_register hello\n");
}

/// Like `ask`, but with a terminal as standard input, on which `line` is typed.
fn ask_at_terminal(folder: &Path, words: &[&str], line: &str) -> Output {
    let (mut keys, input) = terminal();
    writeln!(keys, "{line}").unwrap();
    let folder = folder.to_str().unwrap();
    let mut asked = command(&[words, &["--data", folder]].concat());
    asked.stdin(input).output().unwrap()
}

#[test]
fn irreversible_commands_prompt_at_a_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let history = ["--nodes=1", "--history", "7d", "--data"];
    let mut a = fast("a", &[&history[..], &[data.to_str().unwrap()]].concat());
    a.ask("set motd hello");
    let backup = folder.path().join("monday");
    a.ask(&format!("backup {}", backup.to_str().unwrap()));
    a.ask("set motd oops");
    let restore = ["restore-keys", "", "--from", backup.to_str().unwrap()];
    for (line, is_done) in [("", false), ("n", false), ("y", true)] {
        let output = ask_at_terminal(&data, &restore, line);
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(errors.starts_with("Change 1 key on all nodes?"), "{errors}");
        assert_eq!(output.status.success(), is_done, "{errors}");
        let motd = text(&data, &["get", "motd"]);
        assert_eq!(motd.contains("hello"), is_done, "{motd}");
    }
    // There is nothing left to change, so there is no prompt.
    assert!(ask_at_terminal(&data, &restore, "n").status.success());
    let revert = ["revert", "a", "--since", "0s"];
    let output = ask_at_terminal(&data, &revert, "n");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        errors.starts_with("using the state at ") && errors.contains(" GMT, local time "),
        "{errors}"
    );
}

#[test]
fn who_lists_the_writers_of_a_key() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let mut a = first("a", &["--data", data.to_str().unwrap()]);
    let mut b = fast("b", &[&a.invite()]);
    a.ask_until("members", |members| members.contains("b up"));
    a.ask("insert tags red");
    b.ask("insert tags \"dark blue\"");
    b.ask("set motd hello");
    a.ask_until("get motd", |motd| motd.contains("hello"));
    a.ask_until("get tags", |tags| tags.contains("blue"));

    let tags = text(&data, &["who", "tags"]);
    let (blue, red) = tags.split_once('\n').unwrap();
    assert!(
        blue.starts_with("or_set<str> \"dark blue\": b, after "),
        "{tags}"
    );
    assert!(red.starts_with("or_set<str> red: a, after "), "{tags}");
    let motd = as_json(&data, &["who", "motd"]);
    let write = &motd["writes"][0];
    assert_eq!((&write["node"], &write["place"]), (&json!("b"), &json!([])));
    let written = write["written_ms"].as_u64().unwrap();
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    assert!(write["process_started_ms"].as_u64().unwrap() <= written && written <= now);
    assert_eq!(text(&data, &["who", "nothing"]), "");
}

#[test]
fn a_stale_socket_is_replaced_but_a_live_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let options = ["--nodes", "1", "--data", data.to_str().unwrap()];
    let mut a = fast("a", &options);
    // Once the node responds on standard input, its control socket is ready too.
    a.ask("members");
    a.kill();
    assert!(
        data.join("dd-node.sock").exists(),
        "a killed node leaves its socket"
    );
    let mut a = fast("a", &options);
    a.ask("members");
    assert_eq!(text(&data, &["members"]).lines().count(), 1);
    let socket = data.join("dd-node.sock");
    let other = ["--nodes=1", "--control", socket.to_str().unwrap()];
    let mut refused = command(&[&["--dev", "secret", "--node", "b"][..], &other].concat());
    let refused = refused.output().unwrap();
    let why = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(why.contains("another node is already listening"), "{why}");
    drop(a);
}

#[test]
fn the_change_feed_serves_clients_with_the_token() {
    let folder = tempfile::tempdir().unwrap();
    let token = folder.path().join("token");
    std::fs::write(&token, "\u{feff}0123456789abcdef\r\n").unwrap();
    let options = [
        "--nodes=1",
        "--changes",
        "127.0.0.1:0",
        "--changes-prefix=",
        "--changes-token",
    ];
    let mut a = fast("a", &[&options[..], &[token.to_str().unwrap()]].concat());
    let address = a.line();
    let address = address.strip_prefix("changes http://").unwrap();
    let mut stream = TcpStream::connect(address.strip_suffix("/changes").unwrap()).unwrap();
    let request = "GET /changes?token=0123456789abcdef HTTP/1.1\r\nHost: example.org\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    a.send("add hits 1");
    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let event = lines
        .find(|line| line.starts_with("data: {\"key\":\"hits\""))
        .unwrap();
    assert!(event.contains("\"value\":1"), "{event}");
}

#[test]
fn restoring_from_another_cluster_prints_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, theirs] = ["ours", "theirs"].map(|name| folder.path().join(name));
    let [ours, theirs] = [&ours, &theirs].map(|path| path.to_str().unwrap());
    let mut other = fast("a", &["--cluster", "test", "--nodes=1", "--data", theirs]);
    assert_eq!(other.ask("set motd hello"), "ok written");
    assert_eq!(other.ask("persist"), "ok persisted");
    let _own = fast("a", &["--nodes=1", "--data", ours]);
    let restore = ["restore-keys", "", "--from", theirs, "--dry-run"];
    let output = ask(Path::new(ours), &restore);
    assert_eq!(stdout(&output), "motd\n");
    let warning = "warning: the backup is from cluster test, but this node is in cluster dev\n";
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.starts_with(warning), "{errors}");
}

#[test]
fn the_backup_command_writes_a_file_or_a_directory() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let data = folder.path().join("a");
    let mut a = fast("a", &["--nodes=1", "--data", data.to_str().unwrap()]);
    assert_eq!(a.ask("add hits 3"), "ok 3");

    // Back up to a single file. Truncating it anywhere makes it invalid.
    let file = ask(&data, &["backup", "-"]);
    assert!(file.status.success(), "{file:?}");
    let (whole, cut) = (path("monday.dd"), path("cut.dd"));
    std::fs::write(&whole, &file.stdout).unwrap();
    let length = file.stdout.len();
    for end in [0, length / 2, length - 1] {
        std::fs::write(&cut, &file.stdout[..end]).unwrap();
        for command in [
            &["verify", &cut][..],
            &["restore", &cut, &path("c"), "--node", "c"],
        ] {
            let (success, why) = run(command);
            assert!(!success, "{end} of {length} bytes: {why}");
        }
    }
    assert!(run(&["verify", &whole]).0);
    let (success, why) = run(&["restore", &whole, &path("b"), "--node", "b"]);
    assert!(success, "{why}");
    let mut b = fast("b", &["--nodes=1", "--data", &path("b")]);
    assert_eq!(b.ask("get hits"), "ok pn_counter 3");

    // A backup directory also contains the member list. A non-empty directory is not overwritten.
    let backup = ["backup", &path("tuesday")];
    assert_eq!(text(&data, &backup), format!("folder: {}\n", backup[1]));
    let verified = command(&["verify", backup[1]]).output().unwrap();
    assert!(stdout(&verified).contains("members: a up"), "{verified:?}");
    let again = ask(&data, &backup);
    let why = String::from_utf8_lossy(&again.stderr);
    assert!(
        !again.status.success() && why.contains("is not empty"),
        "{why}"
    );
}

#[test]
fn reads_and_backups_are_refused_before_catch_up() {
    let folder = tempfile::tempdir().unwrap();
    let [a, b] = ["a", "b"].map(|name| folder.path().join(name));
    let addresses = [(); 2].map(|()| free_address().unwrap().to_string());
    let start = |name: &str, data: &Path, address: &str| {
        let own = ["--nodes", "2", "--seed", &addresses.join(",")].map(str::to_owned);
        let own: Vec<&str> = own.iter().map(String::as_str).collect();
        let own = [
            &own[..],
            &["--listen", address, "--data", data.to_str().unwrap()],
        ];
        Program::start(&[&["--dev", "secret", "--node", name][..], &own.concat()].concat())
    };
    let (mut first, mut second) = std::thread::scope(|scope| {
        let first = scope.spawn(|| start("a", &a, &addresses[0]));
        let second = start("b", &b, &addresses[1]);
        (first.join().unwrap(), second)
    });
    assert_eq!(second.ask("ready"), "ok ready");
    second.ask_until("members", |members| members.matches(" up ").count() == 2);
    second.close();
    assert!(second.end().success());
    assert_eq!(first.ask("set motd hello"), "ok written");
    // Restart b while the other member, which it remembers, is paused.
    first.signal("STOP");
    let mut second = start("b", &b, &addresses[1]);
    second.ask("members");
    let copy = folder.path().join("copy");
    let copy = copy.to_str().unwrap();
    for words in [
        &["backup", copy][..],
        &["backup", "-"],
        &["get", "motd"],
        &["keys"],
    ] {
        let refused = ask(&b, words);
        let why = String::from_utf8_lossy(&refused.stderr);
        assert!(why.contains("is catching up"), "{words:?}: {refused:?}");
        assert_eq!((refused.status.code(), stdout(&refused)), (Some(1), ""));
    }
    assert!(!Path::new(copy).exists());
    assert!(
        text(&b, &["members"]).starts_with("a  "),
        "members should work before catch-up"
    );
    first.signal("CONT");
    assert_eq!(second.ask("ready"), "ok ready");
    assert_eq!(text(&b, &["get", "motd"]), "lww_register hello\n");
}

#[test]
fn control_characters_in_keys_and_values_are_escaped() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let key = "a\nWARN fake \u{1b}[31m\u{9b}1m";
    let typed = Value::from(key).to_string();
    let options = dev("a", &["--nodes=1", "--data", data.to_str().unwrap()]);
    let mut a = Program::spawn(command(&options).stderr(Stdio::piped()));
    let log = BufReader::new(a.process.child.stderr.take().unwrap());
    let shown = r#""a\nWARN fake \u001b[31m\u009b1m""#;
    assert_eq!(a.ask(&format!("set {typed} {typed}")), "ok written");
    assert_eq!(a.ask("keys"), format!("ok 1 keys: {shown}"));
    assert_eq!(
        a.ask(&format!("get {typed}")),
        format!("ok lww_register {shown}")
    );
    let warning = a.ask(&format!("add {typed} 1"));
    assert!(
        warning.starts_with(&format!("ok 1 ({shown} now holds a ")),
        "{warning}"
    );
    let warning = log.lines().map(Result::unwrap);
    let warning = { warning }
        .find(|line| line.contains("more than one type"))
        .unwrap();
    assert!(warning.contains(shown.trim_matches('"')), "{warning}");

    for words in [
        &["keys"][..],
        &["get", key],
        &["who", key],
        &["keys", "--json"],
    ] {
        let text = text(&data, words);
        let is_raw = |c: char| c.is_control() && c != '\n';
        assert!(
            !text.contains(is_raw) && !text.contains("\nWARN"),
            "{text:?}"
        );
    }
    assert_eq!(as_json(&data, &["keys"]), json!([key]));
}

/// Checks that binary keys can be passed as arguments, since Redis keys can contain arbitrary
/// bytes.
#[test]
fn binary_keys_can_be_passed_as_arguments() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let options = ["--data", data.to_str().unwrap(), "--redis", "127.0.0.1:0"];
    let mut a = fast("a", &[&["--nodes=1"], &options[..]].concat());
    let redis = a.line().strip_prefix("redis ").unwrap().to_owned();
    let mut client = BufReader::new(TcpStream::connect(redis).unwrap());
    let mut command = |words: &[&[u8]]| {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words {
            bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
            bytes.extend_from_slice(&[word, &b"\r\n"[..]].concat());
        }
        client.get_mut().write_all(&bytes).unwrap();
        let mut reply = String::new();
        client.read_line(&mut reply).unwrap();
        reply
    };
    let key = b"id/\xff\x00 \n1";
    assert_eq!(command(&[b"SET", key, b"one"]), "+OK\r\n");
    // Also store a key that only looks escaped, as when a client accidentally converts bytes to
    // their string representation.
    assert_eq!(command(&[b"SET", b"id/b'\\xff'", b"two"]), "+OK\r\n");
    let name = r"id/\xff\x00 \x0a1";
    let listed = format!("'id/b'\\''\\x5cxff'\\'''\n'{name}'\n");
    assert_eq!(text(&data, &["keys", "id/"]), listed);
    assert_eq!(as_json(&data, &["keys", r"id/\xff"]), json!([name]));
    for (name, value) in [
        (name, "one"),
        (r"id/b'\x5cxff'", "two"),
        (r"id/b'\xff'", "two"),
    ] {
        let value = format!("counted_register {value}\n");
        assert_eq!(text(&data, &["get", name]), value, "{name}");
    }
    assert!(text(&data, &["who", name]).starts_with("counted_register: a, at "));

    let backup = folder.path().join("backup");
    let backup = backup.to_str().unwrap();
    text(&data, &["backup", backup]);
    assert_eq!(command(&[b"DEL", key]), ":1\r\n");
    for more in [&["--dry-run"][..], &["--exact"]] {
        let restore = ["restore-keys", name, "--from", backup];
        let restored = text(&data, &[&restore, more].concat());
        assert_eq!(restored, format!("'{name}'\n"), "{more:?}");
    }
    assert_eq!(text(&data, &["get", name]), "counted_register one\n");
}

/// Checks that the documented command generates valid change feed tokens. A token is passed in a
/// URL, so it must not contain reserved characters.
#[test]
fn a_token_generated_as_documented_is_accepted() {
    let page = include_str!("../../../../docs/changes.md");
    let make = page
        .lines()
        .find(|line| line.ends_with(" > token"))
        .unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut token = String::new();
    for _ in 0..20 {
        let made = Command::new("sh")
            .args(["-c", make])
            .current_dir(&folder)
            .status();
        assert!(made.unwrap().success());
        token = std::fs::read_to_string(folder.path().join("token")).unwrap();
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._~".contains(c);
        assert!(token.chars().all(is_plain), "{token:?}");
    }
    let file = folder.path().join("token");
    let options = [
        "--changes",
        "127.0.0.1:0",
        "--changes-prefix=",
        "--changes-token",
        file.to_str().unwrap(),
    ];
    let mut a = fast("a", &[&["--nodes=1"][..], &options].concat());
    let address = a.line();
    let address = address.strip_prefix("changes http://").unwrap();
    let address = address.strip_suffix("/changes").unwrap();
    for (query, head) in [
        (format!("?token={token}"), String::new()),
        (String::new(), format!("Authorization: Bearer {token}\r\n")),
    ] {
        let mut stream = TcpStream::connect(address).unwrap();
        let request = format!("GET /changes{query} HTTP/1.1\r\n{head}\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let first = BufReader::new(stream).lines().next().unwrap();
        assert_eq!(first.unwrap(), "HTTP/1.1 200 OK");
    }
}

mod slow {
    use super::*;

    #[test]
    fn admin_commands_find_a_node_by_its_data_directory() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("a");
        let mut a = fast("a", &["--nodes=1", "--data", data.to_str().unwrap()]);
        let seed = a.address().to_owned();
        assert_eq!(a.ask("repeat 2500 add hits-{i} 1"), "ok 2500 times");
        assert_eq!(a.ask("set \"my motd\" hello"), "ok written");

        // Close the pipe before all output is written, as `head` does.
        let mut keys = command(&["keys", "--data", data.to_str().unwrap()]);
        let mut keys = keys
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        drop(keys.stdout.take());
        let ended = keys.wait_with_output().unwrap();
        assert!(
            ended.status.success() && ended.stderr.is_empty(),
            "{ended:?}"
        );

        assert_eq!(text(&data, &["members"]), format!("a  up  {seed}\n"));
        let members = json!([{ "node": "a", "state": "up", "address": seed }]);
        assert_eq!(as_json(&data, &["members"]), members);
        let status = text(&data, &["status"]);
        assert!(
            status.contains("members  1 of 1 up\nkeys     2501\n"),
            "{status}"
        );
        assert_eq!(as_json(&data, &["status"])["node"], "a");
        assert_eq!(text(&data, &["get", "hits-7"]), "pn_counter 1\n");
        assert_eq!(text(&data, &["get", "nothing"]), "");
        // The listing spans several pages, and includes a key that needs quoting.
        assert_eq!(text(&data, &["keys"]).lines().count(), 2501);
        assert_eq!(text(&data, &["keys", "my"]), "'my motd'\n");
        assert_eq!(as_json(&data, &["keys", "my"]), json!(["my motd"]));
        assert_eq!(as_json(&data, &["keys"]).as_array().unwrap().len(), 2501);
        assert_eq!(as_json(&data, &["keys", "none"]), json!([]));

        // A relative path is resolved against the command's working directory, not the node's.
        let folder_of = |name: &str| folder.path().join(name);
        let backup = command(&["backup", "monday", "--data", data.to_str().unwrap()])
            .current_dir(folder.path())
            .output()
            .unwrap();
        assert!(backup.status.success(), "{backup:?}");
        let verified = command(&["verify", folder_of("monday").to_str().unwrap()]);
        let verified = { verified }.output().unwrap();
        assert!(stdout(&verified).contains("keys: 2501"), "{verified:?}");

        // The deleted key is restored, and nothing else changes.
        a.ask("delete hits-7");
        a.ask("add hits-8 1");
        let backup = folder_of("monday");
        let restore = ["restore-keys", "hits-7", "--from", backup.to_str().unwrap()];
        let preview = text(&data, &[&restore[..], &["--dry-run"]].concat());
        assert_eq!(
            (preview.as_str(), &*text(&data, &["get", "hits-7"])),
            ("hits-7\n", "")
        );
        assert_eq!(as_json(&data, &restore), json!(["hits-7"]));
        assert_eq!(text(&data, &["get", "hits-7"]), "pn_counter 1\n");
        assert_eq!(text(&data, &["get", "hits-8"]), "pn_counter 2\n");

        let refused = ask(&data, &["remove", "b"]);
        assert_eq!(refused.status.code(), Some(1));
        let why = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert!(
            why.starts_with("error: ") && why.contains("not a member"),
            "{why}"
        );

        // The node hands over its data, responds and exits.
        assert_eq!(text(&data, &["leave"]), "left: a\n");
        assert!(a.end().success());
        let gone = ask(&data, &["members"]);
        assert_eq!(gone.status.code(), Some(3), "{gone:?}");
        assert!(!data.join("dd-node.sock").exists());
    }

    #[test]
    fn status_shows_a_problem_and_a_command_that_fixes_it() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("it's a.sock");
        let socket = socket.to_str().unwrap();
        let mut a = first("a", &["--control", socket]);
        let mut b = fast("b", &[&a.invite()]);
        a.ask_until("members", |members| members.contains("b up"));
        b.kill();
        a.ask_until("members", |members| members.contains("b down"));
        let asked = |words: &[&str]| {
            let mut asked = command(&[words, &["--control", socket]].concat());
            stdout(&asked.env_remove("SUDO_USER").output().unwrap()).to_owned()
        };
        let status = asked(&["status"]);
        let first = status.lines().next().unwrap();
        assert!(first.starts_with("CRITICAL b is down"), "{status}");
        assert_eq!(
            asked(&["remove", "a"]),
            "",
            "a live member cannot be removed"
        );
        let (_, command) = first.rsplit_once(": ").unwrap();
        let typed = Command::new("sh").args(["-c", command]).output().unwrap();
        assert_eq!(stdout(&typed), "removed: b\n", "{command}: {typed:?}");
        let status = asked(&["status"]);
        let well = "OK       no problems\nNOTE     b was removed, and is awaited for another 24 h.";
        assert!(
            status.starts_with(well) && status.contains("members  1 of 1 up"),
            "{status}"
        );
    }

    #[test]
    fn a_read_replica_reports_its_source_and_the_writers_of_a_key() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("r.sock");
        let socket = socket.to_str().unwrap();
        let mut a = first("a", &[]);
        let seed = a.address().to_owned();
        let mut r = fast("r", &["--reader", "--seed", &seed, "--control", socket]);
        assert_eq!(a.ask("set motd hello"), "ok written");
        r.ask_until("get motd", |motd| motd == "ok lww_register hello");
        // Other members list the read replica too.
        let own = folder.path().join("b");
        let mut b = fast("b", &[&a.invite(), "--data", own.to_str().unwrap()]);
        assert_eq!(b.ask("ready"), "ok ready");
        let line = format!("; r reader {} fed by a", r.address());
        b.ask_until("members", |members| {
            members.starts_with("ok 2 ") && members.ends_with(&line)
        });
        let listed = text(&own, &["members"]);
        let (address, last) = (r.address(), listed.lines().last().unwrap());
        assert_eq!(last, format!("r  reader  {address}  fed by a"));
        let reader = json!({ "node": "r", "state": "reader", "address": address, "source": "a" });
        assert_eq!(as_json(&own, &["members"])[2], reader);
        assert_eq!(as_json(&own, &["status"])["all_readers"][0]["source"], "a");
        assert_eq!(b.ask("leave"), "ok left");
        let asked = |words: &[&str]| {
            let asked = command(&[words, &["--control", socket]].concat()).output();
            asked.unwrap()
        };
        let status = asked(&["status"]);
        assert!(
            stdout(&status).contains("\nrole     read replica, replicating from a\n"),
            "{status:?}"
        );
        assert!(stdout(&asked(&["who", "motd"])).starts_with("lww_register: a, at "));
        let refused = asked(&["remove", "a"]);
        let why = String::from_utf8_lossy(&refused.stderr);
        assert!(why.contains("run the command on a member"), "{why}");
        a.kill();
        wait_until("the read replica reports that it has no source", || {
            stdout(&asked(&["status"])).starts_with("CRITICAL this read replica has no source")
        });
    }

    /// Runs every command on the troubleshooting page exactly as written.
    #[test]
    fn troubleshooting_commands_work_as_documented() {
        let page = include_str!("../../../../docs/troubleshooting.md");
        let commands = page.split('`').skip(1).step_by(2);
        let commands = commands.filter_map(|code| code.strip_prefix("dd-node "));
        let commands: std::collections::BTreeSet<&str> = commands.collect();
        assert!(commands.len() > 6, "{commands:?}");

        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("a");
        let data = data.to_str().unwrap();
        let mut a = first("a", &["--history", "7d", "--data", data]);
        let mut b = fast("b", &[&a.invite()]);
        a.ask_until("members", |members| members.contains("b up"));
        b.kill();
        a.ask_until("members", |members| members.contains("b down"));
        assert_eq!(a.ask("add cart/ann 1"), "ok 1");
        assert_eq!(a.ask("add motd 1"), "ok 1");
        assert_eq!(a.ask("persist"), "ok persisted");
        for words in commands {
            let verifies = words.starts_with("verify");
            let words = words.replace("DIR", if verifies { data } else { "copy" });
            let words = words
                .replace("PREFIX", "cart/")
                .replace("BACKUP", data)
                .replace("NAME", "a")
                .replace("14:03", "0s")
                .replace("KEY", "motd");
            let mut asked = command(&words.split(' ').collect::<Vec<_>>());
            if !verifies {
                asked.env("DD_NODE_DATA", data);
            }
            let output = asked.current_dir(folder.path()).output().unwrap();
            assert!(output.status.success(), "{words}: {output:?}");
        }
    }
}
