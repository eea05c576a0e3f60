//! Tests of the `dd-node` binary: its responses to commands, and how it exits.
#![cfg(unix)]
#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail the test that called them"
)]

mod addresses;
mod admin_input;
mod admin_json;
mod backup_reads;
#[cfg(target_os = "linux")]
mod backup_script;
mod certs;
mod check;
mod clones;
mod commands;
mod data;
mod databases;
mod deployment;
mod enrolment;
mod export;
mod feed;
mod forwarding;
mod import;
mod joining;
mod leaving;
mod lines;
#[cfg(target_os = "linux")]
mod memory;
mod merge_aside;
mod mistakes;
mod option_effects;
mod options_reference;
mod ordinary_port;
mod outages;
mod own_address;
mod packages;
mod primary;
mod process;
mod program;
mod redis_status;
mod regions;
mod reload;
#[cfg(target_os = "linux")]
mod restore_stream;
mod saved_files;
mod secrets;
mod served;
#[cfg(target_os = "linux")]
mod service;
mod sharding;
mod slow_script;
mod starts;
mod stopping;
mod strays;
mod tls;
mod unread_log;

use std::io::{Read, Write};

use program::{ALONE, Program, dev, run};

#[test]
fn line_commands_print_their_responses() {
    let mut node = Program::start(&ALONE);
    assert!(node.first.starts_with("ok a of dev listens at 127.0.0.1:"));
    let cases = [
        ("add hits 3", "ok 3"),
        ("add hits -5", "ok -2"),
        ("get hits", "ok pn_counter -2"),
        ("reset hits", "ok done"),
        ("reset hits", "ok there was nothing"),
        ("get hits", "ok nothing"),
        ("insert cart apple", "ok new"),
        ("insert cart apple", "ok was there"),
        ("insert cart red  pear", "ok new"),
        ("remove cart fig", "ok there was nothing"),
        ("get cart", "ok or_set<str> {apple, red  pear}"),
        ("clear cart", "ok done"),
        ("set motd hello world", "ok written"),
        ("get motd", "ok lww_register hello world"),
        ("assign title Draft", "ok written"),
        ("get title", "ok mv_register {Draft}"),
        ("put flags dark-mode on", "ok written"),
        ("unput flags light-mode", "ok there was nothing"),
        ("get flags", "ok lww_map<str> {dark-mode=on}"),
        ("count views home 2", "ok 2"),
        ("count views home 3", "ok 5"),
        ("get views", "ok or_map<str,pn_counter> {home=5}"),
        ("uncount views home", "ok done"),
        ("keys", "ok 3 keys: flags motd title"),
        ("keys m", "ok 1 keys: motd"),
        ("delete motd", "ok done"),
        ("delete motd", "ok there was nothing"),
        ("repeat 100 insert ids id-{i}", "ok 100 times"),
        ("remove ids id-99", "ok done"),
        ("ready", "ok ready"),
        ("confirm", "ok confirmed"),
        ("refresh", "ok refreshed"),
        (
            "persist",
            "error this node has no data directory: set one with --data DIR \
             (`ClusterConfig::data` in Rust)",
        ),
    ];
    node.answers(&cases);
    // One key can hold values of two types.
    node.ask("add ids 1");
    let both = node.ask("get ids");
    assert!(both.contains(" | pn_counter 1"), "{both}");
    let status = node.ask("status");
    assert!(status.starts_with("ok node=a replica="), "{status}");
    for part in [" keys=3 ", " sent=0 ", " peers= "] {
        assert!(status.contains(part), "{status}");
    }
    assert!(status.ends_with(" conflicts=ids"), "{status}");
    assert_eq!(node.ask("quit"), "ok bye");
    assert!(node.end().success());
}

#[test]
fn together_writes_several_keys_atomically() {
    let mut node = Program::start(&ALONE);
    let cases = [
        ("insert ready job", "ok new"),
        (
            "together remove ready job ; insert taken job ; add made 1",
            "ok done; new; 1",
        ),
        ("get ready", "ok nothing"),
        ("get taken", "ok or_set<str> {job}"),
        // Later commands in a transaction see the effects of earlier ones.
        ("together add made 1 ; add made -3", "ok 2; -1"),
        (
            "repeat 2 together add made 5 ; put by-{i} k v",
            "ok 2 times",
        ),
        ("get made", "ok pn_counter 9"),
        ("get by-1", "ok lww_map<str> {k=v}"),
        (
            "together delete made ; delete by-0 ; delete by-1",
            "ok done; done; done",
        ),
        ("keys", "ok 1 keys: taken"),
    ];
    node.answers(&cases);
    // One rejected command aborts the whole transaction.
    let long = "k".repeat(1025);
    let answer = node.ask(&format!("together delete taken ; insert {long} job"));
    assert_eq!(
        answer,
        "error invalid key length 1025: must be 1 to 1024 bytes"
    );
    assert_eq!(node.ask("get taken"), "ok or_set<str> {job}");
}

#[test]
fn line_commands_set_and_show_ttls() {
    let mut node = Program::start(&ALONE);
    let cases = [
        ("insert cart apple", "ok new"),
        ("deadline cart", "ok none"),
        ("expire cart 600", "ok ends in 600 s"),
    ];
    node.answers(&cases);
    let printed = node.ask("deadline cart");
    let left = printed
        .strip_prefix("ok in ")
        .and_then(|left| left.strip_suffix(" s"));
    let left: f64 = left.expect(&printed).parse().unwrap();
    assert!((0.0..=600.0).contains(&left), "{printed}");
    let cases = [
        ("expire cart never", "ok does not end"),
        ("deadline cart", "ok none"),
        ("expire nothing 5", "ok there was nothing"),
        (
            "together set token secret ; expire token 0",
            "ok written; ends in 0 s",
        ),
        ("expire-all session/ 60", "ok keys that got a TTL: 0"),
    ];
    node.answers(&cases);
    // The key reads as empty as soon as it expires, even before it is deleted.
    node.ask_until("get token", |token| token == "ok nothing");
    assert_eq!(node.ask("get cart"), "ok or_set<str> {apple}");
    let answer = node.ask("expire-all session/ never");
    assert!(
        answer.starts_with("error ") && answer.contains("expected a number of seconds"),
        "{answer}"
    );
}

fn fast(name: &str, more: &[&str]) -> Program {
    Program::start(&dev(name, more))
}

/// Starts a single node, which others can be [invited](Program::invite) to join.
fn first(name: &str, more: &[&str]) -> Program {
    Program::first(&dev(name, &[&["--nodes=1"], more].concat()))
}

#[test]
fn syntax_errors_show_an_example() {
    let mut node = Program::start(&ALONE);
    let cases = [
        ("add hits three", "add hits 3"),
        ("add hits", "add hits 3"),
        ("insert", "insert cart-42 apple"),
        ("delete cart now", "delete cart-42"),
        ("put flags dark-mode", "put flags dark-mode on"),
        ("repeat many add hits 1", "repeat 1000 insert ids id-{i}"),
        ("repeat 2 add hits", "add hits 3"),
        ("expire cart", "expire cart-42 60"),
        ("expire cart soon", "expire cart-42 60"),
        ("expire-all cart-", "expire-all cart- 60"),
        ("deadline", "deadline cart-42"),
        ("own session/", "own session/ web"),
        ("together add hits 1", "together add hits 1 ; reset old"),
        (
            "together add hits 1 ; get hits",
            "together add hits 1 ; reset old",
        ),
        ("together add hits 1 ; add hits", "add hits 3"),
        ("insret cart apple", "insert cart-42 apple"),
    ];
    for (line, usage) in cases {
        let answer = node.ask(line);
        assert!(answer.starts_with("error "), "{line}: {answer}");
        let end = format!("; example: {usage}");
        assert!(answer.ends_with(&end), "{line}: {answer}");
    }
    let long = "k".repeat(1025);
    for line in [format!("add {long} 1"), format!("get {long}")] {
        let answer = node.ask(&line);
        assert_eq!(
            answer,
            "error invalid key length 1025: must be 1 to 1024 bytes"
        );
    }
    // The node keeps running after the errors, and nothing was written.
    assert_eq!(node.ask("keys"), "ok 0 keys: ");
    // Empty lines and comments get no response.
    node.send("");
    node.send("# a comment");
    assert_eq!(node.ask("add hits 1"), "ok 1");
    // Every command listed by `help` works.
    node.send("help");
    let mut usages = Vec::new();
    let end = loop {
        let line = node.line();
        if line.starts_with("ok") {
            break line;
        }
        usages.push(line);
    };
    assert_eq!(end, format!("ok {} commands", usages.len()));
    assert!(usages.iter().any(|line| line.contains("add hits 3")));
    node.close();
    assert!(node.end().success());
}

#[test]
fn file_commands_run_first_and_eof_stops_the_node() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "# a comment\nadd hits 3\n\nadd hits 4\nwatch hits").unwrap();
    let path = file.path().to_str().unwrap().to_owned();
    let with_file = [&ALONE[..], &["--file", &path]].concat();
    let mut node = Program::start(&with_file);
    assert_eq!(node.line(), "ok 3");
    assert_eq!(node.line(), "ok 7");
    assert_eq!(node.line(), "ok watching hits");
    node.close();
    assert!(node.end().success());

    // `quit` in the file stops the node before it reads standard input.
    writeln!(file, "quit\nadd hits 1").unwrap();
    let mut node = Program::start(&with_file);
    for _ in 0..3 {
        node.line();
    }
    assert_eq!(node.line_skipping("change "), "ok bye");
    assert!(node.end().success());
}

#[test]
fn watch_prints_changes_from_another_node() {
    let mut a = Program::first(&ALONE);
    let mut b = Program::start(&["--dev", "secret", "--node", "b", &a.invite()]);
    assert_eq!(b.ask("ready"), "ok ready");
    assert_eq!(b.ask("watch cart"), "ok watching cart");
    assert_eq!(b.ask("watch cart"), "ok watched already");
    assert_eq!(a.ask("insert cart apple"), "ok new");
    assert_eq!(b.line(), "change cart or_set<str> {apple}");
    assert_eq!(a.ask("delete cart"), "ok done");
    assert_eq!(b.line(), "change cart nothing");
    assert_eq!(b.ask("unwatch cart"), "ok cart");
    assert_eq!(b.ask("unwatch cart"), "ok was not watched");
    // At the end of input, the node hands over its latest writes.
    assert_eq!(b.ask("watch hits"), "ok watching hits");
    a.send("add hits 5");
    a.close();
    assert!(a.end().success());
    assert_eq!(b.line(), "change hits pn_counter 5");
}

#[test]
fn watch_is_no_type_mismatch_although_it_tries_all_types() {
    let mut node = Program::start(&[&ALONE[..], &["--status", "127.0.0.1:0"]].concat());
    let page = page_address(&mut node);
    assert_eq!(node.ask("count views home 1"), "ok 1");
    node.send("watch views");
    while !node.line().starts_with("change views") {}
    let status = get_until(&page, |_| true).to_string();
    assert!(!status.contains("type_mismatch"), "{status}");
}

#[test]
fn the_status_page_is_served_at_the_given_address() {
    let mut a = Program::first(&ALONE);
    let seed = a.address().to_owned();
    let dev = ["--dev", "secret", "--node", "b", &a.invite()];
    let mut b = Program::start(&[&dev[..], &["--status", "127.0.0.1:0"]].concat());
    let page = b.line();
    assert!(page.starts_with("page http://127.0.0.1:"), "{page}");
    let address = page
        .trim_start_matches("page http://")
        .trim_end_matches('/');
    assert_eq!(b.ask("ready"), "ok ready");
    assert_eq!(a.ask("add hits 3"), "ok 3");
    let status = get_until(address, |status| {
        status["keys"] == 1 && status["agreement"] == "equal"
    });
    let member = &status["members"][0];
    assert_eq!(
        (&member["node"], &member["state"]),
        (&"a".into(), &"up".into())
    );
    assert_eq!(member["address"], seed.as_str());
    assert!(member["round_trip_ms"].as_f64().unwrap() > 0.0, "{member}");
    // A second node can't bind the same address, and reports that.
    let (success, stderr) = run(&[
        "--dev",
        "s",
        "--node",
        "c",
        "--nodes=1",
        "--status",
        address,
    ]);
    assert!(
        !success && stderr.contains("the status page at"),
        "{stderr}"
    );
}

/// Reads the line that announces the status page, and returns the page's address.
fn page_address(node: &mut Program) -> String {
    let line = node.line();
    let address = line.strip_prefix("page http://").expect(&line);
    address.trim_end_matches('/').to_owned()
}

/// Requests `path` from the status page, and returns the raw response including headers.
fn get(address: &str, path: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Polls `/status.json` until `predicate` accepts the status, and returns it.
fn get_until(address: &str, predicate: impl Fn(&serde_json::Value) -> bool) -> serde_json::Value {
    let begin = std::time::Instant::now();
    loop {
        let answer = get(address, "/status.json");
        let body = answer.split_once("\r\n\r\n").unwrap().1;
        let status = serde_json::from_str(body).unwrap();
        if predicate(&status) {
            return status;
        }
        assert!(
            begin.elapsed().as_secs() < 60,
            "timed out; last status: {status}"
        );
    }
}

#[test]
fn help_explains_log_filters() {
    let mut node = Program::start(&["--help"]);
    while !node.line().contains("RUST_LOG=info") {}
    assert!(node.end().success());
}

#[test]
fn library_errors_name_the_option_to_change() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().to_str().unwrap();
    let data = format!("{dir}/a");
    let _running = fast("a", &["--nodes=1", "--data", &data]);
    let certs = vec!["certs", "--cluster", "shop", "--out", dir, "a"];
    assert!(run(&certs).0);
    let cases = [
        (certs, "--replace"),
        (dev("a", &["--nodes=1", "--data", &data]), "in use"),
        (
            dev("b", &["--nodes=1", "--max-memory", "0"]),
            "--max-memory",
        ),
        (
            dev("b", &["--nodes", "0", "--seed", "127.0.0.1:1"]),
            "--nodes",
        ),
        (
            dev("b", &["--nodes=1", "--listen", "0.0.0.0:0"]),
            "`dd-node certs`",
        ),
        (
            vec!["revert", "a", "--since", "1s", "--data", &data],
            "--history",
        ),
    ];
    for (arguments, expected) in cases {
        let (success, errors) = run(&arguments);
        assert!(
            !success && errors.contains(expected),
            "{arguments:?}: {errors}"
        );
        let items = ["Cluster", "Config", "Authority", "Identity", "Folder"];
        if items.iter().any(|item| errors.contains(item)) {
            assert!(
                errors.to_lowercase().contains("in rust"),
                "{arguments:?}: {errors}"
            );
        }
    }
}

#[test]
fn invalid_arguments_fail_with_an_explanation() {
    let cases: [(&[&str], &str); 9] = [
        (
            &["--dev", "s", "--node", "a", "--nodes=1", "--status", "8080"],
            "invalid socket address",
        ),
        (&["--dev", "s", "--node", "a"], "--nodes 1"),
        (
            &[
                "--dev",
                "s",
                "--node",
                "a",
                "--peer",
                "b=127.0.0.1:1",
                "--seed",
                "127.0.0.1:2",
            ],
            "--seed",
        ),
        (&[], "--dev SECRET --node NAME"),
        (&["--dev", "secret"], "--node"),
        (
            &["--dev", "secret", "--node", "No Name"],
            "is not a valid node",
        ),
        (
            &["--dev", "s", "--node", "a", "--peer", "b"],
            "b=127.0.0.1:7401",
        ),
        (
            &[
                "--dev",
                "s",
                "--node",
                "a",
                "--nodes=1",
                "--listen",
                "0.0.0.0:0",
            ],
            "a development identity must not listen on",
        ),
        (
            &[
                "--dev",
                "s",
                "--node",
                "a",
                "--nodes=1",
                "--file",
                "/no/such/file",
            ],
            "/no/such/file",
        ),
    ];
    for (arguments, printed) in cases {
        let (success, stderr) = run(arguments);
        assert!(!success, "{arguments:?}");
        assert!(stderr.contains(printed), "{arguments:?}: {stderr}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn owned_keys_are_deleted_when_their_node_fails() {
        let mut a = first("a", &[]);
        let mut b = fast("b", &[&a.invite()]);
        assert_eq!(b.ask("ready"), "ok ready");
        assert_eq!(b.ask("own session/ web"), "ok session/b/web");
        assert_eq!(b.ask("insert session/b/web ann"), "ok new");
        assert_eq!(b.ask("insert cart apple"), "ok new");
        a.ask_until("get session/b/web", |key| key == "ok or_set<str> {ann}");
        a.ask_until("get cart", |key| key == "ok or_set<str> {apple}");
        b.kill();
        a.ask_until("get session/b/web", |key| key == "ok nothing");
        assert_eq!(a.ask("get cart"), "ok or_set<str> {apple}");
        let answer = a.ask(&format!("own {} web", "p".repeat(256)));
        assert!(
            answer.starts_with("error invalid key prefix length 256"),
            "{answer}"
        );
    }

    #[test]
    fn members_leave_and_are_removed() {
        let mut a = first("a", &[]);
        let seed = a.address().to_owned();
        let mut b = fast("b", &[&a.invite()]);
        let mut c = fast("c", &[&a.invite()]);
        let both_up = |status: &str| status.contains(" peers=b:up:equal,c:up:equal ");
        a.ask_until("status", both_up);
        a.ask_until("members", |members| {
            members.starts_with(&format!("ok 3 members: a up {seed}; b up 127.0.0.1:"))
        });
        assert_eq!(c.ask("leave"), "ok left");
        assert!(c.end().success());
        a.ask_until("status", |status| {
            status.contains(" peers=b:up:equal,c:left ")
        });
        b.kill();
        a.ask_until("members", |members| members.contains("; b down "));
        assert_eq!(a.ask("add hits 1"), "ok 1");
        // Node b misses the increment. Node a also publishes its profile after a few seconds, so b may
        // be one or two events behind.
        a.ask_until("status", |status| {
            let lacks = |n| format!("b:down:away-behind-{n},c:left ");
            status.contains(&lacks(1)) || status.contains(&lacks(2))
        });
        // A member that is down still counts towards the quorum. The write is kept despite the error.
        let answer = a.ask("confirm");
        assert!(
            answer.starts_with("error 2 of 2 nodes are needed, ")
                && answer.ends_with(" answered in time. Writes are kept and continue to replicate"),
            "{answer}"
        );
        assert_eq!(a.ask("get hits"), "ok pn_counter 1");
        assert_eq!(a.ask("remove-member b"), "ok removed b");
        assert_eq!(a.ask("confirm"), "ok confirmed");
        a.ask_until("status", |status| {
            status.contains(" peers=b:removed,c:left ")
        });
        for (line, why) in [
            ("remove-member b", "no longer a member (state: removed)"),
            ("remove-member a", "use `leave` instead"),
            ("remove-member d", "not a member"),
            ("remove-member D!", "is not a valid node"),
        ] {
            let answer = a.ask(line);
            assert!(
                answer.starts_with("error ") && answer.contains(why),
                "{answer}"
            );
        }
    }
}
