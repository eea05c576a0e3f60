//! Nodes whose address changes: copies that must stay apart, and moved nodes that must rejoin.

use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;

use dd_testkit::free_address;
use dd_testkit::process::Process;

use crate::commands::{as_json, ask};
use crate::program::{Program, command, dev, wait_until};
use crate::{fast, first};

/// Starts a and b with data directories in `folder`, and a key.
fn pair(folder: &Path) -> (Program, Program) {
    let mut a = first("a", &["--data", folder.join("a").to_str().unwrap()]);
    let mut b = start("b", &folder.join("b"), &[&a.invite()]);
    assert_eq!(b.ask("ready"), "ok ready");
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

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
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
        copy(&folder.path().join("a"), &data);
        let address = free_address().unwrap().to_string();
        let options: &[&str] = match has_seed {
            true => &["--listen", &address, "--seed", &address],
            false => &["--listen", &address, "--nodes=1"],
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
    let mut a = start("a", &data("a"), &["--nodes=1"]);
    a.ask_until("status", |status| status.contains("b:up:equal"));

    a.kill();
    b.kill();
    let mut a = start("a", &data("a"), &["--nodes=1"]);
    let _b = start("b", &data("b"), &["--seed", a.address()]);
    a.ask_until("status", |status| status.contains("b:up:equal"));
    assert!(!reports_no_seed(&data("b")));
}

/// Starts a node that has moved, and returns once its status says that it waits for its seeds.
fn start_waiting(name: &str, data: &Path, more: &[&str]) -> Process {
    let options = dev(name, &[&["--data", data.to_str().unwrap()], more].concat());
    let node = Process::start(&mut command(&options), Some).unwrap();
    wait_until("the node says why it waits", || {
        let status = ask(data, &["status"]);
        assert!(status.stdout.is_empty(), "the node has started");
        String::from_utf8_lossy(&status.stderr).contains("waits up to a minute")
    });
    node
}

#[test]
fn a_node_that_moves_dials_a_seed_at_which_it_knows_no_member() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, mut b) = pair(folder.path());
    let data = |name| folder.path().join(name);
    a.kill();
    b.kill();
    // Only b can make the connection.
    let [new, outdated] = [(); 2].map(|()| free_address().unwrap().to_string());
    let _a = start_waiting("a", &data("a"), &["--listen", &new, "--seed", &outdated]);
    let mut b = start("b", &data("b"), &["--seed", &new, "--seed", &outdated]);
    b.ask_until("status", |status| status.contains("a:up:equal"));
}

#[test]
fn a_clone_that_only_sees_its_sibling_waits_for_it_also_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, mut b) = pair(folder.path());
    let data = |name| folder.path().join(name);
    copy(&data("a"), &data("clone-a"));
    copy(&data("b"), &data("clone-b"));
    // The clone of a can't find its original.
    a.kill();
    let [own, sibling] = [(); 2].map(|()| free_address().unwrap().to_string());
    let options = ["--listen", &own, "--seed", &sibling];
    let members = || std::fs::read_to_string(data("clone-a").join("members")).unwrap();
    let saved = members();
    let mut clone = start_waiting("a", &data("clone-a"), &options);
    clone.kill().unwrap();
    let mut clone = start_waiting("a", &data("clone-a"), &options);
    assert_eq!(members(), saved);

    let options = ["--listen", &sibling, "--seed", &sibling];
    let mut sibling = start("b", &data("clone-b"), &options);
    assert!(clone.line().unwrap().starts_with("ok a of"));
    clone.say("set motto staging").unwrap();
    sibling.ask_until("get motto", |it| it.ends_with("staging"));
    wait_until("the clone saves its members", || members() != saved);
    assert!(!members().contains(b.address()), "{}", members());
    b.answers(&[("get motto", "ok lww_register production")]);
}

#[test]
fn a_clone_on_the_address_of_a_former_member_stays_apart() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, _b) = pair(folder.path());
    let mut c = start("c", &folder.path().join("c"), &[&a.invite()]);
    let address = c.address().to_owned();
    assert_eq!(c.ask("ready"), "ok ready");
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

#[test]
fn a_clone_that_keeps_its_seeds_is_refused_until_its_marker_is_deleted() {
    let folder = tempfile::tempdir().unwrap();
    let (mut a, mut b) = pair(folder.path());
    let data = folder.path().join("clone");
    copy(&folder.path().join("b"), &data);
    let seed = a.address().to_owned();
    let options = dev("b", &["--seed", &seed, "--data", data.to_str().unwrap()]);
    let start_refused = || {
        let clone = Process::start(&mut command(&options), Some).unwrap();
        wait_until("the clone names its marker", || {
            let status = ask(&data, &["status"]);
            assert!(status.stdout.is_empty(), "the clone has started");
            String::from_utf8_lossy(&status.stderr).contains("members.copy")
        });
        clone
    };
    start_refused().kill().unwrap();
    b.kill();
    let mut clone = start_refused();

    std::fs::remove_file(data.join("members.copy")).unwrap();
    assert!(clone.line().unwrap().starts_with("ok b of"));
    clone.say("set motto moved").unwrap();
    a.ask_until("get motto", |it| it.ends_with("moved"));
}

#[test]
fn a_node_whose_old_address_leads_to_itself_is_no_clone() {
    let folder = tempfile::tempdir().unwrap();
    let (a, mut b) = pair(folder.path());
    b.kill();
    let new = free_address().unwrap();
    // Acts like a NAT with hairpinning: the node gets what it sends to its old address.
    let old = UdpSocket::bind(b.address()).unwrap();
    std::thread::spawn(move || {
        let mut packet = [0; 2048];
        while let Ok((len, from)) = old.recv_from(&mut packet) {
            if from == new {
                old.send_to(&packet[..len], new).unwrap();
            }
        }
    });
    let options = ["--seed", a.address(), "--listen", &new.to_string()];
    let mut b = start("b", &folder.path().join("b"), &options);
    b.ask_until("status", |status| status.contains("a:up:equal"));
}
