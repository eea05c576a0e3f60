//! Leaving a cluster whose other members are unreachable.

use crate::fast;
use crate::program::{ALONE, Program};
use crate::program::{command, wait_until};

#[test]
fn leave_is_refused_until_forced_while_no_member_has_the_writes() {
    let mut a = fast("a", &["--bootstrap"]);
    let seed = a.address().to_owned();
    let mut b = fast("b", &["--seed", &seed]);
    b.ask_until("members", |members| members.contains("a up "));
    a.kill();
    assert!(b.ask("add hits 1").starts_with("ok"));
    let refusal = b.ask("leave");
    assert!(
        refusal.starts_with("error this node has not left, because too few members"),
        "{refusal}"
    );
    assert!(refusal.contains("--force"), "{refusal}");
    assert!(b.ask("add hits 1").starts_with("ok"));
    assert_eq!(b.ask("leave --force"), "ok left");
    assert!(b.end().success());
}

#[test]
fn more_members_up_than_configured_is_a_problem() {
    let place = tempfile::tempdir().unwrap();
    let data = place.path().to_str().unwrap();
    let mut a = fast("a", &["--nodes", "1", "--data", data]);
    let seed = a.address().to_owned();
    let _b = fast("b", &["--seed", &seed]);
    a.ask_until("members", |members| members.contains("; b up "));
    wait_until("the status reports the extra member", || {
        let status = command(&["status", "--json", "--data", data]).output();
        String::from_utf8_lossy(&status.unwrap().stdout).contains("too_many_nodes")
    });
}

#[test]
fn help_mentions_forced_leaving() {
    let mut a = fast("a", &["--bootstrap"]);
    a.send("help");
    let lines = std::iter::repeat_with(|| a.line());
    let mut help = lines.take_while(|line| !line.starts_with("ok"));
    assert!(help.any(|line| line.contains("leave --force")));
}

#[test]
fn the_leave_subcommand_fails_until_forced_while_no_member_has_the_writes() {
    let place = tempfile::tempdir().unwrap();
    let data = place.path().to_str().unwrap();
    let mut a = fast("a", &["--bootstrap"]);
    let mut b = fast("b", &["--seed", a.address(), "--data", data]);
    b.ask_until("members", |members| members.contains("a up "));
    a.kill();
    assert_eq!(b.ask("add hits 1"), "ok 1");

    let refused = command(&["leave", "--data", data]).output().unwrap();
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    assert!(refused.stdout.is_empty(), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--force"));
    assert!(!place.path().join("left").exists());
    assert_eq!(b.ask("add hits 1"), "ok 2");

    let forced = command(&["leave", "--force", "--data", data]).output();
    assert!(forced.unwrap().status.success());
    assert!(b.end().success());
    assert!(place.path().join("left").exists());
}

#[test]
fn sigterm_on_a_partitioned_node_reports_no_loss_when_everything_is_on_disk() {
    let place = tempfile::tempdir().unwrap();
    let (data, log) = (place.path().join("b"), place.path().join("log"));
    let data = data.to_str().unwrap();
    // With the default probe interval, b still considers a up when it starts to stop.
    let a = Program::start(&ALONE);
    let options = ["--dev", "secret", "--node", "b", "--seed", a.address()];
    let mut b = command(&options);
    b.args(["--data", data]);
    let mut b = Program::spawn(b.stderr(std::fs::File::create(&log).unwrap()));
    assert_eq!(b.ask("ready"), "ok ready");
    a.signal("STOP");
    assert_eq!(b.ask("add hits 1"), "ok 1");
    b.signal("TERM");
    let status = b.end();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(status.success(), "{log}");
    assert!(!log.contains("lost"), "{log}");

    let mut b = Program::spawn(command(&options).args(["--data", data]));
    assert_eq!(b.ask("get hits"), "ok pn_counter 1");
}
