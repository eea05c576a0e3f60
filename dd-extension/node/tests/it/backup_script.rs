//! The nightly backup script in the docs, and the permissions of backups.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use dd_testkit::process::node_command;

use crate::packages::code_block;
use crate::program::{ALONE, Program, command};

fn start(data: &Path) -> Program {
    let mut node = Program::start(&[&ALONE[..], &["--data", data.to_str().unwrap()]].concat());
    assert_eq!(node.ask("ready"), "ok ready");
    node
}

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

#[test]
fn the_nightly_script_changes_nothing_while_the_node_is_down() {
    let [data, backups] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let backups = backups.path();
    let script = code_block("docs/backups.md", "sh\n#!/bin/sh");
    assert!(script.contains("\ncd /backup\n"));
    let script = script
        .replace("cd /backup", "cd \"$1\"")
        .replace("\ndd-node ", "\n\"$0\" ");
    let succeeds = || {
        let mut shell = node_command("sh");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_dd-node")]);
        let shell = shell.arg(backups).env("DD_NODE_DATA", data.path());
        shell.output().unwrap().status.success()
    };
    let files = || {
        let entries = backups.read_dir().unwrap();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        files.sort();
        files
    };
    for day in 10..25 {
        fs::write(backups.join(format!("2020-01-{day}.dd")), "old").unwrap();
    }
    let old = files();
    assert!(!succeeds());
    assert_eq!(files(), old);

    let _node = start(data.path());
    assert!(succeeds());
    let mut kept = files();
    let newest = kept.pop().unwrap();
    assert_eq!(kept, old[2..]);
    assert_eq!(mode(&newest), 0o600);
    assert!(dd_extension::verify(&newest).unwrap().damage.is_empty());
}

#[test]
fn a_redirected_backup_is_not_readable_by_other_users() {
    let folder = tempfile::tempdir().unwrap();
    let [data, backup] = ["data", "monday.dd"].map(|name| folder.path().join(name));
    let _node = start(&data);
    let file = File::create(&backup).unwrap();
    file.set_permissions(Permissions::from_mode(0o644)).unwrap();
    let mut back_up = command(&["backup", "-", "--data", data.to_str().unwrap()]);
    assert!(back_up.stdout(file).status().unwrap().success());
    assert_eq!(mode(&backup), 0o600);
}
