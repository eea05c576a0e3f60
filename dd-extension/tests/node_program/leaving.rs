//! Leaving a cluster whose other members are unreachable.

use crate::fast;

#[test]
fn leave_is_refused_until_forced_while_no_member_has_the_writes() {
    let mut a = fast("a", &["--bootstrap"]);
    let seed = a.address().to_owned();
    let mut b = fast("b", &["--seed", &seed]);
    b.ask_until("members", |members| members.contains("a up "));
    a.kill();
    assert!(b.ask("add hits 1").starts_with("ok"));
    let refusal = b.ask("leave");
    assert!(refusal.starts_with("error no other member"), "{refusal}");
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
    let status = std::process::Command::new(env!("CARGO_BIN_EXE_dd-node"))
        .args(["status", "--json", "--data", data])
        .output()
        .unwrap();
    let status = String::from_utf8_lossy(&status.stdout);
    assert!(status.contains("too_many_nodes"), "{status}");
}
