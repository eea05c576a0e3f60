//! Nodes with a data directory keep their data across restarts.

use std::process::Stdio;

use crate::program::{Program, command, dev, run};

#[test]
fn a_killed_node_starts_again_with_what_it_persisted() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("a");
    let data = data.to_str().unwrap();
    let arguments = dev("a", &["--nodes=1", "--data", data]);
    for starts in 1..=3 {
        let mut node = Program::start(&arguments);
        assert_eq!(node.ask("add hits 1"), format!("ok {starts}"));
        assert_eq!(node.ask("persist"), "ok persisted");
        // The node may have written its own profile since then.
        node.ask_until("status", |status| status.contains(" disk-behind=0 "));
        let (success, errors) = run(&arguments);
        assert!(
            !success && errors.contains("in use by another process"),
            "{errors}"
        );
        node.kill();
    }
}

#[test]
fn a_full_cluster_restart_keeps_all_data() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| dd_testkit::free_address().unwrap().to_string());
    let seeds = addresses.join(",");
    let names = ["a", "b", "c"];
    let start = |n: usize| {
        let data = folder.path().join(names[n]);
        let data = data.to_str().unwrap();
        let more = [
            "--nodes",
            "3",
            "--listen",
            &addresses[n],
            "--seed",
            &seeds,
            "--data",
            data,
        ];
        Program::start(&dev(names[n], &more))
    };
    for starts in 1..=3 {
        let mut nodes = std::thread::scope(|scope| {
            let starting = [0, 1, 2].map(|n| scope.spawn(move || start(n)));
            starting.map(|one| one.join().unwrap())
        });
        for node in &mut nodes {
            assert_eq!(node.ask("ready"), "ok ready");
            assert!(node.ask("add hits 1").starts_with("ok "));
        }
        let hits = format!("ok pn_counter {}", 3 * starts);
        for node in &mut nodes {
            node.ask_until("get hits", |answer| answer == hits);
            assert_eq!(node.ask("persist"), "ok persisted");
        }
        nodes.iter_mut().for_each(Program::kill);
    }
}

#[test]
fn a_node_starts_from_a_backup_of_a_running_node() {
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("monday");
    let copy = copy.to_str().unwrap();
    let mut node = Program::start(&dev("a", &["--nodes=1"]));
    assert_eq!(node.ask("add hits 3"), "ok 3");
    let line = format!("backup {copy}");
    assert_eq!(node.ask(&line), format!("ok everything is in {copy}"));
    let again = node.ask(&line);
    assert!(
        again.starts_with("error ") && again.contains("empty directory"),
        "{again}"
    );
    assert_eq!(node.ask("add hits 1"), "ok 4");
    node.kill();
    let mut node = Program::start(&dev("a", &["--nodes=1", "--data", copy]));
    assert_eq!(node.ask("get hits"), "ok pn_counter 3");
}

#[test]
fn a_live_data_directory_is_verified_and_restored_for_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (data, copy) = (path("a"), path("b"));
    let mut node = Program::start(&dev("a", &["--nodes=1", "--data", &data]));
    assert_eq!(node.ask("add hits 3"), "ok 3");
    assert_eq!(node.ask("persist"), "ok persisted");
    let verify = || {
        let mut verify = command(&["verify", &data]);
        let output = verify.stdin(Stdio::null()).output().unwrap();
        let printed =
            [output.stdout, output.stderr].map(|printed| String::from_utf8(printed).unwrap());
        (output.status.code(), printed)
    };
    let (code, [printed, _]) = verify();
    assert_eq!(code, Some(0));
    for line in [
        "node: a in cluster dev",
        "whole: yes",
        "keys: 1",
        "members: a up",
    ] {
        assert!(printed.lines().any(|printed| printed == line), "{printed}");
    }
    node.kill();

    let (success, errors) = run(&["restore", &data, &copy, "--node", "b"]);
    assert!(success, "{errors}");
    let (success, errors) = run(&["restore", &data, &copy, "--node", "b"]);
    assert!(!success && errors.contains("is not empty"), "{errors}");
    let mut b = Program::start(&dev("b", &["--nodes=1", "--data", &copy]));
    assert_eq!(b.ask("get hits"), "ok pn_counter 3");
    let staging = path("staging");
    let other = ["--node", "b", "--cluster", "staging"];
    let (success, errors) = run(&[&["restore", &data, &staging][..], &other].concat());
    assert!(success, "{errors}");
    let start = ["--cluster", "staging", "--nodes=1", "--data", &staging];
    let mut b = Program::start(&dev("b", &start));
    assert_eq!(b.ask("get hits"), "ok pn_counter 3");

    std::fs::write(dir.path().join("a/members"), "?").unwrap();
    let (code, [printed, errors]) = verify();
    assert_eq!(code, Some(1));
    assert!(printed.contains("keys: 1"), "{printed}");
    assert!(errors.contains("remove that file"), "{errors}");
}

#[test]
fn a_stopping_node_leaves_a_restored_directory_alone() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (data, backup) = (path("a"), path("backup"));
    let arguments = dev("a", &["--nodes=1", "--data", &data]);
    let mut node = Program::start(&arguments);
    assert_eq!(node.ask("add hits 3"), "ok 3");
    assert!(node.ask(&format!("backup {backup}")).starts_with("ok "));
    assert_eq!(node.ask("add hits 1"), "ok 4");
    assert_eq!(node.ask("persist"), "ok persisted");
    node.signal("STOP");
    node.signal("TERM");
    std::fs::remove_dir_all(&data).unwrap();
    let (success, errors) = run(&["restore", &backup, &data, "--node", "a"]);
    assert!(success, "{errors}");
    let files = || {
        let paths = std::fs::read_dir(&data)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let files = paths.filter(|path| path.is_file());
        let files = files.map(|path| (path.clone(), std::fs::read(path).unwrap()));
        files.collect::<std::collections::BTreeMap<_, _>>()
    };
    let restored = files();
    node.signal("CONT");
    node.end();
    assert_eq!(files(), restored);
    let mut node = Program::start(&arguments);
    assert_eq!(node.ask("get hits"), "ok pn_counter 3");
}

#[test]
fn a_stopping_node_does_not_remove_its_successors_control_socket() {
    use std::os::unix::fs::MetadataExt;

    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (data, backup) = (path("a"), path("backup"));
    let arguments = dev("a", &["--nodes=1", "--data", &data]);
    let mut old = Program::start(&arguments);
    assert!(old.ask(&format!("backup {backup}")).starts_with("ok "));
    old.signal("STOP");
    old.signal("TERM");
    std::fs::remove_dir_all(&data).unwrap();
    let (success, errors) = run(&["restore", &backup, &data, "--node", "a"]);
    assert!(success, "{errors}");
    let mut successor = Program::start(&arguments);
    assert_eq!(successor.ask("ready"), "ok ready");

    // The old process must not delete the new process's socket. A deleted socket would be
    // recreated, so compare inode numbers.
    let socket = path("a/dd-node.sock");
    let inode = || std::fs::metadata(&socket).map(|file| file.ino()).ok();
    let before = inode().expect("the successor has a socket");
    old.signal("CONT");
    old.end();
    assert_eq!(inode(), Some(before));
    let (success, errors) = run(&["members", "--data", &data]);
    assert!(success, "{errors}");

    successor.close();
    assert!(successor.end().success());
    assert_eq!(inode(), None);
}

mod slow {
    use super::*;

    #[test]
    fn commands_reach_a_node_whose_data_directory_was_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("a");
        let path = data.to_str().unwrap();
        let mut node = Program::start(&dev("a", &["--nodes=1", "--data", path]));
        assert_eq!(node.ask("add hits 3"), "ok 3");
        assert_eq!(node.ask("persist"), "ok persisted");
        std::fs::remove_dir_all(&data).unwrap();
        let begin = std::time::Instant::now();
        loop {
            let asked = command(&["status", "--data", path]).output().unwrap();
            if String::from_utf8_lossy(&asked.stdout).contains("another program deleted files") {
                break;
            }
            assert!(begin.elapsed().as_secs() < 60, "{asked:?}");
        }
        node.kill();
        let mut node = Program::start(&dev("a", &["--nodes=1", "--data", path]));
        assert_eq!(node.ask("get hits"), "ok pn_counter 3");
    }
}
