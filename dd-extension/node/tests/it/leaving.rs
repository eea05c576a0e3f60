//! Leaving a cluster whose other members are unreachable.

use crate::program::{ALONE, Program, command};
use crate::{fast, first};

#[test]
fn leave_is_refused_until_forced_while_no_member_has_the_writes() {
    let mut a = first("a", &[]);
    let mut b = fast("b", &[&a.invite()]);
    assert_eq!(b.ask("ready"), "ok ready");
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
    // The writes are lost.
    assert_eq!(b.end().code(), Some(1));
}

#[test]
fn help_mentions_forced_leaving() {
    let mut a = fast("a", &["--nodes=1"]);
    a.send("help");
    let lines = std::iter::repeat_with(|| a.line());
    let mut help = lines.take_while(|line| !line.starts_with("ok"));
    assert!(help.any(|line| line.contains("leave --force")));
}

#[test]
fn the_leave_subcommand_fails_until_forced_while_no_member_has_the_writes() {
    let place = tempfile::tempdir().unwrap();
    let data = place.path().to_str().unwrap();
    let mut a = first("a", &[]);
    let mut b = fast("b", &[&a.invite(), "--data", data]);
    assert_eq!(b.ask("ready"), "ok ready");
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
    // No member has the writes.
    assert_eq!(b.end().code(), Some(1));
    assert!(place.path().join("left").exists());
}

#[test]
fn sigterm_on_a_partitioned_node_reports_no_loss_when_everything_is_on_disk() {
    let place = tempfile::tempdir().unwrap();
    let (data, log) = (place.path().join("b"), place.path().join("log"));
    let data = data.to_str().unwrap();
    // With the default probe interval, b still considers a up when it starts to stop.
    let a = Program::first(&ALONE);
    let options = ["--dev", "secret", "--node", "b", &a.invite()];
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
