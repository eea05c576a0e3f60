//! The exit status of a stop, which says whether writes may be lost.

use std::fs::{self, File};
use std::path::Path;

use dd_testkit::free_address;

use crate::first;
use crate::program::{Program, command, dev};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Starts three nodes that list each other, with their logs and any data in `folder`, and lets each
/// of them write.
fn start_cluster(folder: &Path, has_disks: bool) -> [Program; 3] {
    let addresses = NAMES.map(|_| free_address().unwrap().to_string());
    let start = |n: usize| {
        let mut node = command(&dev(NAMES[n], &["--nodes=3", "--listen", &addresses[n]]));
        node.args(["--seed", &addresses.join(",")]);
        match has_disks {
            true => node.arg("--data").arg(folder.join(NAMES[n])),
            false => node.arg("--in-memory"),
        };
        let log = File::create(folder.join(format!("{}.log", NAMES[n]))).unwrap();
        Program::spawn(node.stderr(log))
    };
    let mut nodes = std::thread::scope(|scope| {
        let starting = [0, 1, 2].map(|n| scope.spawn(move || start(n)));
        starting.map(|one| one.join().unwrap())
    });
    for node in &mut nodes {
        node.ask_until("status", |status| status.matches(":up:equal").count() == 2);
    }
    for node in &mut nodes {
        assert!(node.ask("add hits 1").starts_with("ok "));
    }
    nodes
}

fn log(folder: &Path, name: &str) -> String {
    fs::read_to_string(folder.join(format!("{name}.log"))).unwrap()
}

mod slow {
    use super::*;

    #[test]
    fn a_whole_cluster_stops_without_an_error_in_turn_or_together() {
        for (has_disks, together) in [(false, false), (false, true), (true, false), (true, true)] {
            let folder = tempfile::tempdir().unwrap();
            let mut nodes = start_cluster(folder.path(), has_disks);
            if together {
                nodes.iter().for_each(|node| node.signal("TERM"));
            }
            for (node, name) in nodes.iter_mut().zip(NAMES) {
                if !together {
                    assert!(node.ask("add hits 1").starts_with("ok "));
                    node.signal("TERM");
                }
                let (status, log) = (node.end(), log(folder.path(), name));
                let case = format!("{name}, disks: {has_disks}, together: {together}");
                assert!(status.success(), "{case}: {log}");
            }
        }
    }

    #[test]
    fn a_stop_that_strands_a_write_without_a_disk_exits_with_1() {
        let folder = tempfile::tempdir().unwrap();
        let a = first("a", &[]);
        let mut b = command(&dev("b", &["--in-memory", &a.invite()]));
        let mut b = Program::spawn(b.stderr(File::create(folder.path().join("b.log")).unwrap()));
        assert_eq!(b.ask("ready"), "ok ready");
        a.signal("STOP");
        assert_eq!(b.ask("add hits 1"), "ok 1");
        b.signal("TERM");
        let (status, log) = (b.end(), log(folder.path(), "b"));
        assert_eq!(status.code(), Some(1), "{log}");
        assert!(log.lines().last().unwrap().starts_with("error: "), "{log}");
    }
}
