//! Nodes whose address changes: copies that must stay apart, and moved nodes that must rejoin.

use std::path::Path;
use std::process::Command;

use dd_testkit::free_address;

use crate::commands::as_json;
use crate::fast;
use crate::program::{Program, wait_until};

/// Starts a and b with data directories in `folder`, and a key. Node a has no seed.
fn pair(folder: &Path) -> (Program, Program) {
    let mut a = start("a", &folder.join("a"), &["--bootstrap"]);
    let mut b = start("b", &folder.join("b"), &["--seed", a.address()]);
    a.answers(&[("set motto production", "ok written")]);
    b.ask_until("get motto", |it| it.ends_with("production"));
    for node in [&mut a, &mut b] {
        assert_eq!(node.ask("persist"), "ok persisted");
    }
    (a, b)
}

fn start(name: &str, data: &Path, more: &[&str]) -> Program {
    fast(name, &[&["--data", data.to_str().unwrap()], more].concat())
}

fn reports_no_seed(data: &Path) -> bool {
    let status = as_json(data, &["status"]);
    let mut problems = status["problems"].as_array().unwrap().iter();
    problems.any(|problem| problem["kind"] == "no_seed")
}

#[test]
fn a_clone_stays_apart_and_says_so_with_or_without_seeds() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, _b) = pair(folder.path());
    for has_seed in [true, false] {
        let data = folder.path().join(format!("clone-{has_seed}"));
        let mut copy = Command::new("cp");
        copy.arg("-R").arg(folder.path().join("a")).arg(&data);
        assert!(copy.status().unwrap().success());
        let address = free_address().unwrap().to_string();
        let options: &[&str] = match has_seed {
            true => &["--listen", &address, "--seed", &address],
            false => &["--listen", &address, "--bootstrap"],
        };
        // The second start has the same address as the first.
        for _ in 0..2 {
            let mut clone = start("a", &data, options);
            wait_until("the clone reports its state", || reports_no_seed(&data));
            clone.answers(&[("set motto staging", "ok written")]);
            clone.close();
            assert!(clone.end().success());
        }
        a.answers(&[("get motto", "ok lww_register production")]);
    }
}

#[test]
fn nodes_that_move_find_each_other_again() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, mut b) = pair(folder.path());
    let data = |name| folder.path().join(name);
    // Without seeds, a relies on the saved address of b.
    a.kill();
    let mut a = start("a", &data("a"), &["--bootstrap"]);
    a.ask_until("status", |status| status.contains("b:up:equal"));

    a.kill();
    b.kill();
    let mut a = start("a", &data("a"), &["--bootstrap"]);
    let _b = start("b", &data("b"), &["--seed", a.address()]);
    a.ask_until("status", |status| status.contains("b:up:equal"));
    assert!(!reports_no_seed(&data("b")));
}

#[test]
fn a_node_that_moves_with_an_outdated_seed_keeps_its_members() {
    let folder = tempfile::tempdir().unwrap();
    let (_a, mut b) = pair(folder.path());
    b.kill();
    let outdated = free_address().unwrap().to_string();
    let mut b = start("b", &folder.path().join("b"), &["--seed", &outdated]);
    b.ask_until("status", |status| status.contains("a:up:equal"));
}

#[test]
fn a_clone_on_the_address_of_a_former_member_stays_apart() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, _b) = pair(folder.path());
    let mut c = start("c", &folder.path().join("c"), &["--seed", a.address()]);
    let address = c.address().to_owned();
    c.ask_until("get motto", |it| it.ends_with("production"));
    assert_eq!(c.ask("leave"), "ok left");
    assert!(c.end().success());
    a.ask_until("members", |members| members.contains("c left"));
    a.close();
    assert!(a.end().success());

    let data = folder.path().join("a");
    let _clone = start("a", &data, &["--listen", &address, "--seed", &address]);
    wait_until("the clone reports its state", || reports_no_seed(&data));
}
